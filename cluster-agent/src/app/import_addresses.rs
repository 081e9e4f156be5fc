//! Who gives imports their addresses: this agent from a range of its own, or the cluster's API server.

use sealane_agent_model::ip_allocator::Addresses;
use sealane_agent_model::proxy_config::{Changed, Given};
use sealane_agent_model::shared_map;
use sealane_agent_model::view::Held;
use sealane_agent_sink::kubernetes::ImportAddresses;
use sealane_core::name::ServiceKey;
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Where the addresses of imports come from.
pub(super) enum Addressing {
    /// From the range of this agent; and where it tells which imports have none, and why.
    Own(Addresses, watch::Sender<Arc<BTreeMap<ServiceKey, String>>>),
    /// From the API server, as the sink sees them; and what was taken from there last.
    Cluster(watch::Receiver<ImportAddresses>, ImportAddresses),
}

impl Addressing {
    /// As the API server gives them.
    pub(super) fn cluster(told: watch::Receiver<ImportAddresses>) -> Self {
        Addressing::Cluster(told, ImportAddresses::new())
    }

    /// Follows what changed. Gives the imports that have other addresses now.
    pub(super) fn follow(&mut self, changed: &Changed, held: &Held) -> Vec<ServiceKey> {
        match self {
            Addressing::Own(addresses, troubles) => {
                let given = addresses.follow(changed.addressed(held));
                watch_ext::tell(troubles, Arc::new(addresses.troubles()));
                given
            }
            Addressing::Cluster(told, last) => {
                let now = told.borrow_and_update().clone();
                let readdressed = shared_map::changed(last, &now).cloned().collect();
                *last = now;
                readdressed
            }
        }
    }

    /// The addresses of an import.
    pub(super) fn of(&self, service: &ServiceKey) -> Given {
        match self {
            Addressing::Own(addresses, _) => Given::so_far(addresses.of(service).into_iter().collect()),
            Addressing::Cluster(_, last) => last.get(service).map(|g| Given::clone(g)).unwrap_or_default(),
        }
    }

    /// Whether some could not be put on disk, and are to be tried again.
    pub(super) fn is_unsaved(&self) -> bool {
        matches!(self, Addressing::Own(addresses, _) if addresses.is_unsaved())
    }

    /// Waits until they may be others, though nothing else changed.
    pub(super) async fn changed(&mut self) {
        let changed = match self {
            Addressing::Cluster(told, _) => told.changed().await.is_ok(),
            Addressing::Own(..) => false,
        };
        if !changed {
            // Those of the own range change with the imports, and a sink that ended changes none.
            std::future::pending::<()>().await;
        }
    }
}
