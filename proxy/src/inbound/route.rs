//! Inbound routing by SNI: a pure function of the configuration and the server name.

use crate::config::snapshot::{Inbound, Place, Snapshot};
use crate::tls::client_hello::Alert;
use sealane_core::name::{ClusterName, NameError, ServiceKey};
use sealane_core::net::sni::{ServerName, Slot, Target, Wanted};
use std::sync::Arc;

/// The target of a server name.
#[derive(Debug)]
pub(crate) enum Routed {
    /// An exported service, its ready backends, and the slot that the caller prefers.
    Service(Arc<Inbound>, Vec<Arc<Place>>, Option<Slot>),
    /// This cluster's probe endpoint.
    Probe,
}

/// Why a server name has no route. The peer is wrong, or out of date: the service may just have been removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lost {
    /// No server name was sent.
    #[error("the client sent no server name")]
    NoName,
    /// The name is not a valid Sealane server name.
    #[error(transparent)]
    BadName(#[from] NameError),
    /// The service is not, or no longer, exported from this cluster.
    #[error("{0} is not exported here")]
    NotExported(ServiceKey),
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
}

impl Lost {
    /// The TLS alert for the peer.
    pub(crate) fn alert(&self) -> Alert {
        match self {
            // The name is valid, so a retry elsewhere may help.
            Lost::NoneReady(..) | Lost::NoProxy(_) => Alert::InternalError,
            _ => Alert::UnrecognizedName,
        }
    }

    /// The requested service, if it is a configured one and so safe as a metric label.
    pub(crate) fn service(&self) -> Option<&ServiceKey> {
        match self {
            Lost::NoPort(service, _) | Lost::NoneReady(service, _) | Lost::NoProxy(service) => Some(service),
            _ => None,
        }
    }
}

/// Whether this proxy answers its cluster's probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probes {
    /// A gateway answers them.
    Answered,
    /// A sidecar refuses them.
    Refused,
}

/// Finds the backends for a server name.
///
/// # Errors
/// Fails if the name has no route.
pub(crate) fn route(snapshot: &Snapshot, name: Option<&str>, probes: Probes) -> Result<Routed, Lost> {
    match ServerName::parse(name.ok_or(Lost::NoName)?)? {
        ServerName::Probe(cluster)
            if probes == Probes::Answered && snapshot.cluster.as_ref() == Some(&cluster) =>
        {
            Ok(Routed::Probe)
        }
        ServerName::Probe(cluster) => Err(Lost::NotOurProbe(cluster)),
        ServerName::Service(target) => service(snapshot, target),
    }
}

fn service(snapshot: &Snapshot, target: Target) -> Result<Routed, Lost> {
    let Target { wanted, port, service } = target;
    let (endpoint, slot) = match wanted {
        Wanted::Any => (None, None),
        Wanted::Endpoint(endpoint) => (Some(endpoint), None),
        Wanted::Slot(slot) => (None, Some(slot)),
    };
    let Some(inbound) = snapshot.inbound.get(&service) else { return Err(Lost::NotExported(service)) };
    let Some(places) = inbound.ports.get(&port) else { return Err(Lost::NoPort(service, port)) };
    let wanted = |p: &&Arc<Place>| p.ready && endpoint.as_ref().is_none_or(|e| *e == p.endpoint);
    let places: Vec<Arc<Place>> = places.iter().filter(wanted).cloned().collect();
    match (places.is_empty(), endpoint) {
        (false, _) => Ok(Routed::Service(Arc::clone(inbound), places, slot)),
        (true, Some(endpoint)) => Err(Lost::NoEndpoint(endpoint)),
        (true, None) => Err(Lost::NoneReady(service, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::snapshot::Place;
    use crate::tls;
    use sealane_core::name::EndpointId;
    use std::collections::{BTreeMap, BTreeSet};

    fn place(endpoint: &str, ready: bool) -> Arc<Place> {
        Arc::new(Place {
            endpoint: EndpointId::parse(endpoint).unwrap(),
            address: "127.0.0.1".parse().unwrap(),
            app_port: 8080,
            inbound_port: None,
            ready,
            access: Vec::new(),
            load: Arc::default(),
            health: Arc::default(),
            strangers: Arc::default(),
        })
    }

    const ONE: &str = "e-aaaaaaaaaaaaa";
    const TWO: &str = "e-bbbbbbbbbbbbb";
    const UNREADY: &str = "e-ccccccccccccc";

    fn snapshot() -> Snapshot {
        let service = ServiceKey::parse("shop/cart").unwrap();
        let ports = BTreeMap::from([
            (80, vec![place(ONE, true), place(TWO, true), place(UNREADY, false)]),
            (81, vec![place(UNREADY, false)]),
        ]);
        let identity = tls::tests::identity("us.test", "ns/shop/sa/cart");
        let admission = tls::server::Admission::new(Arc::default(), crate::authz::Admits::Known);
        let carries = tls::server::Carries::Sessions;
        let tls = tls::server::admitting(&identity, admission.clone(), carries);
        let importers = BTreeSet::new();
        let inbound = Inbound { service: service.clone(), importers, ports, admission, tls, carries };
        Snapshot {
            cluster: Some(ClusterName::parse("us").unwrap()),
            inbound: imbl::OrdMap::from_iter([(service, Arc::new(inbound))]),
            ..Snapshot::default()
        }
    }

    /// Routes a server name and returns the eligible endpoints, `probe`, or the error, as text.
    fn routed(name: Option<&str>, probes: Probes) -> String {
        match route(&snapshot(), name, probes) {
            Ok(Routed::Probe) => "probe".into(),
            Ok(Routed::Service(_, places, slot)) => {
                let places = places.iter().map(|p| p.endpoint.to_string());
                places.chain(slot.map(|slot| slot.to_string())).collect::<Vec<_>>().join(" ")
            }
            Err(lost) => format!("{}: {lost}", lost.alert()),
        }
    }

    #[test]
    fn a_name_leads_to_ready_places_of_our_own_exports_only() {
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
            assert_eq!(routed(Some(name), Probes::Answered), expected, "{name}");
        }
        assert_eq!(routed(None, Probes::Answered), "unrecognized_name: the client sent no server name");
        assert_eq!(
            routed(Some("probe.us.sealane.internal"), Probes::Refused),
            "unrecognized_name: only the gateway of us answers its probes"
        );
        assert!(matches!(route(&snapshot(), Some("example.com"), Probes::Answered), Err(Lost::BadName(_))));
    }
}
