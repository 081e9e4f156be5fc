//! Active health checks that the agent runs against other clusters, unless gateways on both sides probe.
//!
//! Clusters in one flat network need no gateways, so no gateway probe would notice a cluster that lost power. The agent
//! therefore probes a few endpoints of each such cluster once a second, without harming any application. [`targets`] selects
//! the eligible endpoints, [`state`] schedules the probes and evaluates the results, and [`connect`] connects. Endpoints
//! that answered are remembered, also on disk, while the cluster is a peer. A withdrawn cluster has no endpoints in the
//! view, so its recovery would otherwise go unnoticed.
//!
//! The agent's probe proves less than a gateway's: it tests an address, not an identity. The result is an ordinary lane
//! verdict (cluster reachable or not): it keeps a cluster in use, confirms an expired lease, or makes this cluster prefer
//! others.

mod connect;
mod persist;
mod state;
mod targets;

pub use state::ProbeHistory;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_agent_identity::state_dir::StateDir;
use sealane_agent_model::lanes::{LaneEvent, LaneProbeResult, ProbeFailure, ProbeReporterId};
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_model::view::{CachedView, ViewOrigin};
use sealane_core::name::ClusterName;
use state::{ClusterWitness, EndpointProbe, PeerLeaseState, ProbeResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use targets::ProbeEndpointsByCluster;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// The interval at which the agent probes each peer cluster's endpoints.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_PROBES: usize = 64;

/// The persisted probe history of each cluster.
pub type ProbeHistories = BTreeMap<ClusterName, ProbeHistory>;

/// The results of one round of health probes to a peer cluster's endpoints.
struct EndpointProbeRound {
    cluster: ClusterName,
    /// Whether the probed cluster's lease was live or expired when this round of probes began.
    lease: PeerLeaseState,
    answers: Vec<(EndpointProbe, ProbeResponse)>,
}

/// The probe state of all probed clusters.
#[derive(Debug, Default)]
struct ProbedClusters {
    targets: ProbeEndpointsByCluster,
    leases: BTreeMap<ClusterName, PeerLeaseState>,
    witnesses: BTreeMap<ClusterName, ClusterWitness>,
    in_flight: BTreeSet<ClusterName>,
}

impl ProbedClusters {
    fn new(saved: ProbeHistories) -> Self {
        let witnesses =
            saved.into_iter().map(|(cluster, history)| (cluster, ClusterWitness::new(history))).collect();
        ProbedClusters { witnesses, ..ProbedClusters::default() }
    }

    /// Sets the endpoints that may be probed in each peer cluster, and drops the probe state of clusters that are no longer
    /// probed.
    fn set_targets(&mut self, offers: ProbeEndpointsByCluster) {
        self.witnesses.retain(|cluster, _| offers.contains_key(cluster));
        self.targets = offers;
    }

    /// Updates the peers' lease states. Returns the clusters whose lease just expired.
    fn update_leases(&mut self, cached_view: &CachedView) -> Vec<ClusterName> {
        let peers = cached_view.peers().map(|peer| (peer.name.clone(), PeerLeaseState::of(peer.standing)));
        let before = std::mem::replace(&mut self.leases, peers.collect());
        // Trust that a peer's lease is live only if the view came from a server: one loaded from disk may be long stale.
        if cached_view.origin == ViewOrigin::Store {
            for (cluster, witness) in &mut self.witnesses {
                if self.leases.get(cluster) == Some(&PeerLeaseState::Live) {
                    witness.reset_checks();
                }
            }
        }
        let lapsed = |(cluster, lease): &(&ClusterName, &PeerLeaseState)| {
            **lease == PeerLeaseState::Lapsed && before.get(*cluster) == Some(&PeerLeaseState::Live)
        };
        self.leases.iter().filter(lapsed).map(|(cluster, _)| cluster.clone()).collect()
    }

    /// Starts a peer cluster's next round of health probes and returns them; `None` if there are none or a round is still in
    /// flight.
    fn begin_round(&mut self, cluster: &ClusterName) -> Option<(PeerLeaseState, Vec<EndpointProbe>)> {
        let offered = self.targets.get(cluster).filter(|_| !self.in_flight.contains(cluster))?;
        let lease = *self.leases.get(cluster)?;
        let probes = self.witnesses.entry(cluster.clone()).or_default().next_probes(offered, lease);
        if probes.is_empty() {
            return None;
        }
        self.in_flight.insert(cluster.clone());
        Some((lease, probes))
    }

    /// Finishes a round of health probes to a peer cluster, and returns its result for the lane tracker, which decides
    /// whether that cluster is up or down. A result that counts as several rounds is repeated that many times.
    fn end_round(&mut self, round: &EndpointProbeRound) -> Vec<LaneProbeResult> {
        self.in_flight.remove(&round.cluster);
        let witness = self.witnesses.get_mut(&round.cluster);
        let Some(verdict) = witness.and_then(|witness| witness.evaluate(round.lease, &round.answers)) else {
            return Vec::new();
        };
        let result = verdict.result.map_err(ProbeFailure);
        vec![LaneProbeResult { cluster: round.cluster.clone(), result }; verdict.rounds]
    }

    fn histories(&self) -> impl Iterator<Item = (&ClusterName, &ProbeHistory)> {
        self.witnesses.iter().map(|(cluster, witness)| (cluster, witness.history()))
    }
}

/// Probes every cluster once a second, and immediately when its lease expires, until `stop`. Responsive endpoints are saved
/// in the state directory. Otherwise an agent that starts while a cluster is down would have nothing to probe, and the lane
/// would stay unknown.
pub async fn run_endpoint_prober(
    state: StateDir,
    mut cached_view: watch::Receiver<Arc<CachedView>>,
    mut common: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    lanes: mpsc::Sender<LaneEvent>,
    stop: CancellationToken,
) {
    let saved = persist::load_histories(&state).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the probe history of other clusters: the agent rebuilds it");
        None
    });
    let mut saved = saved.unwrap_or_default();
    let (mut clusters, permits) =
        (ProbedClusters::new(saved.clone()), Arc::new(Semaphore::new(MAX_CONCURRENT_PROBES)));
    let mut in_flight: FuturesUnordered<BoxFuture<'static, EndpointProbeRound>> = FuturesUnordered::new();
    let mut view_changed = true;
    clusters.update_leases(&cached_view.borrow_and_update());
    let mut rounds = interval(PROBE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due: Vec<ClusterName> = tokio::select! {
            () = stop.cancelled() => return,
            Ok(()) = cached_view.changed() => {
                view_changed = true;
                clusters.update_leases(&cached_view.borrow_and_update())
            }
            _ = rounds.tick() => {
                if (view_changed || common.has_changed().unwrap_or(false))
                    && let Some(common) = common.borrow_and_update().as_ref()
                {
                    clusters.set_targets(targets::select_endpoints(&cached_view.borrow(), common));
                    view_changed = false;
                }
                clusters.targets.keys().cloned().collect()
            }
            Some(round) = in_flight.next() => {
                let probes = clusters.end_round(&round);
                if !probes.is_empty() && lanes.send(LaneEvent::Report(ProbeReporterId::AGENT, probes)).await.is_err() {
                    return;
                }
                if !clusters.histories().eq(&saved) {
                    let now = clusters.histories().map(|(name, history)| (name.clone(), history.clone()));
                    saved = now.collect();
                    save_histories(&state, &saved).await;
                }
                // If the probed cluster's lease state changed during the round, probe it again now, in the mode for its new
                // state.
                let lapsed = clusters.leases.get(&round.cluster) != Some(&round.lease);
                lapsed.then_some(round.cluster).into_iter().collect()
            }
        };
        for cluster in due {
            if let Some((lease, questions)) = clusters.begin_round(&cluster) {
                let permits = Arc::clone(&permits);
                in_flight.push(Box::pin(async move {
                    EndpointProbeRound {
                        cluster,
                        lease,
                        answers: connect::probe_round(questions, &permits).await,
                    }
                }));
            }
        }
    }
}

async fn save_histories(state: &StateDir, histories: &ProbeHistories) {
    let (state, histories) = (state.clone(), histories.clone());
    let saved = tokio::task::spawn_blocking(move || persist::store_histories(&state, &histories)).await;
    let error = match saved {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(error, "cannot save the probe history of other clusters");
}
