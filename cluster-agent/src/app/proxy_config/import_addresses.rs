//! Assigns addresses to imports, from the agent's own range or through the API server.

use sealane_agent_model::ip_allocator::AddressAllocator;
use sealane_agent_model::proxy_config::{AssignedAddresses, ProxyConfigChanges, ProxyConfigInputs};
use sealane_agent_model::shared_map;
use sealane_agent_sink::kubernetes::ImportAddresses;
use sealane_core::name::ServiceKey;
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The source of the virtual IP addresses of imports.
pub(in crate::app) enum AddressSource {
    /// Import addresses come from the agent's own IP range. The channel reports which imports have no address, and why.
    LocalRange(AddressAllocator, watch::Sender<Arc<BTreeMap<ServiceKey, String>>>),
    /// Import addresses come from the API server. Holds the channel on which the sink publishes them, and the last values
    /// read from it.
    ApiServer(watch::Receiver<ImportAddresses>, ImportAddresses),
}

impl AddressSource {
    /// Creates a source that takes import addresses from the API server's assignments.
    pub(in crate::app) fn cluster(receiver: watch::Receiver<ImportAddresses>) -> Self {
        AddressSource::ApiServer(receiver, ImportAddresses::new())
    }

    /// Applies the changes. Returns the imports whose addresses changed.
    pub(super) fn update(
        &mut self,
        changed: &ProxyConfigChanges,
        inputs: &ProxyConfigInputs<'_>,
    ) -> Vec<ServiceKey> {
        match self {
            AddressSource::LocalRange(addresses, errors) => {
                let assigned = addresses.update(changed.addressed(inputs));
                watch_ext::send_if_changed(errors, Arc::new(addresses.errors()));
                assigned
            }
            AddressSource::ApiServer(receiver, last) => {
                let now = receiver.borrow_and_update().clone();
                let readdressed = shared_map::changed(last, &now).cloned().collect();
                *last = now;
                readdressed
            }
        }
    }

    /// The virtual IP addresses assigned to an import.
    pub(super) fn addresses_of(&self, service: &ServiceKey) -> AssignedAddresses {
        match self {
            AddressSource::LocalRange(addresses, _) => {
                AssignedAddresses::provisional(addresses.address_of(service).into_iter().collect())
            }
            AddressSource::ApiServer(_, last) => {
                last.get(service).map(|g| AssignedAddresses::clone(g)).unwrap_or_default()
            }
        }
    }

    /// Whether saving the import addresses that the agent assigned from its own range failed and must be retried.
    pub(super) fn is_unsaved(&self) -> bool {
        matches!(self, AddressSource::LocalRange(addresses, _) if addresses.is_unsaved())
    }

    /// Waits until the API server's address assignments for imports may have changed. Never returns if the agent assigns
    /// addresses from its own range.
    pub(super) async fn changed(&mut self) {
        let changed = match self {
            AddressSource::ApiServer(receiver, _) => receiver.changed().await.is_ok(),
            AddressSource::LocalRange(..) => false,
        };
        if !changed {
            // Wait forever: addresses from the agent's own range change only when the imports do, and a stopped sink
            // publishes no more addresses.
            std::future::pending::<()>().await;
        }
    }
}
