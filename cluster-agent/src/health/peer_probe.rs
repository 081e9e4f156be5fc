//! The agent's own liveness probes of other clusters, used unless gateways on both sides probe.
//!
//! Clusters in one flat network need no gateways, so no witness would notice a cluster that lost power. The agent therefore
//! probes a few endpoints of each such cluster once a second, without harming any application. [`offer`] selects the
//! eligible endpoints, [`witness`] schedules the probes and evaluates the results, and [`ask`] connects. Endpoints that
//! answered are remembered, also on disk, while the cluster is a peer. A withdrawn cluster has no endpoints in the view, so
//! its recovery would otherwise go unnoticed.
//!
//! This proves less than a gateway's probe: it tests an address, not an identity. The result is an ordinary lane verdict: it
//! keeps a cluster in use, confirms an expired lease, or makes this cluster prefer others.

mod connect;
mod persist;
mod state;
mod targets;

pub use state::Memory;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_agent_identity::state_dir::StateDir;
use sealane_agent_model::lanes::{LaneEvent, Probe, Reporter};
use sealane_agent_model::proxy_config::Common;
use sealane_agent_model::view::{Held, Origin};
use sealane_core::name::ClusterName;
use state::{Answer, Lease, Question, Witness};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use targets::Offers;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// The interval between probe rounds.
const EVERY: Duration = Duration::from_secs(1);
const AT_ONCE: usize = 64;

/// The persisted probe history of each cluster.
pub type Memories = BTreeMap<ClusterName, Memory>;

/// A finished probe round.
struct Round {
    cluster: ClusterName,
    /// The cluster's lease state when the round began.
    lease: Lease,
    answers: Vec<(Question, Answer)>,
}

/// The probe state of all probed clusters.
#[derive(Debug, Default)]
struct Clusters {
    offers: Offers,
    leases: BTreeMap<ClusterName, Lease>,
    witnesses: BTreeMap<ClusterName, Witness>,
    under_way: BTreeSet<ClusterName>,
}

impl Clusters {
    fn new(kept: Memories) -> Self {
        let witnesses = kept.into_iter().map(|(cluster, memory)| (cluster, Witness::new(memory))).collect();
        Clusters { witnesses, ..Clusters::default() }
    }

    /// Sets the eligible endpoints, and drops clusters that are no longer probed.
    fn offer(&mut self, offers: Offers) {
        self.witnesses.retain(|cluster, _| offers.contains_key(cluster));
        self.offers = offers;
    }

    /// Updates the peers' lease states. Returns the clusters whose lease just expired.
    fn heed(&mut self, held: &Held) -> Vec<ClusterName> {
        let peers = held.peers().map(|peer| (peer.name.clone(), Lease::of(peer.standing)));
        let before = std::mem::replace(&mut self.leases, peers.collect());
        // Ignore a view loaded from disk, which may be long stale.
        if held.origin == Origin::Store {
            for (cluster, witness) in &mut self.witnesses {
                if self.leases.get(cluster) == Some(&Lease::Live) {
                    witness.begin_anew();
                }
            }
        }
        let lapsed = |(cluster, lease): &(&ClusterName, &Lease)| {
            **lease == Lease::Lapsed && before.get(*cluster) == Some(&Lease::Live)
        };
        self.leases.iter().filter(lapsed).map(|(cluster, _)| cluster.clone()).collect()
    }

    /// The probes for a cluster's next round; `None` if there are none or a round is in flight.
    fn begin(&mut self, cluster: &ClusterName) -> Option<(Lease, Vec<Question>)> {
        let offered = self.offers.get(cluster).filter(|_| !self.under_way.contains(cluster))?;
        let lease = *self.leases.get(cluster)?;
        let questions = self.witnesses.entry(cluster.clone()).or_default().ask(offered, lease);
        if questions.is_empty() {
            return None;
        }
        self.under_way.insert(cluster.clone());
        Some((lease, questions))
    }

    /// The round's result, repeated once for each round that it counts as.
    fn end(&mut self, round: &Round) -> Vec<Probe> {
        self.under_way.remove(&round.cluster);
        let witness = self.witnesses.get_mut(&round.cluster);
        let Some(word) = witness.and_then(|witness| witness.judge(round.lease, &round.answers)) else {
            return Vec::new();
        };
        vec![Probe { cluster: round.cluster.clone(), result: word.result }; word.rounds]
    }

    fn memories(&self) -> impl Iterator<Item = (&ClusterName, &Memory)> {
        self.witnesses.iter().map(|(cluster, witness)| (cluster, witness.memory()))
    }
}

/// Probes every cluster once a second, and immediately when its lease expires, until `stop`. Responsive endpoints are saved
/// in the state directory. Otherwise an agent that starts while a cluster is down would have nothing to probe, and the lane
/// would stay unknown.
pub async fn keep_asking(
    state: StateDir,
    mut held: watch::Receiver<Arc<Held>>,
    mut common: watch::Receiver<Option<Arc<Common>>>,
    lanes: mpsc::Sender<LaneEvent>,
    stop: CancellationToken,
) {
    let kept = persist::answered(&state).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the probe history of other clusters: the agent rebuilds it");
        None
    });
    let mut kept = kept.unwrap_or_default();
    let (mut clusters, room) = (Clusters::new(kept.clone()), Arc::new(Semaphore::new(AT_ONCE)));
    let mut under_way: FuturesUnordered<BoxFuture<'static, Round>> = FuturesUnordered::new();
    let mut news = true;
    clusters.heed(&held.borrow_and_update());
    let mut rounds = interval(EVERY);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due: Vec<ClusterName> = tokio::select! {
            () = stop.cancelled() => return,
            Ok(()) = held.changed() => {
                news = true;
                clusters.heed(&held.borrow_and_update())
            }
            _ = rounds.tick() => {
                if (news || common.has_changed().unwrap_or(false))
                    && let Some(common) = common.borrow_and_update().as_ref()
                {
                    clusters.offer(targets::offered(&held.borrow(), common));
                    news = false;
                }
                clusters.offers.keys().cloned().collect()
            }
            Some(round) = under_way.next() => {
                let probes = clusters.end(&round);
                if !probes.is_empty() && lanes.send(LaneEvent::Report(Reporter::AGENT, probes)).await.is_err() {
                    return;
                }
                if !clusters.memories().eq(&kept) {
                    let now = clusters.memories().map(|(name, memory)| (name.clone(), memory.clone()));
                    kept = now.collect();
                    keep(&state, &kept).await;
                }
                // The lease state changed during the round, so probe again in the right mode.
                let lapsed = clusters.leases.get(&round.cluster) != Some(&round.lease);
                lapsed.then_some(round.cluster).into_iter().collect()
            }
        };
        for cluster in due {
            if let Some((lease, questions)) = clusters.begin(&cluster) {
                let room = Arc::clone(&room);
                under_way.push(Box::pin(async move {
                    Round { cluster, lease, answers: connect::round(questions, &room).await }
                }));
            }
        }
    }
}

async fn keep(state: &StateDir, memories: &Memories) {
    let (state, memories) = (state.clone(), memories.clone());
    let saved = tokio::task::spawn_blocking(move || persist::set_answered(&state, &memories)).await;
    let error = match saved {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(error, "cannot save the probe history of other clusters");
}
