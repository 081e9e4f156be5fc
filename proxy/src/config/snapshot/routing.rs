//! The routes and the TrafficPolicy of a port, prepared for use.

use super::OutboundPort;
use crate::balance::circuit_breaker::CircuitBreaker;
use sealane_balance::retry::RetryBudget;
use sealane_core::model::service::SessionAffinity;
use sealane_route::matcher::RouteMatcher;
use sealane_route::policy::Affinity;
use sealane_route::table::ActivePolicy;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

/// What steers the calls to one port of a Service or an import.
#[derive(Debug)]
pub(crate) struct PortRouting {
    /// The Service port.
    pub(crate) port: u16,
    /// The port's rules, if it has routes.
    pub(crate) matcher: Option<Arc<RouteMatcher>>,
    /// What all ports of the service share.
    pub(crate) service: Arc<ServiceRouting>,
}

/// What steers the calls to all ports of a Service or an import.
#[derive(Debug)]
pub(crate) struct ServiceRouting {
    /// The TrafficPolicy. Its affinity header is in lower case.
    pub(crate) policy: Option<ActivePolicy>,
    /// The ports of the local Services that rules name, by cluster IP and port.
    pub(crate) local_backends: BTreeMap<SocketAddr, (Arc<OutboundPort>, SessionAffinity)>,
    /// The retry budget. It survives config changes.
    pub(crate) retry_budget: Arc<Mutex<RetryBudget>>,
    /// The circuit breaker. It survives config changes that keep its limits.
    pub(crate) circuit_breaker: Option<Arc<CircuitBreaker>>,
}

impl PortRouting {
    /// The routing of a Gateway's backend that has no TrafficPolicy. It holds only the retry budget.
    pub(crate) fn without_policy(port: &OutboundPort) -> Arc<Self> {
        let service = ServiceRouting {
            policy: None,
            local_backends: BTreeMap::new(),
            retry_budget: port.health.retry_budget(),
            circuit_breaker: None,
        };
        Arc::new(PortRouting { port: 0, matcher: None, service: Arc::new(service) })
    }

    /// The TrafficPolicy's affinity.
    pub(crate) fn affinity(&self) -> Option<&Affinity> {
        self.service.policy.as_ref()?.spec.affinity.as_ref()
    }

    /// The TrafficPolicy, if its settings for requests apply to this port.
    pub(crate) fn request_policy(&self) -> Option<&ActivePolicy> {
        self.service.policy.as_ref().filter(|policy| policy.http_ports.contains(&self.port))
    }

    /// Whether the TrafficPolicy asks for affinity by the client's address.
    pub(crate) fn has_address_affinity(&self) -> bool {
        self.affinity().is_some_and(|affinity| affinity.client_address)
    }
}
