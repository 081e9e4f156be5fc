//! Tracks the cluster's roots and drives their rotation.
//!
//! Each change is persisted before it takes effect, so a restarted agent resumes where it stopped. Only the leader advances
//! the rotation; all replicas apply it.

use super::impact;
use super::renewal::RenewalWatches;
use crate::ca::renewal_plan::{RenewalBlocker, RenewalInputs, RootRenewal, decide_renewal};
use crate::ca::rotation_plan::{
    BundleHolders, PreviousRootState, RotationBlocker, RotationInputs, RotationMode, RotationStep,
    next_rotation_step,
};
use crate::ca::{CaError, CaRoots, ClusterCa, ExternalCaDir, ProxyAuthenticator, RotationRequest};
use crate::key_store::{AgentKeyStore, AgentKeyStoreError};
use crate::state_dir::{ServingInfo, StateDir, StateError};
use crate::workload::PodAttestor;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::timestamp::rfc3339;
use sealane_agent_model::view::CachedView;
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::time::Millis;
use sealane_runtime::watch_ext;
use sealane_trust::bundle::key_hash;
use sealane_trust::issue::CertificateAuthority;
use sealane_trust::tls::TlsIdentity;
use sealane_trust::{clock, cluster_root};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// How often the key store is polled for root changes and rotation requests when it is a local directory.
const DIRECTORY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the key store is polled when it is in Kubernetes Secrets, where each poll calls the API server.
const SECRET_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The reply to a rotation request when the root comes from an external CA.
const EXTERNAL_CA_MESSAGE: &str = "this cluster's root certificate comes from --root-dir: renew it there (with cert-manager: `cmctl \
     renew`), and the agent rotates it automatically. If the previous one was stolen, run this command \
     with --now afterwards";

/// The reply to `rotate-root --now` when the external CA was renewed with the same key.
const SAME_KEY_MESSAGE: &str = "nothing was distrusted: the root certificate in --root-dir has the same key as the previous one. \
     Renew it with a new key (with cert-manager: `rotationPolicy: Always`), and run this command again";

const EXPIRED_MESSAGE: &str = "this cluster's root certificate has expired, so proxies get no certificates: run `sealane agent \
     rotate-root`, or renew the CA in --root-dir";

/// The roots to publish to the federation servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedRoots {
    /// The cluster's trust bundle.
    pub bundle: Bundle,
    /// Whether the servers should report which clusters have received these roots.
    pub track_holders: bool,
}

/// The roots as `/status` shows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RootReport {
    /// The sequence number of the published bundle.
    pub sequence: u64,
    /// When the current root expires.
    pub not_after: String,
    /// The expiry time, for metrics.
    #[serde(skip)]
    pub end: Millis,
    /// When the root is due for automatic renewal; `None` if the user supplied it or turned renewal off.
    pub renews_at: Option<String>,
    /// Whether the previous root is still trusted.
    pub former_trusted: bool,
    /// The condition that blocks the next rotation step, or the clusters that are cut off until they have the current root.
    pub waits: Option<String>,
    /// Why the external CA or the current root is unusable.
    pub problem: Option<String>,
}

/// The inputs and outputs of root rotation.
pub struct RootRotator {
    /// The CA that the whole agent shares.
    pub ca: Arc<ClusterCa>,
    /// Where the roots are stored.
    pub key_store: AgentKeyStore,
    /// The state directory, from which commands read the current root.
    pub state: StateDir,
    /// This replica's leadership state. Only the leader advances the rotation.
    pub leadership: Leadership,
    /// Authenticates the proxies that connect to the agent, against the cluster's current roots.
    pub authenticator: ProxyAuthenticator,
    /// The serving identity that the agent presents to its proxies.
    pub serving: TlsIdentity,
    /// The lifetime of issued certificates.
    pub svid_ttl: Duration,
    /// The external CA, if configured.
    pub external_ca: Option<ExternalCaDir>,
    /// The inputs of automatic renewal; `None` if it is turned off.
    pub renewal: Option<RenewalWatches>,
    /// The pods of the cluster.
    pub pods: PodAttestor,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The agent's cached view from the servers, which lists the peer clusters.
    pub cached_view: watch::Receiver<Arc<CachedView>>,
    /// The report of which clusters do not have the published roots yet.
    pub holders: watch::Receiver<Option<BundleHolders>>,
    /// Publishes the cluster's root certificates, to be sent to the federation servers.
    pub published: watch::Sender<PublishedRoots>,
    /// Publishes the rotation status.
    pub report: watch::Sender<RootReport>,
}

