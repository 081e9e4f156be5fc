//! Loads the agent's credentials, or enrolls. Retries while enrollment can still succeed.

use super::platform::Place;
use crate::args::RunArgs;
use crate::status::startup::Waiting;
use anyhow::{Context, bail};
use sealane_agent_identity::ca::Ca;
use sealane_agent_identity::enroll::{self, EnrollError, GivenToken, Projected, Ticket, is_input};
use sealane_agent_identity::key_store::{Credentials, Vault, VaultError};
use sealane_agent_identity::state_dir::StateDir;
use sealane_core::name::ClusterUid;
use sealane_runtime::backoff::Backoff;
use sealane_trust::clock;
use std::time::Duration;

/// The agent's credentials and the cluster's CA.
pub(super) struct Begun {
    /// The UID that identifies this Kubernetes cluster.
    pub(super) uid: Option<ClusterUid>,
    pub(super) vault: Vault,
    pub(super) credentials: Credentials,
    pub(super) ca: Ca,
    /// The source of a join token with which the cluster can rejoin.
    pub(super) given: Option<GivenToken>,
}

impl Begun {
    pub(super) async fn reach(
        state: &StateDir,
        args: &RunArgs,
        place: &Place,
        waiting: &Waiting,
    ) -> anyhow::Result<Self> {
        let (vault, uid) = (place.vault(state), place.uid(waiting).await);
        let found = Found { vault: &vault, state, place, waiting };
        let (credentials, given) = found.credentials(args, args.projected.projected(uid.clone())).await?;
        let domain = &credentials.membership.trust_domain;
        let given_root = args.given_root();
        let what = "cannot read or create the root certificate of this cluster yet";
        let open = async || vault.ca(domain, given_root.as_ref(), args.svid_ttl).await;
        let ca = patiently(what, waiting, open).await?;
        Ok(Begun { uid, vault, credentials, ca, given })
    }
}

/// Retries transient errors with backoff.
async fn patiently<T>(
    what: &str,
    waiting: &Waiting,
    mut tried: impl AsyncFnMut() -> Result<T, VaultError>,
) -> Result<T, VaultError> {
    let mut backoff = backoff();
    loop {
        match tried().await {
            Err(error) if error.is_transient() => {
                waiting.tell(format!("{what}: {error}"));
                tokio::time::sleep(backoff.pause()).await;
            }
            done => return done,
        }
    }
}

/// The inputs of enrollment.
struct Found<'a> {
    vault: &'a Vault,
    state: &'a StateDir,
    place: &'a Place,
    waiting: &'a Waiting,
}

