//! Keeps the stored credentials current: renews the certificate, and saves changes of the server list.

use super::readmission::Readmission;
use super::{EnrollError, GivenToken, Projected, Ticket, admit, ask, load};
use crate::enroll::certificate_status::{Standing, WayBack};
use crate::federation_client::Store;
use crate::key_store::{Credentials, Vault};
use crate::removal::{Removal, is_removal};
use crate::removal_notice::heed;
use crate::state_dir::{Membership, StateDir};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::timestamp::rfc3339;
use sealane_agent_model::view::Held;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use sealane_trust::key::PrivateKey;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The least time between two renewals, whatever the certificates say.
const AFTER: Duration = Duration::from_millis(500);
/// How often a replica that does not lead looks for what the leader kept, when it is time.
const FOLLOW: Duration = Duration::from_secs(5);
/// How often the certificate is looked at.
const LOOK: Duration = Duration::from_secs(1);
/// How long to wait after the server list could not be saved.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// What renewing needs.
pub struct Renewal {
    /// Where the certificate is kept.
    pub vault: Vault,
    /// What is kept there.
    pub kept: Credentials,
    /// The way to the store, which uses it.
    pub store: Arc<Store>,
    /// Of several replicas one renews.
    pub leadership: Leadership,
    /// Whether the store has removed the cluster.
    pub removal: Removal,
    /// Where that is kept.
    pub state: StateDir,
    /// The view, which ends with a proven removal.
    pub held: watch::Sender<Arc<Held>>,
    /// By what the cluster may join again, where renewing can not help.
    pub projected: Option<Projected>,
    /// Where a join token is given to the agent, by which it may come back.
    pub given: Option<GivenToken>,
    /// Where it tells whether the store takes the certificate.
    pub standing: watch::Sender<Standing>,
}

/// What became of one try.
enum Turn {
    /// The certificate is a new one.
    Renewed,
    /// Another replica renews.
    Followed,
    /// The cluster is another member now: what runs is of the former one.
    Another(Membership),
}

/// Renews the certificate at half of its life, and for as long as the store allows after its end; with a new key
/// each time. Of several replicas the one that leads does; the others take what it kept. Where the store takes the
/// certificate no more, it comes back by a join token that was made for it, or joins again by a projected token; by a
/// projected one also where the store has removed the cluster.
///
/// Returns when stopped. It stops the process itself when the cluster became another member.
pub async fn keep_renewed(mut renewal: Renewal, stop: CancellationToken) {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    // Of all tries to join again: a token is used by one key.
    let mut joining = None;
    let mut back = renewal.given.clone().map(Readmission::by);
    let mut next_save = Instant::now();
    loop {
        let left = Duration::from_millis(renewal.store.identity().current().half_life().since(clock::now()));
        let wait = left.min(LOOK);
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
        if Instant::now() >= next_save
            && let Some(Err(error)) = stop.run_until_cancelled(renewal.save_servers()).await
        {
            tracing::warn!(%error, "cannot save the addresses of the federation's servers");
            next_save = Instant::now() + SAVE_RETRY_DELAY;
        }
        let removed = renewal.projected.is_some() && renewal.removal.is_told();
        if left > wait && !removed {
            continue;
        }
        let pause = match renewal.turn(removed, &mut joining, back.as_mut()).await {
            Ok(Turn::Renewed) => {
                backoff.reset();
                renewal.tell(back.as_ref(), None);
                AFTER
            }
            Ok(Turn::Followed) => {
                renewal.tell(back.as_ref(), None);
                FOLLOW
            }
            Ok(Turn::Another(membership)) => {
                let id = membership.cluster_id;
                tracing::warn!(
                    cluster = %membership.cluster, %id,
                    "this cluster joined again as a new member: stopping, to start again as that one"
                );
                stop.cancel();
                return;
            }
            Err(error) => {
                renewal.failed(&error, back.as_ref());
                backoff.pause()
            }
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            () = renewal.new_token(back.as_ref()) => {}
        }
    }
}

impl Renewal {
    /// Tells whether the store takes the certificate, as far as that is known without asking.
    pub fn begin(&self) {
        self.tell(self.given.clone().map(Readmission::by).as_ref(), None);
    }

    fn tell(&self, back: Option<&Readmission>, failed: Option<&EnrollError>) {
        let way = match self.projected {
            Some(_) => WayBack::Issuer {
                problem: failed.filter(|error| !error.is_transient()).map(ToString::to_string),
            },
            None => WayBack::Token {
                advice: back.map(Readmission::advice),
                problem: back.and_then(Readmission::problem).map(str::to_owned),
            },
        };
        let (cluster, end) = (&self.kept.membership.cluster, self.store.identity().current().not_after);
        let standing = Standing::of(cluster, end, clock::now(), &way);
        if watch_ext::tell(&self.standing, standing.clone())
            && let Standing::Over(said) = standing
        {
            tracing::error!("{said}");
        }
    }

