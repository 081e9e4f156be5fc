//! Test fixtures, shared with the crates that build on the model.
#![allow(missing_docs, clippy::unwrap_used)]

use super::*;
use crate::catalog::{Backend, Shard, endpoint_id};
use crate::index::Selector;
use crate::ip_allocator::Addresses;
use crate::view::Origin;
use sealane_core::identity::ClusterId;
use sealane_core::model::endpoint::{Endpoint, GatewayHost, Locality};
use sealane_core::model::service::{
    Export, ExportSpec, InternalTrafficPolicy, Port, Protocol, SessionAffinity,
};
use sealane_core::name::PodKey;
use sealane_core::time::Millis;
use sealane_core::view::{Candidate, ExportStatus, Path, Peer, Standing};
use std::collections::BTreeMap;

pub fn name<T: std::str::FromStr<Err = sealane_core::name::NameError>>(text: &str) -> T {
    text.parse().unwrap()
}

pub fn bundle(domain: &str) -> Bundle {
    Bundle { trust_domain: name(domain), sequence: 1, refresh_hint_s: 300, roots: vec![vec![1]] }
}

pub fn own() -> Own {
    Own {
        cluster: name("east"),
        trust_domain: name("east.fed"),
        network: name("east"),
        locality: Locality::default(),
        gateways: vec![],
        allowed: vec![],
        on_kubernetes: false,
        traffic: Traffic::Local,
        selector: Selector::default(),
        bundle: bundle("east.fed"),
    }
}

pub fn port() -> Port {
    Port { name: name("http"), protocol: Protocol::Tcp, port: 80, app_protocol: None }
}

pub fn direct(cluster: &str, tier: Tier) -> Candidate {
    let path = Path::Direct {
        id: endpoint_id(cluster),
        address: "10.0.0.1".parse().unwrap(),
        ports: BTreeMap::from([(name("http"), 8080)]),
        locality: Locality::default(),
        spiffe_id: None,
        inbound_port: Some(15008),
        hostname: None,
        stray: false,
    };
    Candidate { draining: false, cluster: name(cluster), tier, path }
}

pub fn gateway_candidate(cluster: &str, tier: Tier) -> Candidate {
    let path = Path::Gateway {
        address: GatewayAddress { host: GatewayHost::Ip("10.9.0.1".parse().unwrap()), port: 15443 },
        locality: Locality::default(),
        weights: BTreeMap::from([(name("http"), 2)]),
        milli_weights: BTreeMap::new(),
        identities: BTreeSet::new(),
        answered: BTreeMap::new(),
        endpoints: vec![],
    };
    Candidate { draining: false, cluster: name(cluster), tier, path }
}

pub fn import(service: &str, candidates: Vec<Candidate>) -> Arc<Import> {
    Arc::new(Import {
        service: name(service),
        service_type: ServiceType::ClusterSetIp,
        ports: vec![port()],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: vec![],
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        clusters: candidates.iter().map(|c| c.cluster.clone()).collect(),
        candidates,
        unreached: BTreeMap::new(),
    })
}

pub fn spec() -> ExportSpec {
    ExportSpec {
        service_type: ServiceType::ClusterSetIp,
        ports: vec![port()],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: vec![],
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    }
}

pub fn pod(pod: &str) -> PodKey {
    PodKey { namespace: name("shop"), name: pod.to_owned() }
}

pub fn shard(pods: &[&str]) -> Shard {
    let backend = |p: &&str| {
        let endpoint = Endpoint {
            id: endpoint_id(p),
            address: "10.1.0.1".parse().unwrap(),
            ports: BTreeMap::from([(name("http"), 8080)]),
            ready: true,
            draining: false,
            locality: Locality::default(),
            spiffe_id: None,
            inbound_port: Some(15008),
            hostname: None,
            network: None,
            stray: false,
        };
        (endpoint.id.clone(), Backend { endpoint, pod: Some(pod(p)), node: None, access: Vec::new() })
    };
    Shard {
        export: Export { spec: Ok(spec()), importers: None, created: Millis(0) },
        backends: pods.iter().map(backend).collect(),
        notes: vec![],
        generation: Some(3),
        without_sessions: false,
    }
}

pub fn catalog(shards: &[(&str, Shard)]) -> Arc<Catalog> {
    let shards = shards.iter().map(|(service, shard)| (name(service), Arc::new(shard.clone())));
    let interest = Arc::new(BTreeSet::from([name("shop")]));
    Arc::new(Catalog { shards: shards.collect(), interest, ..Catalog::default() })
}

pub fn peer(cluster: &str) -> ViewItem {
    ViewItem::Peer(Arc::new(Peer {
        id: ClusterId(2),
        name: name(cluster),
        trust_domain: name(&format!("{cluster}.fed")),
        bundle: Some(Arc::new(bundle(&format!("{cluster}.fed")))),
        network: name(cluster),
        gateways: Arc::default(),
        probes: Arc::default(),
        exports_to_us: true,
        imports_from_us: false,
        standing: Standing::Live,
    }))
}

pub fn held(index: u64, items: Vec<ViewItem>) -> Held {
    let key = |item: &ViewItem| match item {
        ViewItem::Import(i) => ViewKey::Import(i.service.clone()),
        ViewItem::Export(e) => ViewKey::Export(e.service.clone()),
        ViewItem::Peer(p) => ViewKey::Peer(p.name.clone()),
    };
    let items = items.into_iter().map(|i| (key(&i), i)).collect();
    let revision = Revision { generation: 1, index };
    Held { origin: Origin::Store, revision, changed: revision, scope: vec![], items, checkpoint: None }
}

pub fn exported(service: &str, importers: &[&str]) -> ViewItem {
    let importers = importers.iter().map(|i| name(i)).collect();
    ViewItem::Export(Arc::new(ExportStatus {
        service: name(service),
        ready: Ok(()),
        conflicts: vec![],
        importers,
        strict: true,
    }))
}

pub struct World {
    pub held: Held,
    pub catalog: Arc<Catalog>,
    pub verdicts: Verdicts,
    _directory: tempfile::TempDir,
    addresses: Addresses,
}

impl World {
    pub fn new(held: Held, catalog: Arc<Catalog>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("addresses");
        let addresses = Addresses::open(&path, "127.9.0.0/24".parse().unwrap()).unwrap();
        World { held, catalog, verdicts: Verdicts::new(), _directory: directory, addresses }
    }

    /// Builds the next configuration; returns the previous one if nothing changed.
    pub fn make(&mut self, before: &Common) -> Common {
        let own = own();
        let World { held, catalog, verdicts, addresses, .. } = self;
        let verdicts = Arc::new(verdicts.clone());
        let inputs = Inputs { own: &own, held, catalog, verdicts: &verdicts };
        let mut changed = Changed::since(before, &inputs);
        changed.readdressed(addresses.follow(changed.addressed(held)));
        let of = |service: &ServiceKey| Given::so_far(addresses.of(service).into_iter().collect());
        let next = before.next(&inputs, &changed, of).unwrap_or_else(|| before.clone());
        let all = Changed::since(&Common::default(), &inputs);
        let anew = Common::default().next(&inputs, &all, of).unwrap_or_default();
        assert_eq!(next.outbound, anew.outbound, "what follows is what is made anew");
        assert_eq!((&next.inbound, &next.peers), (&anew.inbound, &anew.peers));
        next
    }
}