impl Found<'_> {
    /// Returns the stored credentials, or joins if there are none. Retries while joining can still succeed.
    async fn credentials(
        &self,
        args: &RunArgs,
        projected: Option<Projected>,
    ) -> anyhow::Result<(Credentials, Option<GivenToken>)> {
        if let Some(kept) = self.kept().await? {
            self.check(&kept, args, projected.as_ref())?;
            let given = self.given_again(args, &kept);
            return Ok((kept, given));
        }
        self.place.check()?;
        let way = match projected {
            Some(projected) => Way::Projected(projected),
            None => Way::Given(self.given(args)?),
        };
        let brought = self.join(&way).await?;
        let membership = &brought.membership;
        tracing::info!(cluster = %membership.cluster, federation = %membership.federation, "joined");
        let given = match way {
            Way::Given(given) if given.may_change() => Some(given),
            _ => None,
        };
        Ok((brought, given))
    }

    /// Checks that the stored credentials match the arguments and are still valid.
    fn check(&self, kept: &Credentials, args: &RunArgs, projected: Option<&Projected>) -> anyhow::Result<()> {
        if let Some(other) = projected.filter(|p| p.federation != kept.membership.federation) {
            bail!(
                "this cluster belongs to federation {}, but --join-federation names {}: to move it, remove it from the first \
                 one (`sealane cluster remove {}`), then start the agent without its old identity (with an empty --dir; in \
                 Kubernetes, without the Secret sealane-agent-identity)",
                kept.membership.federation,
                other.federation,
                kept.membership.cluster
            )
        }
        match self.state.removed()? {
            // In Kubernetes the token file is permanent, so its presence does not signal a wish to rejoin.
            Some(reason) if args.join_token_file.is_some() && matches!(self.place, Place::Files { .. }) => {
                bail!(reason)
            }
            Some(reason) => {
                tracing::error!(reason, "this cluster is not a member of the federation anymore")
            }
            None => {}
        }
        Ok(())
    }

    /// The source of the join token.
    fn given(&self, args: &RunArgs) -> Result<GivenToken, EnrollError> {
        let path = args.join_token_file.clone().ok_or(EnrollError::NoToken)?;
        match self.place {
            _ if is_input(&path) => GivenToken::from_input(),
            Place::Files { .. } => Ok(GivenToken::File(path)),
            Place::Kubernetes { .. } => Ok(GivenToken::Secret(path)),
        }
    }

    /// The join token source for an agent that has already joined. Reads standard input only if a token is the only way to
    /// recover.
    fn given_again(&self, args: &RunArgs, kept: &Credentials) -> Option<GivenToken> {
        let expired = || enroll::load(kept).is_ok_and(|(id, _)| id.current().is_expired(clock::now()));
        if args.join_token_file.as_deref().is_some_and(is_input) && !(GivenToken::is_piped() && expired()) {
            return None;
        }
        let given = self.given(args);
        given.inspect_err(|error| tracing::debug!(%error, "no join token is available")).ok()
    }

    async fn kept(&self) -> Result<Option<Credentials>, VaultError> {
        let what = "cannot read the agent's identity yet";
        patiently(what, self.waiting, async || self.vault.credentials().await).await
    }

    /// Backs off, then returns the credentials that another replica stored meanwhile, if any.
    async fn pause(&self, backoff: &mut Backoff) -> Result<Option<Credentials>, VaultError> {
        tokio::time::sleep(backoff.pause()).await;
        let kept = self.kept().await?;
        if kept.is_some() {
            tracing::info!("another replica has joined");
        }
        Ok(kept)
    }

    /// Joins the federation. Keeps waiting because a missing token may appear, and a rejected one may be replaced.
    async fn join(&self, way: &Way) -> anyhow::Result<Credentials> {
        let (mut refused, mut backoff) = (None, backoff());
        loop {
            if let Some(ticket) = way.ticket(refused, self.waiting) {
                self.place.unclaimed(&ticket, self.waiting).await;
                match enroll::join(self.vault, &ticket).await {
                    Ok(brought) => return Ok(brought),
                    Err(error) if ticket.may_pass(&error) => {
                        self.waiting.tell(format!("cannot join yet: {error}"));
                    }
                    Err(error) => match way.after(&error) {
                        Some(advice) => {
                            let said = "the federation does not admit this cluster";
                            self.waiting.tell(format!("{said}: {error}. With a new token: {advice}"));
                            refused = ticket.secret_hash();
                        }
                        None => return Err(error).context("the federation does not admit this cluster"),
                    },
                }
            }
            if let Some(kept) = self.pause(&mut backoff).await? {
                return Ok(kept);
            }
        }
    }
}

/// The credential with which a cluster joins.
enum Way {
    Projected(Projected),
    Given(GivenToken),
}

impl Way {
    /// The current join credential, unless it is the one that was rejected.
    fn ticket(&self, refused: Option<[u8; 32]>, waiting: &Waiting) -> Option<Ticket> {
        let given = match self {
            Way::Projected(projected) => return Some(Ticket::Projected(projected.clone())),
            Way::Given(given) => given,
        };
        match given.read() {
            Ok(token) => return (refused != Some(token.secret_hash())).then_some(Ticket::Token(token)),
            Err(EnrollError::File(error)) if error.is_missing() => waiting.tell(format!(
                "waiting for the join token: create it with `sealane token create --cluster NAME`, and {}",
                given.advice()
            )),
            Err(error) => waiting.tell(format!("cannot use --join-token-file: {error}")),
        }
        None
    }

    /// Advice for the operator after a rejection; `None` if the agent cannot wait for a fix.
    fn after(&self, error: &EnrollError) -> Option<String> {
        match (self, error) {
            (Way::Given(given), EnrollError::Call(_)) if given.may_change() => Some(given.advice()),
            _ => None,
        }
    }
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(100), Duration::from_secs(5))
}
