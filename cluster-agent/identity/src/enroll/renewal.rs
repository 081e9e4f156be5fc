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

/// The minimum time between two renewals, however short the certificate's lifetime.
const AFTER: Duration = Duration::from_millis(500);
/// How often a follower checks for the leader's renewed certificate once renewal is due.
const FOLLOW: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_secs(1);
/// How long to wait after the server list could not be saved.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The state of the renewal loop.
pub struct Renewal {
    /// Where the credentials are stored.
    pub vault: Vault,
    /// The stored credentials.
    pub kept: Credentials,
    /// The federation client that uses the certificate.
    pub store: Arc<Store>,
    /// Only the leader renews.
    pub leadership: Leadership,
    /// Whether the servers have removed the cluster.
    pub removal: Removal,
    /// The state directory, which records the removal.
    pub state: StateDir,
    /// The view, which is cleared on a proven removal.
    pub held: watch::Sender<Arc<Held>>,
    /// The projected token with which the cluster can rejoin if renewal is impossible.
    pub projected: Option<Projected>,
    /// The source of a join token for readmission.
    pub given: Option<GivenToken>,
    /// Publishes whether the servers accept the certificate.
    pub standing: watch::Sender<Standing>,
}

/// The outcome of one renewal attempt.
enum Turn {
    /// The certificate was renewed.
    Renewed,
    /// Another replica is responsible for renewing the certificate.
    Followed,
    /// The cluster rejoined as a new member, so the running process has a stale identity.
    Another(Membership),
}

/// Renews the certificate with a new key at half of its lifetime, and after expiry for as long as the servers allow. The
/// leader renews; followers load what it stored. If the servers no longer accept the certificate, the agent rejoins with a
/// join token created for it or with a projected token. A projected token also works after the cluster was removed.
///
/// Returns when stopped. Stops the process if the cluster became a new member.
pub async fn keep_renewed(mut renewal: Renewal, stop: CancellationToken) {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    // All rejoin attempts share one key, because a token is bound to the first key that uses it.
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
                    "this cluster joined again as a new member: stopping in order to restart with the new identity"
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
    /// Publishes the certificate's state as far as it is known without a server.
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
            // Already logged. Keep retrying in case the clock is wrong, but do not repeat the error.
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

    /// Waits until the agent needs a join token and a new one is available.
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
            // No other process writes to the directory.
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

    /// Tries readmission before renewing an expired certificate: an operator who created a token for this member wants its
    /// old keys revoked.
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
                tracing::info!(cluster = %brought.membership.cluster, "rejoined with a join token; the previous key is no longer valid");
                return Ok(brought);
            }
            Ok(None) => None,
            Err(error) => Some(error),
        };
        match ask(&self.store).await {
            Err(error) if self.is_over(&error) => {
                tracing::warn!(error = %error, "cannot renew the agent's certificate: rejoining");
                self.join_again(joining).await
            }
            // Prefer the readmission error: servers give no reason when a certificate is too old.
            Err(error) => Err(failed.unwrap_or(error)),
            asked => asked,
        }
    }

    /// Whether renewal is impossible but rejoining can work.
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
        tracing::info!(cluster = %brought.membership.cluster, id = %brought.membership.cluster_id, "rejoined the federation");
        Ok(brought)
    }

    fn take(&mut self, next: Credentials) -> Result<Turn, EnrollError> {
        let (renewed, roots) = load(&next)?;
        let (was, is) = (&self.kept.membership, &next.membership);
        if (was.cluster_id, &was.trust_domain) != (is.cluster_id, &is.trust_domain) {
            // The previous member's removal does not apply to the new one.
            if let Err(error) = self.state.set_removed(None) {
                tracing::warn!(error = %error, "cannot delete the on-disk marker that this cluster was removed");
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
