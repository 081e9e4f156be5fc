//! The loop that builds the configuration that all proxies share.

use super::import_addresses::AddressSource;
use crate::health::gateways::ExternalGatewayAddresses;
use sealane_agent_identity::root_rotation::reconciler::PublishedRoots;
use sealane_agent_model::catalog::{LocalCatalog, LocalCluster};
use sealane_agent_model::foreign::ForeignConfig;
use sealane_agent_model::gateway_ports::GatewayPortMap;
use sealane_agent_model::lanes::LaneVerdicts;
use sealane_agent_model::proxy_config::{ProxyConfigChanges, ProxyConfigInputs, SharedProxyConfig};
use sealane_agent_model::view::{CachedView, ViewOrigin};
use sealane_agent_sink::SinkStatus;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The delay before another attempt to save the import addresses.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The inputs of the configuration that is common to all of this cluster's proxies.
pub(super) struct SharedConfigInputs {
    pub(super) own: Arc<LocalCluster>,
    pub(super) roots: watch::Receiver<PublishedRoots>,
    pub(super) external_addresses: watch::Receiver<ExternalGatewayAddresses>,
    pub(super) cached_view: watch::Receiver<Arc<CachedView>>,
    pub(super) catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    pub(super) verdicts: watch::Receiver<Arc<LaneVerdicts>>,
    pub(super) foreign: watch::Receiver<Option<Arc<ForeignConfig>>>,
    pub(super) gateway_ports: watch::Receiver<Arc<GatewayPortMap>>,
    /// The sink's status, which says whether import addresses and gateway ports are known.
    pub(super) outcome: watch::Receiver<SinkStatus>,
}

/// Builds the shared proxy configuration once all inputs are known, and again on every change. A restarted agent must not
/// send imports without their addresses and gateway ports: sidecars would forward calls unencrypted, and gateways would
/// accept none.
pub(super) async fn run_shared_config_builder(
    mut inputs: SharedConfigInputs,
    mut addresses: AddressSource,
    published: watch::Sender<Option<Arc<SharedProxyConfig>>>,
    stop: CancellationToken,
) {
    loop {
        let before = published.borrow().clone();
        // Read the sink's status before the other inputs. The sink publishes import addresses and gateway ports before it
        // reports them as known.
        let is_awaited = before.is_none() && inputs.outcome.borrow_and_update().is_pending();
        if !is_awaited && let Some(common) = inputs.build(&mut addresses, &before.unwrap_or_default()) {
            published.send_replace(Some(Arc::new(common)));
        }
        let retry = addresses.is_unsaved();
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(WRITE_RETRY_DELAY), if retry => Ok(()),
            changed = inputs.cached_view.changed() => changed,
            changed = inputs.catalog.changed() => changed,
            changed = inputs.verdicts.changed() => changed,
            changed = inputs.foreign.changed() => changed,
            changed = inputs.roots.changed() => changed,
            changed = inputs.gateway_ports.changed() => changed,
            changed = inputs.external_addresses.changed() => changed,
            changed = inputs.outcome.changed(), if is_awaited => changed,
            () = addresses.changed() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

impl SharedConfigInputs {
    /// Builds the next shared proxy configuration; `None` if nothing changed or an input is still unknown.
    fn build(
        &mut self,
        addresses: &mut AddressSource,
        before: &SharedProxyConfig,
    ) -> Option<SharedProxyConfig> {
        let outside = self.external_addresses.borrow_and_update().clone();
        let cached_view = self.cached_view.borrow_and_update().clone();
        let catalog = self.catalog.borrow_and_update().clone();
        let verdicts = self.verdicts.borrow_and_update().clone();
        let gateway_ports = self.gateway_ports.borrow_and_update().clone();
        let foreign = self.foreign.borrow_and_update().clone();
        let (catalog, outside, foreign) = (catalog?, outside?, foreign?);
        self.own = self.own.with_roots(&self.roots.borrow_and_update().bundle).with_gateways(&outside);
        if cached_view.origin == ViewOrigin::Nothing {
            return None;
        }
        let inputs = ProxyConfigInputs {
            own: &self.own,
            cached_view: &cached_view,
            catalog: &catalog,
            verdicts: &verdicts,
            foreign: &foreign,
        };
        let mut changed = ProxyConfigChanges::since(before, &inputs);
        changed.mark_address_changed(addresses.update(&changed, &inputs));
        let next = before.next(&inputs, &changed, |service| addresses.addresses_of(service));
        let differs = next.is_some();
        let mut common = next.unwrap_or_else(|| before.clone());
        (common.update_gateway_ports(&self.own, &gateway_ports) || differs).then_some(common)
    }
}

#[cfg(test)]
mod tests;