/// Runs the rotation loop until stopped.
pub async fn run_root_rotator(rotator: RootRotator, stop: CancellationToken) {
    let mut ticks = interval(match &rotator.key_store {
        AgentKeyStore::Directory(_) => DIRECTORY_POLL_INTERVAL,
        AgentKeyStore::Secrets(_) => SECRET_POLL_INTERVAL,
    });
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut failed = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        // Do not cancel `reconcile` on shutdown: any root change that it persists must also be activated in this process.
        let error = rotator.reconcile().await.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != failed) {
            tracing::warn!(error, "cannot reconcile the root certificates of this cluster");
        }
        failed = error;
    }
}

impl RootRotator {
    async fn reconcile(&self) -> Result<(), AgentKeyStoreError> {
        let stored = self.key_store.poll_roots(&self.ca.roots()).await?;
        if let Some(roots) = stored.roots {
            self.activate(roots).await?;
        }
        let roots = self.ca.roots();
        let offered = self.new_external_ca(&roots);
        let is_offered = matches!(offered, Ok(Some(_)));
        let renewal = self.renewal(&roots);
        let step = self.next_step(&roots, stored.request.as_ref(), is_offered || renewal == RootRenewal::Due);
        let is_requested = stored.request.is_some() || is_offered || renewal.needs_servers();
        self.publish_status(&roots, is_requested, &step, &renewal, offered.as_ref().err());
        if !self.leadership.may_write() {
            return Ok(());
        }
        let next = self.apply_step(&roots, stored.request, &step, offered.ok().flatten())?;
        let Some(next) = next else { return Ok(()) };
        // Activate the new roots only if the write succeeded. If another replica wrote first, the next poll picks up its
        // roots.
        if self.key_store.save_roots(&next).await? {
            if (step, renewal) == (RotationStep::Replace, RootRenewal::Due) {
                tracing::info!(
                    previous_not_after = rfc3339(roots.not_after()),
                    not_after = rfc3339(next.not_after()),
                    "renewed this cluster's root certificate, which had less than a third of its lifetime left"
                );
            }
            self.activate(next).await?;
        }
        Ok(())
    }

    /// When the root is due for automatic renewal, if ever.
    fn renewal_time(&self, roots: &CaRoots) -> Option<Millis> {
        cluster_root::renewal_time(roots.certificate())
            .filter(|_| self.renewal.is_some() && self.external_ca.is_none())
    }

    fn renewal(&self, roots: &CaRoots) -> RootRenewal {
        decide_renewal(&RenewalInputs {
            now: clock::now(),
            due_at: self.renewal_time(roots),
            foreign_meshes: self.renewal.as_ref().and_then(RenewalWatches::foreign_meshes).as_deref(),
            server_time: self.holders.borrow().as_ref().and_then(|holders| holders.server_time),
        })
    }

    /// The external CA, if it differs from the current root.
    fn new_external_ca(&self, roots: &CaRoots) -> Result<Option<CertificateAuthority>, String> {
        let Some(external_ca) = &self.external_ca else { return Ok(None) };
        external_ca.read(roots.trust_domain(), Some(roots.certificate())).map_err(|error| error.to_string())
    }

