//! Whether another cluster still answers: the agent's own probes, unless gateways of both sides make them.
//!
//! In one flat network clusters need no gateways, and then nobody would bear witness on a cluster that lost its power. So the
//! agent asks a few endpoints of each such cluster once a second whether somebody is there, without harm to any application:
//! [`targets`] says whom it may ask, [`state`] how and how often, and what the answers prove, and [`connect`] connects. What answered is
//! remembered, on disk too, while the cluster is a peer: a cluster that is withdrawn shows no endpoints any more, and would
//! never be seen to come back.
//!
//! This sees less than a gateway's probe does: whoever has the address answers, not whoever has the identity. What it
//! finds is a lane like any other: it keeps a cluster, lets a lease that lapsed count, and makes this cluster prefer others.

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

/// The time between two rounds.
const EVERY: Duration = Duration::from_secs(1);
/// How many connections may be opening at once.
const AT_ONCE: usize = 64;

/// What is kept of each cluster.
pub type Memories = BTreeMap<ClusterName, Memory>;

/// A round that is over.
struct Round {
    cluster: ClusterName,
    /// As it was when the round began.
    lease: Lease,
    answers: Vec<(Question, Answer)>,
}

/// Every cluster that is asked.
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

    /// Takes in whom imports offer, and forgets clusters that are not asked any more.
    fn offer(&mut self, offers: Offers) {
        self.witnesses.retain(|cluster, _| offers.contains_key(cluster));
        self.offers = offers;
    }

    /// Takes in which agents the servers hear; the clusters whose lease has just lapsed.
    fn heed(&mut self, held: &Held) -> Vec<ClusterName> {
        let peers = held.peers().map(|peer| (peer.name.clone(), Lease::of(peer.standing)));
        let before = std::mem::replace(&mut self.leases, peers.collect());
        // What a view from the disk says may be long over.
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

    /// Whom to ask of a cluster now; `None` where nobody is to be asked, or the last round is not over.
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

    /// What a round showed, as often as it counts.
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

/// Asks every cluster once a second, and at once when its lease lapses, until `stop`. What answered is kept in the state
/// directory: an agent that starts while a cluster is away would know nobody to ask, and the cluster would count as one of which
/// nothing is known.
pub async fn keep_asking(
    state: StateDir,
    mut held: watch::Receiver<Arc<Held>>,
    mut common: watch::Receiver<Option<Arc<Common>>>,
    lanes: mpsc::Sender<LaneEvent>,
    stop: CancellationToken,
) {
    let kept = persist::answered(&state).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read which other clusters answered before: the agent finds out again");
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
                // It lapsed meanwhile: what was asked was the wrong question.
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
    tracing::warn!(error, "cannot save which other clusters answer");
}
