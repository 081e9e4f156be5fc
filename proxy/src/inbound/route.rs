//! Inbound routing by SNI: a pure function of the configuration and the server name.

use crate::config::snapshot::{Backend, ConfigSnapshot, InboundConfig};
use crate::tls::client_hello::TlsAlert;
use sealane_core::name::{ClusterName, NameError, ServiceKey};
use sealane_core::net::sni::{EndpointSelector, EndpointSlot, ServerName, SniTarget};
use std::net::IpAddr;
use std::sync::Arc;

/// The target of a server name.
#[derive(Debug)]
pub(crate) enum InboundRoute {
    /// An exported service or a port of the meshed pod, its ready backends, and the slot in the SNI, if any: a number that a
    /// gateway maps to one endpoint.
    Service(Arc<InboundConfig>, Vec<Arc<Backend>>, Option<EndpointSlot>),
    /// This cluster's probe endpoint.
    Probe,
}

/// Why a server name has no route. The peer is wrong, or out of date: the service may just have been removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RouteError {
    /// No server name was sent.
    #[error("the client sent no server name")]
    NoName,
    /// The name is not a valid Sealane server name.
    #[error(transparent)]
    BadName(#[from] NameError),
    /// The service is not, or no longer, exported from this cluster.
    #[error("{0} is not exported here")]
    NotExported(ServiceKey),
    /// This cluster lacks the AccessPolicy that the service requires.
    #[error("{0} requires the AccessPolicy {1}, which does not protect its endpoints in this cluster")]
    MissingPolicy(ServiceKey, Arc<str>),
    /// The service has no such port.
    #[error("{0} has no port {1}")]
    NoPort(ServiceKey, u16),
    /// The caller requested a specific endpoint, which is not here or not ready.
    #[error("the endpoint {0} is not here, or is not ready")]
    NoEndpoint(sealane_core::name::EndpointId),
    /// The service has no ready endpoint for the port.
    #[error("{0} has no ready endpoint for port {1}")]
    NoneReady(ServiceKey, u16),
    /// The caller does not accept termination by a gateway, and no endpoint has a proxy.
    #[error("no ready endpoint of {0} has a proxy of its own, and the caller requires one")]
    NoProxy(ServiceKey),
    /// The probe is for another cluster, or this proxy is not a gateway.
    #[error("only the gateway of {0} answers its probes")]
    NotOurProbe(ClusterName),
    /// The name is that of a local call, and this proxy is a gateway or its pod is not meshed.
    #[error("only the sidecar of a meshed pod accepts local calls")]
    NotMeshed,
    /// A local call names one of the proxy's own ports.
    #[error("port {0} belongs to the proxy")]
    ProxyPort(u16),
}

impl RouteError {
    /// The TLS alert for the peer.
    pub(crate) fn alert(&self) -> TlsAlert {
        match self {
            // The server name is valid but has no usable endpoint here, so send the alert that makes the caller retry
            // elsewhere.
            RouteError::NoneReady(..) | RouteError::NoProxy(_) => TlsAlert::InternalError,
            _ => TlsAlert::UnrecognizedName,
        }
    }

    /// The requested service, if it is a configured one and so safe as a metric label.
    pub(crate) fn service(&self) -> Option<&ServiceKey> {
        match self {
            RouteError::NoPort(service, _)
            | RouteError::MissingPolicy(service, _)
            | RouteError::NoneReady(service, _)
            | RouteError::NoProxy(service) => Some(service),
            _ => None,
        }
    }
}

/// Whether this proxy answers its cluster's probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeHandling {
    /// Probes from other clusters are answered, as in a gateway.
    Answered,
    /// Probes from other clusters are refused, as in a sidecar.
    Refused,
}

/// Finds the backends for a server name. It refuses local calls.
///
/// # Errors
/// Fails if the name has no route.
pub(crate) fn route(
    snapshot: &ConfigSnapshot,
    name: Option<&str>,
    probes: ProbeHandling,
) -> Result<InboundRoute, RouteError> {
    route_name(snapshot, ServerName::parse(name.ok_or(RouteError::NoName)?)?, probes)
}

