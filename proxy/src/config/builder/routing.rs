//! Builds the routes and the TrafficPolicy of a Service or an import. Their state survives config changes.

use crate::balance::circuit_breaker::CircuitBreaker;
use crate::config::app_protocol::AppProtocol;
use crate::config::items::local::RoutingItem;
use crate::config::snapshot::OutboundPort;
use crate::config::snapshot::local::LocalService;
use crate::config::snapshot::routing::{PortRouting, ServiceRouting};
use sealane_core::model::service::Port;
use sealane_route::compile::is_declared_opaque;
use sealane_route::matcher::RouteMatcher;
use sealane_route::table::Routing;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Builds the routing of each port of one service.
pub(super) struct RoutingBuilder<'a> {
    table: &'a Routing,
    service: Arc<ServiceRouting>,
    /// The routing of the service's ports before the change.
    previous: BTreeMap<u16, Arc<PortRouting>>,
}

impl<'a> RoutingBuilder<'a> {
    /// `backends` are the item's local backends. `previous` are the service's ports before the change.
    pub(super) fn new(
        item: &'a RoutingItem,
        backends: Vec<(IpAddr, LocalService)>,
        previous: Option<&BTreeMap<u16, Arc<OutboundPort>>>,
    ) -> Self {
        let previous = previous.into_iter().flatten();
        let previous: BTreeMap<u16, Arc<PortRouting>> =
            previous.filter_map(|(number, port)| Some((*number, port.routing.clone()?))).collect();
        let state = previous.values().next().map(|port| &port.service);
        let settings = item.table.policy.as_ref().and_then(|policy| policy.spec.circuit_breaker.as_ref());
        let breaker = state.and_then(|state| state.circuit_breaker.as_ref());
        let mut local_backends = BTreeMap::new();
        for (address, backend) in backends {
            for (number, port) in backend.ports {
                local_backends.insert(SocketAddr::new(address, number), (port, backend.affinity));
            }
        }
        let mut policy = item.table.policy.clone();
        if let Some(name) = policy.as_mut().and_then(|policy| policy.spec.affinity.as_mut()?.header.as_mut())
        {
            name.make_ascii_lowercase();
        }
        let service = Arc::new(ServiceRouting {
            policy,
            local_backends,
            retry_budget: state.map(|state| Arc::clone(&state.retry_budget)).unwrap_or_default(),
            circuit_breaker: settings.and_then(|settings| CircuitBreaker::for_settings(settings, breaker)),
        });
        RoutingBuilder { table: &item.table, service, previous }
    }

    /// Adds the routing to a port, and sets the protocol that its routes or its policy declare.
    pub(super) fn apply(&self, port: &Port, outbound: &mut OutboundPort) {
        let routes = self.table.ports.get(&port.port);
        if self.table.declares_http(port.port) && !is_declared_opaque(port) {
            outbound.protocol = AppProtocol::Http;
        } else if routes.is_some() {
            outbound.protocol = AppProtocol::Opaque;
        }
        // Endpoints change far more often than rules, and an index with many expressions is slow to build.
        let previous = self.previous.get(&port.port).and_then(|previous| previous.matcher.as_ref());
        let matcher = routes.map(|routes| match previous.filter(|matcher| matcher.routes() == routes) {
            Some(matcher) => Arc::clone(matcher),
            None => Arc::new(RouteMatcher::new(routes.clone())),
        });
        if matcher.is_some() || self.service.policy.is_some() {
            let service = Arc::clone(&self.service);
            outbound.routing = Some(Arc::new(PortRouting { port: port.port, matcher, service }));
        }
    }
}
