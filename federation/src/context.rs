//! The context that the gRPC and REST handlers share: the components of a running server.

mod history_query;
mod server_events;

pub(crate) use server_events::follow_leaders;

use crate::history::History;
use crate::identity::jwks::Issuers;
use crate::identity::pki::Pki;
use crate::lease::Leasing;
use crate::metrics::Metrics;
use crate::publish::Publisher;
use crate::replication::peers::Peers;
use crate::replication::state_machine::Machine;
use crate::replication::writer::Writer;
use crate::summaries::Summaries;
use crate::summaries::problem_cache::Found;
use sealane_core::command::LONG_NAMES;
use sealane_core::identity::{FederationId, ServerId};
use sealane_core::name::{ClusterName, TrustDomain};
use sealane_core::state::{Cluster, State};
use sealane_core::time::Millis;
use sealane_federation_consensus::replica::Replica;
use sealane_trust::issue::Validity;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// How long agents keep their last view of a federation that was restored, while a cluster has not come back.
const RESTORED: Duration = Duration::from_secs(60);

/// What every handler works with. Clones share it.
#[derive(Clone)]
pub struct Serving(Arc<Parts>);

/// The parts of [`Serving`].
pub struct Parts {
    /// The federation.
    pub federation: FederationId,
    /// Its trust domain.
    pub trust_domain: TrustDomain,
    /// This server.
    pub id: ServerId,
    /// Keys and certificates.
    pub pki: Arc<Pki>,
    /// The replica.
    pub replica: Replica<Machine>,
    /// The way of writes.
    pub writer: Writer,
    /// The way to other servers.
    pub peers: Arc<Peers>,
    /// The views.
    pub publisher: Publisher,
    /// Leases and contacts.
    pub leasing: Leasing,
    /// What agents sum up, and how the servers fare.
    pub summaries: Summaries,
    /// The problems that were found lately.
    pub(crate) found: Found,
    /// What changed, when, and by whom.
    pub history: History,
    /// The keys of clusters' issuers.
    pub(crate) issuers: Issuers,
    /// What is counted.
    pub metrics: Arc<Metrics>,
    /// Admits a few readings of the status API at a time: each may compute many views.
    pub reads: Arc<Semaphore>,
    /// Admits few backups at a time: each takes as long as its client.
    pub backups: Arc<Semaphore>,
    /// Admits one change of the servers' membership at a time.
    pub changes: Arc<Semaphore>,
    /// When this server began, by the clock of sessions and by one that only goes on.
    pub began: (Millis, Instant),
    /// Cancelled when the streams of agents are to end.
    pub drain: CancellationToken,
    /// Cancelled when those of other servers are to end too: after leadership was handed over.
    pub closing: CancellationToken,
}

impl Serving {
    /// Puts the parts together.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Serving(Arc::new(parts))
    }

    /// The state as of now.
    #[must_use]
    pub fn state(&self) -> State {
        self.replica.state().1.state.clone()
    }

    /// Where the servers are dialled.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.replica.state().1.state.servers.values().map(|s| s.address.clone()).collect()
    }

    /// Of a federation that was restored: a cluster that has not yet said again what it exports. What the restored state
    /// lacks of it would be taken from everybody. Nobody is waited for longer than [`RESTORED`].
    pub(crate) fn awaited(&self) -> Option<ClusterName> {
        let (wall, steady) = self.began;
        if steady.elapsed() >= RESTORED {
            return None;
        }
        let machine = self.replica.state();
        let silent = |c: &&Arc<Cluster>| c.session.as_ref().is_none_or(|s| !s.synced || s.opened < wall);
        machine.1.state.clusters.values().find(silent).map(|cluster| cluster.name.clone())
    }

    /// Whether every server takes cluster names of more than 40 characters.
    pub(crate) fn takes_long_names(&self) -> bool {
        self.replica.state().1.state.meta.cluster_version >= LONG_NAMES
    }
}

impl Deref for Serving {
    type Target = Parts;
    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl std::fmt::Debug for Serving {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Serving").field("id", &self.id).finish_non_exhaustive()
    }
}

/// All metrics, as they are now.
pub(crate) fn scrape(serving: &Serving) -> String {
    let pki = &serving.pki;
    let root = pki.bundle.roots().first().and_then(Validity::of).map_or(Millis(0), |root| root.not_after);
    serving.metrics.certificates(pki.identity.current().not_after, pki.issuer.not_after(), root);
    let raft = serving.replica.status().borrow().clone();
    let suspected = serving.leasing.suspected().is_some();
    serving.metrics.scrape(&raft, &serving.replica.state().1.state, serving.publisher.counts(), suspected)
}