/// Finds the backends for a server name in a sidecar, which also accepts local calls. `local` is the dialled address.
///
/// # Errors
/// Fails if the name has no route.
pub(crate) fn route_in_sidecar(
    snapshot: &ConfigSnapshot,
    name: Option<&str>,
    local: IpAddr,
) -> Result<InboundRoute, RouteError> {
    match (ServerName::parse(name.ok_or(RouteError::NoName)?)?, &snapshot.mesh) {
        (ServerName::Pod(port), Some(mesh)) => {
            let (inbound, backend) = mesh.backend(local, port).ok_or(RouteError::NotMeshed)?;
            Ok(InboundRoute::Service(inbound, vec![backend], None))
        }
        (name, _) => route_name(snapshot, name, ProbeHandling::Refused),
    }
}

fn route_name(
    snapshot: &ConfigSnapshot,
    name: ServerName,
    probes: ProbeHandling,
) -> Result<InboundRoute, RouteError> {
    match name {
        ServerName::Pod(_) => Err(RouteError::NotMeshed),
        ServerName::Probe(cluster)
            if probes == ProbeHandling::Answered && snapshot.cluster.as_ref() == Some(&cluster) =>
        {
            Ok(InboundRoute::Probe)
        }
        ServerName::Probe(cluster) => Err(RouteError::NotOurProbe(cluster)),
        ServerName::Service(target) => service(snapshot, target),
    }
}

