//! Keeps the stored credentials current: renews the certificate, and saves changes of the server list.

use super::readmission::ReadmissionState;
use super::{
    EnrollError, JoinCredential, JoinTokenSource, ProjectedTokenConfig, load, request_join, request_renewal,
};
use crate::enroll::certificate_status::{CertificateStanding, RejoinMethod};
use crate::federation_client::FederationClient;
use crate::key_store::{AgentCredentials, AgentKeyStore};
use crate::removal::{RemovalSignal, is_removal};
use crate::removal_notice::apply_goodbye;
use crate::state_dir::{ClusterMembership, StateDir};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::timestamp::rfc3339;
use sealane_agent_model::view::CachedView;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use sealane_trust::bundle::RootHash;
use sealane_trust::clock;
use sealane_trust::key::PrivateKey;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The minimum time between two renewals, however short the certificate's lifetime.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a follower replica checks for the certificate that the leader renewed, once renewal is due.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_secs(5);
const CERT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait after the server list could not be saved.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The state of the loop that renews the agent's federation certificate.
pub struct CredentialRenewer {
    /// Where the credentials are stored.
    pub key_store: AgentKeyStore,
    /// The stored credentials.
    pub stored: AgentCredentials,
    /// The federation client that uses the certificate.
    pub store: Arc<FederationClient>,
    /// This replica's leadership state. Only the leader renews the certificate.
    pub leadership: Leadership,
    /// Whether the servers have removed the cluster.
    pub removal: RemovalSignal,
    /// The agent's state directory, which records that the cluster was removed from the federation.
    pub state: StateDir,
    /// The agent's cached view, which is cleared when a signed notice proves that the cluster was removed.
    pub cached_view: watch::Sender<Arc<CachedView>>,
    /// The projected token with which the cluster can rejoin if renewal is impossible.
    pub projected: Option<ProjectedTokenConfig>,
    /// The source of a join token for readmission.
    pub join_token: Option<JoinTokenSource>,
    /// Publishes whether the federation servers accept the agent's certificate.
    pub standing: watch::Sender<CertificateStanding>,
}

/// The outcome of one renewal attempt.
enum RenewalOutcome {
    /// The certificate was renewed.
    Renewed,
    /// Another replica is responsible for renewing the certificate.
    NotLeader,
    /// The cluster rejoined as a new member, so the running process has a stale identity.
    NewMembership(ClusterMembership),
}

/// Renews the certificate with a new key at half of its lifetime, and after expiry for as long as the servers allow. The
/// leader renews; followers load what it stored. If the servers no longer accept the certificate, the agent rejoins with a
/// join token created for it or with a projected token. A projected token also works after the cluster was removed.
///
/// Returns when stopped. Stops the process if the cluster rejoined under a new cluster id, so that it restarts with the new
/// identity.
pub async fn run_renewer(mut renewal: CredentialRenewer, stop: CancellationToken) {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    // All attempts to rejoin the federation share one private key, because a token is bound to the first key that uses it.
    let mut join_key = None;
    let mut readmission = renewal.join_token.clone().map(ReadmissionState::new);
    let mut next_save = Instant::now();
    loop {
        let left = Duration::from_millis(renewal.store.identity().current().half_life().since(clock::now()));
        let wait = left.min(CERT_CHECK_INTERVAL);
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
        let removed = renewal.projected.is_some() && renewal.removal.is_removed();
        if left > wait && !removed {
            continue;
        }
        let pause = match renewal.attempt(removed, &mut join_key, readmission.as_mut()).await {
            Ok(RenewalOutcome::Renewed) => {
                backoff.reset();
                renewal.publish_standing(readmission.as_ref(), None);
                MIN_RENEWAL_INTERVAL
            }
            Ok(RenewalOutcome::NotLeader) => {
                renewal.publish_standing(readmission.as_ref(), None);
                FOLLOWER_POLL_INTERVAL
            }
            Ok(RenewalOutcome::NewMembership(membership)) => {
                let id = membership.cluster_id;
                tracing::warn!(
                    cluster = %membership.cluster, %id,
                    "this cluster joined again as a new member: stopping in order to restart with the new identity"
                );
                stop.cancel();
                return;
            }
            Err(error) => {
                renewal.report_failure(&error, readmission.as_ref());
                backoff.next_delay()
            }
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            () = renewal.wait_for_new_token(readmission.as_ref()) => {}
        }
    }
}

