//! Assigns addresses to imports, from the agent's own range or through the API server.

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

/// The source of the virtual IP addresses of imports.
pub(super) enum Addressing {
    /// The agent's own range, and a channel that reports which imports have no address and why.
    Own(Addresses, watch::Sender<Arc<BTreeMap<ServiceKey, String>>>),
    /// The API server's assignments as the sink sees them, and the last snapshot of them.
    Cluster(watch::Receiver<ImportAddresses>, ImportAddresses),
}

impl Addressing {
    /// Uses the addresses that the API server assigns.
    pub(super) fn cluster(told: watch::Receiver<ImportAddresses>) -> Self {
        Addressing::Cluster(told, ImportAddresses::new())
    }

    /// Applies the changes. Returns the imports whose addresses changed.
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

    /// Whether saving addresses failed and must be retried.
    pub(super) fn is_unsaved(&self) -> bool {
        matches!(self, Addressing::Own(addresses, _) if addresses.is_unsaved())
    }

    /// Waits until addresses may have changed independently of the imports.
    pub(super) async fn changed(&mut self) {
        let changed = match self {
            Addressing::Cluster(told, _) => told.changed().await.is_ok(),
            Addressing::Own(..) => false,
        };
        if !changed {
            // Local addresses change only with the imports, and a stopped sink changes none.
            std::future::pending::<()>().await;
        }
    }
}
