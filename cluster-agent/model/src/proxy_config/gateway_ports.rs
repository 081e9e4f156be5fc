//! The imports that pods without a proxy call through this cluster's gateway ports.
//!
//! Invariant: such a call is always forwarded to another cluster's gateway, never directly to a pod or to a gateway of this
//! cluster.

use super::OutboundService;
use crate::drain::ImportDrain;
use crate::gateway_ports::{GatewayPortKey, GatewayPortMap};
use crate::shared_map::{self, SharedMap};
use sealane_core::model::foreign::ForeignUpstream;
use sealane_core::model::service::TrafficPolicy;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::view::{Candidate, CandidateRoute, Import};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An import that has gateway ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayImport {
    /// The imported service, restricted to the load-balancing candidates that are reached through other clusters' gateways.
    pub import: Arc<Import>,
    /// The import's traffic policy (`local`, `spread` or `zone`), which selects the endpoints that callers prefer.
    pub traffic: TrafficPolicy,
    /// The import's gateway ports, each with its listen port.
    pub gateway_ports: Vec<(GatewayPortKey, u16)>,
    /// Set for a ForeignService.
    pub foreign: Option<ForeignUpstream>,
    /// Set while one of the exporters is drained.
    pub drain: Option<Arc<ImportDrain>>,
}

/// All imports that have gateway ports. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct GatewayImports {
    all: SharedMap<ServiceKey, GatewayImport>,
    /// The imports and gateway ports from the last update, kept for incremental updates.
    imports: SharedMap<ServiceKey, OutboundService>,
    gateway_ports: Arc<GatewayPortMap>,
}

impl GatewayImport {
    /// Builds the entry for an import; `None` if it has no gateway port.
    fn of(outbound: &OutboundService, own: &ClusterName, gateway_ports: &GatewayPortMap) -> Option<Self> {
        let import = &outbound.import;
        let first = GatewayPortKey { service: import.service.clone(), endpoint: None, port: 0 };
        let its = gateway_ports.range(first..).take_while(|(key, _)| key.service == import.service);
        let gateway_ports: Vec<(GatewayPortKey, u16)> =
            its.map(|(key, listen)| (key.clone(), *listen)).collect();
        (!gateway_ports.is_empty()).then(|| GatewayImport::new(outbound, own, gateway_ports))
    }

    /// Builds the entry for an import with these gateway ports. An import that is only a backend of routes has none.
    pub(crate) fn new(
        outbound: &OutboundService,
        own: &ClusterName,
        gateway_ports: Vec<(GatewayPortKey, u16)>,
    ) -> Self {
        let import = &outbound.import;
        let via_remote_gateway =
            |c: &Candidate| c.cluster != *own && matches!(c.path, CandidateRoute::Gateway { .. });
        let import = if import.candidates.iter().all(via_remote_gateway) {
            import.clone()
        } else {
            let candidates = import.candidates.iter().filter(|c| via_remote_gateway(c)).cloned().collect();
            Arc::new(Import { candidates, ..Import::clone(import) })
        };
        let (foreign, drain) = (outbound.foreign.clone(), outbound.drain.clone());
        GatewayImport { import, traffic: outbound.traffic, gateway_ports, foreign, drain }
    }
}

impl GatewayImports {
    /// All entries, by service.
    #[must_use]
    pub fn all(&self) -> &SharedMap<ServiceKey, GatewayImport> {
        &self.all
    }

    /// Updates the gateways' imports from the current imports and gateway port assignments. Returns whether anything
    /// changed.
    pub(super) fn update(
        &mut self,
        own: &ClusterName,
        imports: &SharedMap<ServiceKey, OutboundService>,
        gateway_ports: &Arc<GatewayPortMap>,
    ) -> bool {
        let mut changed: BTreeSet<ServiceKey> =
            shared_map::changed(&self.imports, imports).cloned().collect();
        if !Arc::ptr_eq(&self.gateway_ports, gateway_ports) {
            changed.extend(
                changed_services(&self.gateway_ports, gateway_ports)
                    .chain(changed_services(gateway_ports, &self.gateway_ports)),
            );
        }
        let mut differs = false;
        for service in &changed {
            let made =
                imports.get(service).and_then(|outbound| GatewayImport::of(outbound, own, gateway_ports));
            differs |= shared_map::set(&mut self.all, service, made);
        }
        (self.imports, self.gateway_ports) = (imports.clone(), gateway_ports.clone());
        differs
    }
}

