//! Loads the agent's credentials, or enrolls. Retries while enrollment can still succeed.

use super::platform::AgentPlatform;
use crate::args::RunArgs;
use crate::status::startup::StartupStatus;
use anyhow::{Context, bail};
use sealane_agent_identity::ca::ClusterCa;
use sealane_agent_identity::enroll::root_change::rejoin_if_pin_is_newer;
use sealane_agent_identity::enroll::{
    self, EnrollError, JoinCredential, JoinTokenSource, ProjectedTokenConfig, is_stdin,
};
use sealane_agent_identity::key_store::{AgentCredentials, AgentKeyStore, AgentKeyStoreError};
use sealane_agent_identity::state_dir::StateDir;
use sealane_core::name::ClusterUid;
use sealane_runtime::backoff::Backoff;
use sealane_trust::clock;
use std::time::Duration;

/// The agent's credentials and the cluster's CA.
pub(super) struct AgentEnrollment {
    /// The UID that identifies this Kubernetes cluster.
    pub(super) uid: Option<ClusterUid>,
    pub(super) key_store: AgentKeyStore,
    pub(super) credentials: AgentCredentials,
    pub(super) ca: ClusterCa,
    /// The source of a join token with which the cluster can rejoin.
    pub(super) join_token: Option<JoinTokenSource>,
}

impl AgentEnrollment {
    pub(super) async fn load_or_join(
        state: &StateDir,
        args: &RunArgs,
        platform: &AgentPlatform,
        waiting: &StartupStatus,
    ) -> anyhow::Result<Self> {
        let (key_store, uid) = (platform.key_store(state), platform.uid(waiting).await);
        let found = EnrollmentContext { key_store: &key_store, state, platform, waiting };
        let (credentials, join_token) =
            found.credentials(args, args.projected.projected(uid.clone())).await?;
        let domain = &credentials.membership.trust_domain;
        let given_root = args.external_ca();
        let what = "cannot read or create the root certificate of this cluster yet";
        let open = async || key_store.ca(domain, given_root.as_ref(), args.svid_ttl).await;
        let ca = retry_transient(what, waiting, open).await?;
        Ok(AgentEnrollment { uid, key_store, credentials, ca, join_token })
    }
}

/// Retries transient errors with backoff.
async fn retry_transient<T>(
    what: &str,
    waiting: &StartupStatus,
    mut attempt: impl AsyncFnMut() -> Result<T, AgentKeyStoreError>,
) -> Result<T, AgentKeyStoreError> {
    let mut backoff = backoff();
    loop {
        match attempt().await {
            Err(error) if error.is_transient() => {
                waiting.set_reason(format!("{what}: {error}"));
                tokio::time::sleep(backoff.next_delay()).await;
            }
            done => return done,
        }
    }
}

/// The inputs of enrollment.
struct EnrollmentContext<'a> {
    key_store: &'a AgentKeyStore,
    state: &'a StateDir,
    platform: &'a AgentPlatform,
    waiting: &'a StartupStatus,
}