impl CredentialRenewer {
    /// Publishes the initial state of the agent's certificate (valid or expired), as far as it is known without asking a
    /// server.
    pub fn publish_initial_standing(&self) {
        self.publish_standing(self.join_token.clone().map(ReadmissionState::new).as_ref(), None);
    }

    fn publish_standing(&self, readmission: Option<&ReadmissionState>, failed: Option<&EnrollError>) {
        let rejoin = match self.projected {
            Some(_) => RejoinMethod::Issuer {
                problem: failed.filter(|error| !error.is_transient()).map(ToString::to_string),
            },
            None => RejoinMethod::Token {
                advice: readmission.map(ReadmissionState::advice),
                problem: readmission.and_then(ReadmissionState::problem).map(str::to_owned),
            },
        };
        let (cluster, end) = (&self.stored.membership.cluster, self.store.identity().current().not_after);
        let standing = CertificateStanding::of(cluster, end, clock::now(), &rejoin);
        if watch_ext::send_if_changed(&self.standing, standing.clone())
            && let CertificateStanding::NeedsOperator(message) = standing
        {
            tracing::error!("{message}");
        }
    }

    fn report_failure(&self, error: &EnrollError, readmission: Option<&ReadmissionState>) {
        if let EnrollError::Call(status) = error
            && is_removal(status.message())
        {
            self.removal.set_removed(&self.stored.membership.cluster, status.message());
            apply_goodbye(status.details(), &self.store, &self.cached_view);
            return;
        }
        self.publish_standing(readmission, Some(error));
        match &*self.standing.borrow() {
            // `publish_standing` already logged an error that the certificate has expired and an operator must act. Keep
            // retrying in case the clock is wrong, but log only at debug level.
            CertificateStanding::NeedsOperator(_) => {
                tracing::debug!(%error, "cannot renew the agent's certificate")
            }
            CertificateStanding::Expired(message) => tracing::warn!(%error, "{message}"),
            CertificateStanding::Valid => {
                let expires = rfc3339(self.store.identity().current().not_after);
                tracing::warn!(%error, expires, "cannot renew the agent's certificate");
            }
        }
    }

    /// Saves the server list if it changed, so that a restart finds the current servers. Only the leading replica writes.
    async fn save_servers(&mut self) -> Result<(), EnrollError> {
        let servers = self.store.membership().servers;
        if servers == self.stored.membership.servers || self.leadership.term().is_none() {
            return Ok(());
        }
        // Reread the stored credentials: another agent replica may have renewed the certificate since this one read them.
        let stored = self.key_store.credentials().await?.unwrap_or_else(|| self.stored.clone());
        let membership = ClusterMembership { servers: servers.clone(), ..stored.membership.clone() };
        self.key_store
            .save_credentials(Some(&stored), AgentCredentials { membership, ..stored.clone() })
            .await?;
        self.stored.membership.servers = servers;
        Ok(())
    }

    /// Waits until the agent needs a join token and a new one is available.
    async fn wait_for_new_token(&self, readmission: Option<&ReadmissionState>) {
        loop {
            tokio::time::sleep(CERT_CHECK_INTERVAL).await;
            let needs = self.leadership.term().is_some() && self.store.expired().is_some();
            if needs && readmission.is_some_and(ReadmissionState::has_new_token) {
                return;
            }
        }
    }

