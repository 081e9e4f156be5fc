//! Test fixtures, shared with the crates that build on the model.
#![allow(missing_docs, clippy::unwrap_used)]

use super::*;
use crate::index::{IndexedObject, PodInfo, PodRef, SliceEndpoint, SliceInfo, SliceKey, SlicePort};
use sealane_core::model::service::{
    InternalTrafficPolicy, Port, Protocol, ServiceFacts, ServiceKind, SessionAffinity, TrafficPolicy,
};
use sealane_core::name::{PodKey, PortName, ServiceAccount, ServiceName, TopologyName};
use sealane_core::time::Millis;

pub fn own() -> LocalCluster {
    LocalCluster {
        cluster: "east".parse().unwrap(),
        trust_domain: "east.fed".parse().unwrap(),
        network: "east".parse().unwrap(),
        locality: Locality { region: Some("r0".parse().unwrap()), zone: None },
        gateways: vec![],
        allowed: vec![],
        allowed_external: Vec::new(),
        on_kubernetes: false,
        traffic: TrafficPolicy::Local,
        selector: NamespaceSelector::default(),
        bundle: Bundle {
            trust_domain: "east.fed".parse().unwrap(),
            sequence: 1,
            refresh_hint_s: 300,
            roots: vec![vec![1]],
        },
    }
}

pub fn key() -> ServiceKey {
    ServiceKey::parse("shop/web").unwrap()
}

pub fn facts(kind: ServiceKind) -> IndexedObject {
    let port = |name: &str, port| Port {
        name: PortName::parse(name).unwrap(),
        protocol: Protocol::Tcp,
        port,
        app_protocol: None,
    };
    let facts = ServiceFacts {
        kind,
        ports: vec![port("http", 80), port("admin", 81)],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: vec![],
    };
    IndexedObject::Service(
        key(),
        crate::index::ServiceInfo {
            facts,
            cluster_ips: Box::default(),
            selection: Some(Default::default()),
            external: None,
            local_name: None,
        },
    )
}

pub fn slice(endpoints: Vec<SliceEndpoint>) -> IndexedObject {
    let port =
        |name: &str, port| SlicePort { name: PortName::parse(name).unwrap(), protocol: Protocol::Tcp, port };
    let slice = SliceInfo {
        service: ServiceName::parse("web").unwrap(),
        family: IpFamily::V4,
        ports: vec![port("http", 8080), port("strange", 9)],
        endpoints,
    };
    IndexedObject::Slice(SliceKey { namespace: key().namespace, name: "web-1".to_owned() }, slice)
}

pub fn endpoint(address: &str, pod: Option<&str>) -> SliceEndpoint {
    SliceEndpoint {
        address: address.parse().unwrap(),
        ready: true,
        draining: false,
        hints: Default::default(),
        terminating: false,
        hostname: None,
        node: None,
        zone: topology("z-slice"),
        pod: pod.map(|name| PodRef { key: pod_key(name), uid: None }),
    }
}

pub fn pod(uid: Option<&str>) -> IndexedObject {
    let pod = PodInfo {
        uid: uid.map(str::to_owned),
        ips: vec!["10.1.0.1".parse().unwrap()],
        ready: true,
        node: Some("n1".into()),
        labels: Default::default(),
        started: Millis(0),
        settings: crate::index::PodSettings {
            account: Some(ServiceAccount::parse("cart").unwrap()),
            inbound_port: Some(15008),
            ..Default::default()
        }
        .into(),
    };
    IndexedObject::Pod(PodKey { namespace: key().namespace, name: "web-0".into() }, pod)
}

pub fn export() -> IndexedObject {
    let labels =
        BTreeMap::from([("team".to_owned(), "a".to_owned()), ("sealane.dev/x".to_owned(), "b".to_owned())]);
    IndexedObject::Export(key(), ServiceExport { labels, created: Millis(7), ..ServiceExport::default() })
}

pub(super) fn topology(name: &str) -> Option<TopologyName> {
    Some(name.parse().unwrap())
}

pub(super) fn pod_key(name: &str) -> PodKey {
    PodKey { namespace: key().namespace, name: name.into() }
}
