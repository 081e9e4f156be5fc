//! Finds imports by address, for the workers of the node proxy, which hold only the imports that their pod calls. Pure.

use crate::catalog::EXIT_ADDRESS;
use crate::index::covering_ranges;
use crate::proxy_config::{OutboundService, ProxyConfigItem, SharedProxyConfig, wire as convert};
use crate::shared_map::{self, SharedMap};
use imbl::OrdMap;
use prost::Message;
use sealane_core::name::ServiceKey;
use sealane_core::view::{Candidate, CandidateRoute};
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

/// The imports of one [`SharedProxyConfig`], by address.
#[derive(Debug, Default)]
pub struct ImportIndex {
    config: Arc<SharedProxyConfig>,
    by_address: OrdMap<IpAddr, Vec<ServiceKey>>,
    /// The imports that have routes or are their backends. Routes differ by caller, so no supervisor can hold them for a worker.
    routed: SharedMap<ServiceKey, OutboundService>,
    lookups: wire::ImportLookups,
}

/// The addresses at which an application calls an import: its own, and those of its direct endpoints in other clusters.
fn addresses(config: &SharedProxyConfig, service: &ServiceKey) -> BTreeSet<IpAddr> {
    let Some(import) = config.outbound.get(service) else { return BTreeSet::new() };
    let is_remote =
        |candidate: &&Candidate| config.peers.get(&candidate.cluster).is_none_or(|peer| !peer.own);
    let endpoints =
        import.import.endpoint_routes().filter(is_remote).filter_map(|candidate| match candidate.path {
            CandidateRoute::Direct { address, .. } => (address != EXIT_ADDRESS).then_some(address),
            CandidateRoute::Gateway { .. } => None,
        });
    import.addresses.iter().copied().chain(endpoints).collect()
}

impl ImportIndex {
    /// Brings the index to another configuration. It costs only what changed, and the routed imports.
    pub fn update(&mut self, config: &Arc<SharedProxyConfig>) {
        if Arc::ptr_eq(&self.config, config) {
            return;
        }
        let before = std::mem::replace(&mut self.config, Arc::clone(config));
        for service in shared_map::changed(&before.outbound, &config.outbound) {
            let (old, new) = (addresses(&before, service), addresses(config, service));
            for address in old.symmetric_difference(&new) {
                let services = self.by_address.entry(*address).or_default();
                services.retain(|other| other != service);
                services.extend(new.contains(address).then(|| service.clone()));
                if services.is_empty() {
                    self.by_address.remove(address);
                }
            }
        }
        self.routed = self.imports(config.routes.routed_services()).collect();
        let next_address = |after| self.by_address.range((after, Bound::Unbounded)).next().map(|(at, _)| *at);
        self.lookups.ranges = covering_ranges(next_address).iter().map(ToString::to_string).collect();
    }

    fn imports<'a>(
        &self,
        services: impl Iterator<Item = &'a ServiceKey>,
    ) -> impl Iterator<Item = (ServiceKey, Arc<OutboundService>)> {
        services.filter_map(|service| Some((service.clone(), Arc::clone(self.config.outbound.get(service)?))))
    }

    /// What tells a worker which addresses to look up.
    pub(crate) fn lookups(&self) -> &wire::ImportLookups {
        &self.lookups
    }

    /// The configuration with only the imports at these addresses, the named ones, and the routed ones.
    pub(crate) fn select<'a>(
        &'a self,
        addresses: impl Iterator<Item = IpAddr>,
        named: impl Iterator<Item = &'a ServiceKey>,
    ) -> SharedProxyConfig {
        let at_addresses = addresses.filter_map(|address| self.by_address.get(&address)).flatten();
        let mut selected = SharedProxyConfig::clone(&self.config);
        selected.outbound = self.routed.clone();
        selected.outbound.extend(self.imports(at_addresses.chain(named)));
        selected
    }
}

/// The changes of the imports between two configurations, for a supervisor.
#[must_use]
pub fn node_imports(before: &SharedProxyConfig, now: &SharedProxyConfig) -> wire::NodeImports {
    let mut changes = wire::NodeImports::default();
    for service in shared_map::changed(&before.outbound, &now.outbound) {
        let Some(import) = now.outbound.get(service) else {
            changes.deletes.push(service.to_string());
            continue;
        };
        let addresses = addresses(now, service).into_iter().map(field::address_bytes).collect();
        let item = convert::item(&ProxyConfigItem::Outbound(Arc::clone(import))).encode_to_vec();
        changes.upserts.insert(service.to_string(), wire::NodeImport { addresses, item });
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy_config::AssignedAddresses;
    use crate::proxy_config::testing::{
        ConfigTestState, catalog, direct, gateway_candidate, held, import, name,
    };
    use sealane_core::model::service::{Tier, TrafficPolicy};
    use sealane_core::view::ViewItem;

    /// Each import is a name, its address, and whether it has the direct endpoint 10.0.0.1.
    fn config(imports: &[(&str, &str, bool)]) -> Arc<SharedProxyConfig> {
        let mut config = SharedProxyConfig::default();
        for (service, address, is_direct) in imports {
            let candidate = if *is_direct { direct } else { gateway_candidate }("west", Tier::Remote);
            let assigned = AssignedAddresses::provisional(vec![address.parse().unwrap()]);
            let outbound =
                OutboundService::of(import(service, vec![candidate]), assigned, TrafficPolicy::Local);
            config.outbound.insert(name(service), Arc::new(outbound));
        }
        Arc::new(config)
    }

    fn selected(index: &ImportIndex, address: &str, named: &[ServiceKey]) -> Vec<String> {
        let config = index.select([address.parse().unwrap()].into_iter(), named.iter());
        config.outbound.keys().map(ToString::to_string).collect()
    }

    #[test]
    fn a_pod_of_the_own_cluster_is_no_address_of_an_import() {
        let local = ViewItem::Import(import("shop/cart", vec![direct("east", Tier::Local)]));
        let config =
            ConfigTestState::new(held(1, vec![local]), catalog(&[])).build(&SharedProxyConfig::default());
        let cart = name("shop/cart");
        assert_eq!(Vec::from_iter(addresses(&config, &cart)), config.outbound[&cart].addresses);
    }

    #[test]
    fn imports_are_found_by_their_own_and_their_endpoints_addresses() {
        let (cart, till) = (("shop/cart", "10.96.0.1", true), ("shop/till", "fd00::2", true));
        let (first, second) = (config(&[cart, till]), config(&[("shop/cart", "10.96.0.1", false)]));
        let mut index = ImportIndex::default();
        index.update(&first);
        assert_eq!(selected(&index, "10.96.0.1", &[]), ["shop/cart"]);
        assert_eq!(selected(&index, "10.0.0.1", &[]), ["shop/cart", "shop/till"]);
        assert_eq!(selected(&index, "10.0.0.9", &[name("shop/till"), name("shop/none")]), ["shop/till"]);
        assert_eq!(index.lookups().ranges, ["10.0.0.0/16", "10.96.0.0/16", "fd00::/48"]);

        index.update(&second);
        assert_eq!((selected(&index, "10.0.0.1", &[]).len(), selected(&index, "fd00::2", &[]).len()), (0, 0));
        assert_eq!(index.lookups().ranges, ["10.96.0.0/16"]);
        let changes = node_imports(&first, &second);
        assert_eq!(changes.deletes, ["shop/till"]);
        assert_eq!(changes.upserts["shop/cart"].addresses, [[10, 96, 0, 1]]);
    }
}