    fn next_step(
        &self,
        roots: &CaRoots,
        request: Option<&RotationRequest>,
        needs_new_root: bool,
    ) -> RotationStep {
        let holders = self.holders.borrow().clone();
        next_rotation_step(&RotationInputs {
            now: clock::now(),
            sequence: roots.sequence(),
            previous_state: roots.previous_state(),
            not_after: roots.not_after(),
            svid_ttl: roots.max_svid_ttl(),
            requested: request
                .map(|request| if request.now { RotationMode::Immediate } else { RotationMode::Graceful }),
            needs_new_root,
            holders: holders.as_ref(),
        })
    }

    /// The cluster's root CAs after the rotation step `step`; `None` if they are unchanged.
    fn apply_step(
        &self,
        roots: &CaRoots,
        request: Option<RotationRequest>,
        step: &RotationStep,
        offered: Option<CertificateAuthority>,
    ) -> Result<Option<CaRoots>, CaError> {
        let (now, lag) = (clock::now(), self.key_store.propagation_delay());
        // With an unchanged external CA, the agent must not generate a root itself: the CA's owner renews it.
        let is_external = self.external_ca.is_some() && offered.is_none();
        let keeps_key = match &offered {
            Some(offered) => key_hash(offered.root_certificate()) == key_hash(roots.certificate()),
            None => is_external && roots.has_previous_key(),
        };
        let (next, messages) = match step {
            RotationStep::Idle | RotationStep::Wait(_) => return Ok(roots.with_svid_ttl(self.svid_ttl)),
            RotationStep::Drop if keeps_key => (roots.next_edition(), vec![SAME_KEY_MESSAGE.to_owned()]),
            RotationStep::Drop if is_external && roots.previous_state().is_some() => (
                roots.without_previous(now),
                impact::describe_previous_root_drop(self.clusters_missing_roots(roots)),
            ),
            RotationStep::Replace | RotationStep::Drop if is_external => {
                (roots.next_edition(), vec![EXTERNAL_CA_MESSAGE.to_owned()])
            }
            RotationStep::Replace => {
                let next = roots.rotate(offered, now, self.svid_ttl, lag)?;
                let messages = vec![format!(
                    "this cluster has a new root certificate. {}",
                    describe_previous_trust(&next)
                )];
                (next, messages)
            }
            RotationStep::InProgress => {
                let messages = format!(
                    "the root certificate is being rotated already. {}",
                    describe_previous_trust(roots)
                );
                (roots.next_edition(), vec![messages])
            }
            RotationStep::Drop => (roots.rotate_and_distrust(offered, now, self.svid_ttl)?, self.cut_off()),
            RotationStep::Withdraw => {
                tracing::info!("the previous root certificate of this cluster is no longer trusted");
                (roots.withdraw_previous(now), Vec::new())
            }
            RotationStep::Forget => (roots.delete_previous(), Vec::new()),
        };
        for sentence in &messages {
            tracing::warn!("{sentence}");
        }
        Ok(Some(match request {
            Some(request) => next.with_completed_request(request, messages),
            None => next,
        }))
    }

    /// Describes which proxies and clusters lose connectivity when all earlier roots are distrusted.
    fn cut_off(&self) -> Vec<String> {
        let pods = self.pods.proxied_pods().map_err(|denial| denial.reason().to_owned());
        let cached_view = self.cached_view.borrow().clone();
        impact::describe_full_drop(&self.proxies.borrow(), pods, &cached_view)
    }

    /// The clusters that lack the published roots; `None` until a server reports them.
    fn clusters_missing_roots(&self, roots: &CaRoots) -> Option<Vec<String>> {
        let holders = self.holders.borrow();
        let holders = holders.as_ref().filter(|holders| holders.sequence == roots.sequence());
        holders.map(|holders| holders.missing.clone())
    }

    /// The clusters that lack the published roots after an emergency rotation; otherwise empty.
    fn cut_off_clusters(&self, roots: &CaRoots) -> Option<Vec<String>> {
        let is_dropped = roots.previous_state().is_none() && roots.completed().is_some_and(|done| done.now);
        if is_dropped { self.clusters_missing_roots(roots) } else { Some(Vec::new()) }
    }