impl EnrollmentContext<'_> {
    /// Returns the stored credentials, or joins if there are none. Retries while joining can still succeed.
    async fn credentials(
        &self,
        args: &RunArgs,
        projected: Option<ProjectedTokenConfig>,
    ) -> anyhow::Result<(AgentCredentials, Option<JoinTokenSource>)> {
        if let Some(stored) = self.stored_credentials().await? {
            self.check(&stored, args, projected.as_ref())?;
            let stored = match projected {
                Some(projected) => {
                    rejoin_if_pin_is_newer(self.key_store, self.state, stored, projected).await?
                }
                None => stored,
            };
            let join_token = self.rejoin_token_source(args, &stored);
            return Ok((stored, join_token));
        }
        self.platform.check()?;
        let method = match projected {
            Some(projected) => JoinMethod::Projected(projected),
            None => JoinMethod::Token(self.token_source(args)?),
        };
        let credentials = self.join(&method).await?;
        let membership = &credentials.membership;
        tracing::info!(cluster = %membership.cluster, federation = %membership.federation, "joined");
        let join_token = match method {
            JoinMethod::Token(join_token) if join_token.may_change() => Some(join_token),
            _ => None,
        };
        Ok((credentials, join_token))
    }

    /// Checks that the stored credentials match the arguments and are still valid.
    fn check(
        &self,
        stored: &AgentCredentials,
        args: &RunArgs,
        projected: Option<&ProjectedTokenConfig>,
    ) -> anyhow::Result<()> {
        if let Some(other) = projected.filter(|p| p.federation != stored.membership.federation) {
            bail!(
                "this cluster belongs to federation {}, but --join-federation names {}: to move it, remove it from the first \
                 one (`sealane cluster remove {}`), then start the agent without its old identity (with an empty --dir; in \
                 Kubernetes, without the Secret sealane-agent-identity)",
                stored.membership.federation,
                other.federation,
                stored.membership.cluster
            )
        }
        match self.state.removed()? {
            // In Kubernetes the join token file is always mounted, so its presence does not mean that the operator wants to
            // rejoin.
            Some(reason)
                if args.join_token_file.is_some() && matches!(self.platform, AgentPlatform::Files { .. }) =>
            {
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
    fn token_source(&self, args: &RunArgs) -> Result<JoinTokenSource, EnrollError> {
        let path = args.join_token_file.clone().ok_or(EnrollError::NoToken)?;
        match self.platform {
            _ if is_stdin(&path) => JoinTokenSource::from_stdin(),
            AgentPlatform::Files { .. } => Ok(JoinTokenSource::File(path)),
            AgentPlatform::Kubernetes { .. } => Ok(JoinTokenSource::Secret(path)),
        }
    }

    /// The join token source for an agent that has already joined. Reads standard input only if a token is the only way to
    /// recover.
    fn rejoin_token_source(&self, args: &RunArgs, stored: &AgentCredentials) -> Option<JoinTokenSource> {
        let expired = || enroll::load(stored).is_ok_and(|(id, _)| id.current().is_expired(clock::now()));
        if args.join_token_file.as_deref().is_some_and(is_stdin)
            && !(JoinTokenSource::is_piped() && expired())
        {
            return None;
        }
        let join_token = self.token_source(args);
        join_token.inspect_err(|error| tracing::debug!(%error, "no join token is available")).ok()
    }

    async fn stored_credentials(&self) -> Result<Option<AgentCredentials>, AgentKeyStoreError> {
        let what = "cannot read the agent's identity yet";
        retry_transient(what, self.waiting, async || self.key_store.credentials().await).await
    }

    /// Backs off, then returns the credentials that another replica stored during the wait, if any.
    async fn wait_and_reload(
        &self,
        backoff: &mut Backoff,
    ) -> Result<Option<AgentCredentials>, AgentKeyStoreError> {
        tokio::time::sleep(backoff.next_delay()).await;
        let stored = self.stored_credentials().await?;
        if stored.is_some() {
            tracing::info!("another replica has joined");
        }
        Ok(stored)
    }

    /// Joins the federation. Keeps waiting because a missing token may appear, and a rejected one may be replaced.
    async fn join(&self, method: &JoinMethod) -> anyhow::Result<AgentCredentials> {
        let (mut refused, mut backoff) = (None, backoff());
        loop {
            if let Some(ticket) = method.credential(refused, self.waiting) {
                self.platform.wait_until_unclaimed(&ticket, self.waiting).await;
                match enroll::join(self.key_store, &ticket).await {
                    Ok(credentials) => return Ok(credentials),
                    Err(error) if ticket.is_retryable(&error) => {
                        self.waiting.set_reason(format!("cannot join yet: {error}"));
                    }
                    Err(error) => match method.advice_after(&error) {
                        Some(advice) => {
                            let message = "the federation does not admit this cluster";
                            self.waiting
                                .set_reason(format!("{message}: {error}. With a new token: {advice}"));
                            refused = ticket.secret_hash();
                        }
                        None => return Err(error).context("the federation does not admit this cluster"),
                    },
                }
            }
            if let Some(stored) = self.wait_and_reload(&mut backoff).await? {
                return Ok(stored);
            }
        }
    }
}

/// The credential with which a cluster joins.
enum JoinMethod {
    Projected(ProjectedTokenConfig),
    Token(JoinTokenSource),
}

impl JoinMethod {
    /// The current credential for joining the federation; `None` if the token is unreadable or is the one that was already
    /// rejected (`refused` is its hash).
    fn credential(&self, refused: Option<[u8; 32]>, waiting: &StartupStatus) -> Option<JoinCredential> {
        let join_token = match self {
            JoinMethod::Projected(projected) => {
                return Some(JoinCredential::ProjectedToken(projected.clone()));
            }
            JoinMethod::Token(join_token) => join_token,
        };
        match join_token.read() {
            Ok(token) => {
                return (refused != Some(token.secret_hash())).then_some(JoinCredential::Token(token));
            }
            Err(EnrollError::File(error)) if error.is_missing() => waiting.set_reason(format!(
                "waiting for the join token: create it with `sealane token create --cluster NAME`, and {}",
                join_token.advice()
            )),
            Err(error) => waiting.set_reason(format!("cannot use --join-token-file: {error}")),
        }
        None
    }

    /// Advice for the operator after a join request was rejected; `None` unless the join token can be replaced while the
    /// agent waits.
    fn advice_after(&self, error: &EnrollError) -> Option<String> {
        match (self, error) {
            (JoinMethod::Token(join_token), EnrollError::Call(_)) if join_token.may_change() => {
                Some(join_token.advice())
            }
            _ => None,
        }
    }
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(100), Duration::from_secs(5))
}