    async fn attempt(
        &mut self,
        removed: bool,
        join_key: &mut Option<PrivateKey>,
        readmission: Option<&mut ReadmissionState>,
    ) -> Result<RenewalOutcome, EnrollError> {
        let found = match &self.key_store {
            // No need to reload the credentials: no other process writes to the state directory.
            AgentKeyStore::Directory(_) => None,
            AgentKeyStore::Secrets(_) => {
                self.key_store.credentials().await?.filter(|found| found.identity != self.stored.identity)
            }
        };
        if let Some(found) = found {
            return self.activate(found);
        }
        if self.leadership.term().is_none() {
            return Ok(RenewalOutcome::NotLeader);
        }
        let credentials = match removed {
            true => self.join_again(join_key).await?,
            false => self.renew(join_key, readmission).await?,
        };
        let saved = self.key_store.save_credentials(Some(&self.stored), credentials).await?;
        *join_key = None;
        self.activate(saved)
    }

    /// Renews the certificate. If it has expired, tries readmission with a join token first: an operator who created a token
    /// for this member wants its old keys revoked.
    async fn renew(
        &self,
        join_key: &mut Option<PrivateKey>,
        readmission: Option<&mut ReadmissionState>,
    ) -> Result<AgentCredentials, EnrollError> {
        let readmitted = match readmission.filter(|_| self.store.expired().is_some()) {
            Some(readmission) => readmission.attempt(&self.store, &self.key_store).await,
            None => Ok(None),
        };
        let failed = match readmitted {
            Ok(Some(credentials)) => {
                tracing::info!(cluster = %credentials.membership.cluster, "rejoined with a join token; the previous key is no longer valid");
                return Ok(credentials);
            }
            Ok(None) => None,
            Err(error) => Some(error),
        };
        match request_renewal(&self.store).await {
            Err(error) if self.should_rejoin(&error) => {
                tracing::warn!(error = %error, "cannot renew the agent's certificate: rejoining");
                self.join_again(join_key).await
            }
            // If rejoining with a join token (readmission) failed too, report that error instead of the renewal error:
            // servers give no reason when a certificate is too old.
            Err(error) => Err(failed.unwrap_or(error)),
            result => result,
        }
    }

    /// Whether the agent's certificate cannot be renewed, but the cluster can rejoin with a projected ServiceAccount token.
    fn should_rejoin(&self, error: &EnrollError) -> bool {
        let expired = self.store.expired().is_some();
        self.projected.is_some()
            && (expired || (matches!(error, EnrollError::Call(_)) && !error.is_transient()))
    }

    async fn join_again(&self, join_key: &mut Option<PrivateKey>) -> Result<AgentCredentials, EnrollError> {
        let mut projected = self.projected.clone().ok_or(EnrollError::NoToken)?;
        if !self.store.trusts(projected.root) {
            // `--join-root` names a former root, which must not become trusted again.
            projected.root = RootHash::of(&self.store.roots().roots()[0]);
        }
        let key = match join_key.take() {
            Some(key) => key,
            None => PrivateKey::generate()?,
        };
        let key = join_key.insert(key);
        let credentials = request_join(&JoinCredential::ProjectedToken(projected), key).await?;
        tracing::info!(cluster = %credentials.membership.cluster, id = %credentials.membership.cluster_id, "rejoined the federation");
        Ok(credentials)
    }

    fn activate(&mut self, next: AgentCredentials) -> Result<RenewalOutcome, EnrollError> {
        let (renewed, roots) = load(&next)?;
        let (was, is) = (&self.stored.membership, &next.membership);
        if (was.cluster_id, &was.trust_domain) != (is.cluster_id, &is.trust_domain) {
            // Clear the on-disk marker that the cluster was removed: it applied to the cluster's previous membership, not to
            // the new one.
            if let Err(error) = self.state.set_removed(None) {
                tracing::warn!(error = %error, "cannot delete the on-disk marker that this cluster was removed");
            }
            return Ok(RenewalOutcome::NewMembership(next.membership));
        }
        self.store.replace(next.membership.clone(), &was.servers, roots);
        self.store.identity().replace(renewed.chain(), &PrivateKey::from_pem(&next.identity)?)?;
        self.stored = next;
        let not_after = rfc3339(renewed.current().not_after);
        tracing::info!(not_after, "renewed the agent's certificate");
        Ok(RenewalOutcome::Renewed)
    }
}