    /// Activates these roots in all components of the agent.
    async fn activate(&self, roots: CaRoots) -> Result<(), AgentKeyStoreError> {
        let before = self.ca.root_pem();
        // Earlier roots count as distrusted only if the published bundle changed: deleting a root that was already removed
        // from the bundle changes nothing for other clusters.
        let is_dropped = roots.previous_state().is_none() && roots.sequence() != self.ca.roots().sequence();
        self.ca.replace(roots)?;
        self.authenticator.update_roots(&self.ca);
        watch_ext::send_if_changed(
            &self.published,
            PublishedRoots { bundle: self.ca.record(), track_holders: true },
        );
        if self.ca.root_pem() == before && !is_dropped {
            return Ok(());
        }
        let (issued, key) = self.ca.issue_own(self.svid_ttl)?;
        self.serving.replace(issued.chain, &key).map_err(CaError::from)?;
        // A full disk must not keep proxies of a distrusted root connected. The agent's disk monitor retries this write.
        if let Err(error) = self.save_serving_root() {
            tracing::warn!(%error, "cannot save the new root certificate in serving.json yet");
        }
        if is_dropped {
            self.authenticator.disconnect_all().await;
        }
        Ok(())
    }

    fn save_serving_root(&self) -> Result<(), StateError> {
        let Some(serving) = self.state.serving()? else { return Ok(()) };
        self.state.set_serving(&ServingInfo { root: self.ca.root_pem(), ..serving })
    }

    fn publish_status(
        &self,
        roots: &CaRoots,
        is_requested: bool,
        step: &RotationStep,
        renewal: &RootRenewal,
        problem: Option<&String>,
    ) {
        let former_trusted = matches!(roots.previous_state(), Some(PreviousRootState::Trusted(_)));
        let behind = self.cut_off_clusters(roots);
        let track_holders =
            former_trusted || is_requested || behind.as_ref().is_none_or(|names| !names.is_empty());
        watch_ext::send_if_changed(
            &self.published,
            PublishedRoots { bundle: self.ca.record(), track_holders },
        );
        let waits = match (step, renewal) {
            (RotationStep::Wait(awaited), _) => Some(describe_wait(awaited)),
            (RotationStep::Idle, RootRenewal::Blocked(blocker)) => {
                let waits =
                    Some(format!("the renewal of this cluster's root certificate is waiting {blocker}"));
                // Every renewal waits a moment for the servers' time, and a follower never gets it.
                if self.report.borrow().waits != waits && *blocker != RenewalBlocker::UnconfirmedClock {
                    tracing::warn!(waiting = %blocker, "this cluster's root certificate is due for renewal");
                }
                waits
            }
            _ => behind.and_then(|names| impact::describe_lagging_clusters(&names)),
        };
        let (sequence, end) = (roots.sequence(), roots.not_after());
        let (not_after, renews_at) = (rfc3339(end), self.renewal_time(roots).map(rfc3339));
        let problem = problem.cloned().or_else(|| (end <= clock::now()).then(|| EXPIRED_MESSAGE.to_owned()));
        if let Some(problem) = problem.as_ref().filter(|_| self.report.borrow().problem != problem) {
            tracing::error!(problem, "a root certificate is unusable: the agent keeps the current one");
        }
        watch_ext::send_if_changed(
            &self.report,
            RootReport { sequence, not_after, end, renews_at, former_trusted, waits, problem },
        );
    }
}

fn describe_wait(awaited: &RotationBlocker) -> String {
    format!("the rotation of this cluster's root certificate is waiting {awaited}")
}

/// Describes how long the previous root stays trusted.
pub(crate) fn describe_previous_trust(roots: &CaRoots) -> String {
    match roots.previous_state() {
        Some(PreviousRootState::Trusted(until)) => format!(
            "The previous one stays trusted until at least {}, and until every connected cluster has the new one",
            rfc3339(until)
        ),
        _ => "The previous one is no longer trusted".to_owned(),
    }
}

#[cfg(test)]
mod tests;