    fn failed(&self, error: &EnrollError, back: Option<&Readmission>) {
        if let EnrollError::Call(status) = error
            && is_removal(status.message())
        {
            self.removal.told(&self.kept.membership.cluster, status.message());
            heed(status.details(), &self.store, &self.held);
            return;
        }
        self.tell(back, Some(error));
        match &*self.standing.borrow() {
            // It was said. Trying on may help where it is the clock that is wrong; saying so again does not.
            Standing::Over(_) => tracing::debug!(%error, "cannot renew the agent's certificate"),
            Standing::Expired(said) => tracing::warn!(%error, "{said}"),
            Standing::Valid => {
                let expires = rfc3339(self.store.identity().current().not_after);
                tracing::warn!(%error, expires, "cannot renew the agent's certificate");
            }
        }
    }

    /// Saves the server list if it changed, so that a restart finds the current servers. Only the leading replica writes.
    async fn save_servers(&mut self) -> Result<(), EnrollError> {
        let servers = self.store.membership().servers;
        if servers == self.kept.membership.servers || self.leadership.term().is_none() {
            return Ok(());
        }
        // Another replica may have renewed the certificate since this one read it.
        let stored = self.vault.credentials().await?.unwrap_or_else(|| self.kept.clone());
        let membership = Membership { servers: servers.clone(), ..stored.membership.clone() };
        self.vault.keep(Some(&stored), Credentials { membership, ..stored.clone() }).await?;
        self.kept.membership.servers = servers;
        Ok(())
    }

    /// Waits until somebody gives the agent another join token, where it needs one.
    async fn new_token(&self, back: Option<&Readmission>) {
        loop {
            tokio::time::sleep(LOOK).await;
            let needs = self.leadership.term().is_some() && self.store.expired().is_some();
            if needs && back.is_some_and(Readmission::is_due) {
                return;
            }
        }
    }

    async fn turn(
        &mut self,
        removed: bool,
        joining: &mut Option<PrivateKey>,
        back: Option<&mut Readmission>,
    ) -> Result<Turn, EnrollError> {
        let found = match &self.vault {
            // Nobody else writes there.
            Vault::Directory(_) => None,
            Vault::Secrets(_) => {
                self.vault.credentials().await?.filter(|found| found.identity != self.kept.identity)
            }
        };
        if let Some(found) = found {
            return self.take(found);
        }
        if self.leadership.term().is_none() {
            return Ok(Turn::Followed);
        }
        let brought = match removed {
            true => self.join_again(joining).await?,
            false => self.renew(joining, back).await?,
        };
        let kept = self.vault.keep(Some(&self.kept), brought).await?;
        *joining = None;
        self.take(kept)
    }

    /// A certificate that has expired is renewed only where nobody made a token for this member: who did wants its former keys
    /// to end.
    async fn renew(
        &self,
        joining: &mut Option<PrivateKey>,
        back: Option<&mut Readmission>,
    ) -> Result<Credentials, EnrollError> {
        let returned = match back.filter(|_| self.store.expired().is_some()) {
            Some(back) => back.attempt(&self.store, &self.vault).await,
            None => Ok(None),
        };
        let failed = match returned {
            Ok(Some(brought)) => {
                tracing::info!(cluster = %brought.membership.cluster, "rejoined with a join token; the former key is no longer valid");
                return Ok(brought);
            }
            Ok(None) => None,
            Err(error) => Some(error),
        };
        match ask(&self.store).await {
            Err(error) if self.is_over(&error) => {
                tracing::warn!(error = %error, "cannot renew the agent's certificate: joining again");
                self.join_again(joining).await
            }
            // Servers say nothing to who comes with a certificate that is too old.
            Err(error) => Err(failed.unwrap_or(error)),
            asked => asked,
        }
    }

    /// Whether renewing can not help any more, and joining again can.
    fn is_over(&self, error: &EnrollError) -> bool {
        let expired = self.store.expired().is_some();
        self.projected.is_some()
            && (expired || (matches!(error, EnrollError::Call(_)) && !error.is_transient()))
    }

    async fn join_again(&self, joining: &mut Option<PrivateKey>) -> Result<Credentials, EnrollError> {
        let projected = self.projected.clone().ok_or(EnrollError::NoToken)?;
        let key = match joining.take() {
            Some(key) => key,
            None => PrivateKey::generate()?,
        };
        let key = joining.insert(key);
        let brought = admit(&Ticket::Projected(projected), key).await?;
        tracing::info!(cluster = %brought.membership.cluster, id = %brought.membership.cluster_id, "joined again");
        Ok(brought)
    }

    fn take(&mut self, next: Credentials) -> Result<Turn, EnrollError> {
        let (renewed, roots) = load(&next)?;
        let (was, is) = (&self.kept.membership, &next.membership);
        if (was.cluster_id, &was.trust_domain) != (is.cluster_id, &is.trust_domain) {
            // What was said of the former member is not true of this one.
            if let Err(error) = self.state.set_removed(None) {
                tracing::warn!(error = %error, "cannot remove the note on disk that this cluster was removed");
            }
            return Ok(Turn::Another(next.membership));
        }
        self.store.replace(next.membership.clone(), &was.servers, roots);
        self.store.identity().replace(renewed.chain(), &PrivateKey::from_pem(&next.identity)?)?;
        self.kept = next;
        let not_after = rfc3339(renewed.current().not_after);
        tracing::info!(not_after, "renewed the agent's certificate");
        Ok(Turn::Renewed)
    }
}