/// The services whose gateway ports are missing or different in `others`.
fn changed_services<'a>(
    gateway_ports: &'a GatewayPortMap,
    others: &'a GatewayPortMap,
) -> impl Iterator<Item = ServiceKey> + 'a {
    let differs = move |(key, listen): &(&'a GatewayPortKey, &'a u16)| others.get(*key) != Some(*listen);
    gateway_ports.iter().filter(differs).map(|(key, _)| key.service.clone())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{
        ConfigTestState, catalog, direct, gateway_candidate, held, import, name, own, peer,
    };
    use super::super::{
        ProxyConfigItem, ProxyConfigItemKey, ProxyConfigRole, SentProxyConfig, SharedProxyConfig,
    };
    use super::*;
    use crate::catalog::endpoint_id;
    use sealane_core::model::service::Tier;
    use sealane_core::view::ViewItem;

    fn gateway_port_key(service: &str, endpoint: Option<&str>, port: u16) -> GatewayPortKey {
        GatewayPortKey { service: name(service), endpoint: endpoint.map(endpoint_id), port }
    }

    fn gateway_port_map(gateway_ports: &[(&GatewayPortKey, u16)]) -> Arc<GatewayPortMap> {
        Arc::new(gateway_ports.iter().map(|(key, listen)| (GatewayPortKey::clone(key), *listen)).collect())
    }

    #[test]
    fn only_gateways_with_gateway_port_support_receive_imports() {
        let far = gateway_candidate("west", Tier::Remote);
        let candidates = vec![direct("east", Tier::Local), direct("edge", Tier::Remote), far.clone()];
        let items = [import("shop/web", candidates), import("shop/near", vec![direct("edge", Tier::Remote)])];
        let items = items.into_iter().map(ViewItem::Import).chain([peer("west")]).collect();
        let mut common =
            ConfigTestState::new(held(1, items), catalog(&[])).build(&SharedProxyConfig::default());
        let (any, one, other) = (
            gateway_port_key("shop/web", None, 80),
            gateway_port_key("shop/web", Some("web-0"), 80),
            gateway_port_key("shop/gone", None, 80),
        );
        let first = gateway_port_map(&[(&any, 20_000), (&one, 20_001), (&other, 20_002)]);
        assert!(common.update_gateway_ports(&own(), &first));
        assert!(!common.update_gateway_ports(&own(), &first), "nothing changed");

        let (mut gateway, mut released) = (SentProxyConfig::with_gateway_ports(), SentProxyConfig::default());
        let now = Arc::new(common.clone());
        let (upserts, _) = gateway.next_delta(&ProxyConfigRole::Gateway, &now);
        let ProxyConfigItem::GatewayImport(entrance) = &upserts[0] else { panic!("{upserts:?}") };
        assert_eq!(
            (entrance.import.service.clone(), &entrance.import.candidates),
            (name("shop/web"), &vec![far])
        );
        assert_eq!(entrance.gateway_ports, [(any.clone(), 20_000), (one, 20_001)]);
        let (peers, _) = released.next_delta(&ProxyConfigRole::Gateway, &now);
        assert_eq!(upserts[1..], peers[..], "all else is the same");

        // A changed gateway port is sent to the gateway. An import without gateway ports is not sent to gateways.
        assert!(common.update_gateway_ports(&own(), &gateway_port_map(&[(&any, 20_009)])));
        let (upserts, deletes) = gateway.next_delta(&ProxyConfigRole::Gateway, &Arc::new(common.clone()));
        let ProxyConfigItem::GatewayImport(entrance) = &upserts[0] else { panic!("{upserts:?}") };
        assert_eq!((upserts.len(), &entrance.gateway_ports, deletes), (1, &vec![(any, 20_009)], vec![]));
        assert!(common.update_gateway_ports(&own(), &gateway_port_map(&[])));
        let now = Arc::new(common);
        assert_eq!(
            gateway.next_delta(&ProxyConfigRole::Gateway, &now),
            (vec![], vec![ProxyConfigItemKey::Outbound(name("shop/web"))])
        );
        assert_eq!(released.next_delta(&ProxyConfigRole::Gateway, &now), (vec![], vec![]));
    }
}