fn service(snapshot: &ConfigSnapshot, target: SniTarget) -> Result<InboundRoute, RouteError> {
    let SniTarget { selector, port, service } = target;
    let (endpoint, slot) = match selector {
        EndpointSelector::Any => (None, None),
        EndpointSelector::Endpoint(endpoint) => (Some(endpoint), None),
        EndpointSelector::Slot(slot) => (None, Some(slot)),
    };
    let Some(inbound) = snapshot.inbound.get(&service) else { return Err(RouteError::NotExported(service)) };
    if let Some(policy) = &inbound.missing_policy {
        return Err(RouteError::MissingPolicy(service, Arc::clone(policy)));
    }
    let Some(backends) = inbound.ports.get(&port) else { return Err(RouteError::NoPort(service, port)) };
    let is_eligible = |backend: &&Arc<Backend>| match &endpoint {
        Some(named) => *named == backend.endpoint && (backend.ready || inbound.is_headless),
        None => backend.ready,
    };
    let backends: Vec<Arc<Backend>> = backends.iter().filter(is_eligible).cloned().collect();
    match (backends.is_empty(), endpoint) {
        (false, _) => Ok(InboundRoute::Service(Arc::clone(inbound), backends, slot)),
        (true, Some(endpoint)) => Err(RouteError::NoEndpoint(endpoint)),
        (true, None) => Err(RouteError::NoneReady(service, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::snapshot::Backend;
    use crate::tls;
    use sealane_core::name::EndpointId;
    use std::collections::{BTreeMap, BTreeSet};

    fn backend(endpoint: &str, ready: bool) -> Arc<Backend> {
        Arc::new(Backend {
            endpoint: EndpointId::parse(endpoint).unwrap(),
            address: "127.0.0.1".parse().unwrap(),
            app_port: 8080,
            inbound_port: None,
            ready,
            access: Default::default(),
            exit: None,
            rate_limit: None,
            load: Arc::default(),
            health: Arc::default(),
            preauth: Arc::default(),
            hello_limiter: Arc::default(),
        })
    }

    const ONE: &str = "e-aaaaaaaaaaaaa";
    const TWO: &str = "e-bbbbbbbbbbbbb";
    const UNREADY: &str = "e-ccccccccccccc";

    fn snapshot() -> ConfigSnapshot {
        let service = ServiceKey::parse("shop/cart").unwrap();
        let ports = BTreeMap::from([
            (80, vec![backend(ONE, true), backend(TWO, true), backend(UNREADY, false)]),
            (81, vec![backend(UNREADY, false)]),
        ]);
        let identity = tls::tests::identity("us.test", "ns/shop/sa/cart");
        let verifier = tls::server::CallerVerifier::new(Arc::default(), crate::authz::CallerFilter::AnyPeer);
        let multiplex_mode = tls::server::MultiplexMode::Sessions;
        let tls = tls::server::config_with_policy(&identity, verifier.clone(), multiplex_mode);
        let importers = BTreeSet::new();
        let inbound = InboundConfig {
            service: Some(service.clone()),
            is_local: false,
            is_headless: false,
            missing_policy: None,
            importers,
            ports,
            verifier,
            tls,
            multiplex_mode,
            foreign: None,
            endpoint_lists: Default::default(),
        };
        ConfigSnapshot {
            cluster: Some(ClusterName::parse("us").unwrap()),
            inbound: imbl::OrdMap::from_iter([(service, Arc::new(inbound))]),
            ..ConfigSnapshot::default()
        }
    }

    /// Routes a server name and returns the eligible endpoints, `probe`, or the error, as text.
    fn routed(name: Option<&str>, probes: ProbeHandling) -> String {
        match route(&snapshot(), name, probes) {
            Ok(InboundRoute::Probe) => "probe".into(),
            Ok(InboundRoute::Service(_, backends, slot)) => {
                let backends = backends.iter().map(|p| p.endpoint.to_string());
                backends.chain(slot.map(|slot| slot.to_string())).collect::<Vec<_>>().join(" ")
            }
            Err(lost) => format!("{}: {lost}", lost.alert()),
        }
    }

    #[test]
    fn a_headless_endpoint_that_is_not_ready_gets_only_the_calls_that_name_it() {
        let mut snapshot = snapshot();
        let (service, inbound) = std::mem::take(&mut snapshot.inbound).into_iter().next().unwrap();
        let inbound = InboundConfig { is_headless: true, ..Arc::into_inner(inbound).unwrap() };
        snapshot.inbound.insert(service, Arc::new(inbound));
        let is_routed = |name| route(&snapshot, Some(name), ProbeHandling::Answered).is_ok();
        assert!(is_routed("e-ccccccccccccc.p81.cart.shop.svc.clusterset.local"));
        assert!(!is_routed("p81.cart.shop.svc.clusterset.local"));
    }

    #[test]
    fn sni_routes_only_to_ready_backends_of_own_exports() {
        let cases = [
            ("p80.cart.shop.svc.clusterset.local", "e-aaaaaaaaaaaaa e-bbbbbbbbbbbbb"),
            ("P80.CART.shop.svc.clusterset.local", "e-aaaaaaaaaaaaa e-bbbbbbbbbbbbb"),
            ("e-bbbbbbbbbbbbb.p80.cart.shop.svc.clusterset.local", "e-bbbbbbbbbbbbb"),
            ("s1-2.p80.cart.shop.svc.clusterset.local", "e-aaaaaaaaaaaaa e-bbbbbbbbbbbbb s1-2"),
            (
                "e-ccccccccccccc.p80.cart.shop.svc.clusterset.local",
                "unrecognized_name: the endpoint e-ccccccccccccc is not here, or is not ready",
            ),
            (
                "p81.cart.shop.svc.clusterset.local",
                "internal_error: shop/cart has no ready endpoint for port 81",
            ),
            ("p8080.cart.shop.svc.clusterset.local", "unrecognized_name: shop/cart has no port 8080"),
            ("p80.other.shop.svc.clusterset.local", "unrecognized_name: shop/other is not exported here"),
            ("probe.us.sealane.internal", "probe"),
            ("probe.west.sealane.internal", "unrecognized_name: only the gateway of west answers its probes"),
        ];
        for (name, expected) in cases {
            assert_eq!(routed(Some(name), ProbeHandling::Answered), expected, "{name}");
        }
        assert_eq!(
            routed(None, ProbeHandling::Answered),
            "unrecognized_name: the client sent no server name"
        );
        assert_eq!(
            routed(Some("probe.us.sealane.internal"), ProbeHandling::Refused),
            "unrecognized_name: only the gateway of us answers its probes"
        );
        assert!(matches!(
            route(&snapshot(), Some("example.com"), ProbeHandling::Answered),
            Err(RouteError::BadName(_))
        ));
    }
}
