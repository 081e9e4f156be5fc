//! Test fixtures, shared with the crates that build on the model.
#![allow(missing_docs, clippy::unwrap_used)]

use super::*;
use crate::catalog::{ExportBackend, ExportShard, endpoint_id};
use crate::index::NamespaceSelector;
use crate::ip_allocator::AddressAllocator;
use crate::view::ViewOrigin;
use sealane_core::identity::ClusterId;
use sealane_core::model::endpoint::{Endpoint, GatewayHost, Locality};
use sealane_core::model::service::{
    Export, ExportSpec, InternalTrafficPolicy, Port, Protocol, SessionAffinity, Tier,
};
use sealane_core::name::PodKey;
use sealane_core::time::Millis;
use sealane_core::view::{Candidate, CandidateRoute, ExportStatus, Peer, Standing};
use std::collections::BTreeMap;

pub fn name<T: std::str::FromStr<Err = sealane_core::name::NameError>>(text: &str) -> T {
    text.parse().unwrap()
}

pub fn bundle(domain: &str) -> Bundle {
    Bundle { trust_domain: name(domain), sequence: 1, refresh_hint_s: 300, roots: vec![vec![1]] }
}

pub fn own() -> LocalCluster {
    LocalCluster {
        cluster: name("east"),
        trust_domain: name("east.fed"),
        network: name("east"),
        locality: Locality::default(),
        gateways: vec![],
        allowed: vec![],
        allowed_external: Vec::new(),
        on_kubernetes: false,
        traffic: TrafficPolicy::Local,
        selector: NamespaceSelector::default(),
        bundle: bundle("east.fed"),
    }
}

pub fn port() -> Port {
    Port { name: name("http"), protocol: Protocol::Tcp, port: 80, app_protocol: None }
}

pub fn direct(cluster: &str, tier: Tier) -> Candidate {
    let path = CandidateRoute::Direct {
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
    let path = CandidateRoute::Gateway {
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
        headless: None,
        routing: None,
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
        routing: Vec::new(),
        protection: Default::default(),
    }
}

pub fn pod(pod: &str) -> PodKey {
    PodKey { namespace: name("shop"), name: pod.into() }
}

pub fn shard(pods: &[&str]) -> ExportShard {
    let backend = |p: &&str| {
        let endpoint = Endpoint {
            id: endpoint_id(p),
            address: "10.1.0.1".parse().unwrap(),
            ports: BTreeMap::from([(name("http"), 8080)]).into(),
            ready: true,
            draining: false,
            locality: Locality::default(),
            spiffe_id: None,
            inbound_port: Some(15008),
            hostname: None,
            network: None,
            stray: false,
        };
        (
            endpoint.id.clone(),
            ExportBackend {
                endpoint,
                pod: Some(pod(p)),
                node: None,
                access: AccessTable::default(),
                policy_subject: None,
            },
        )
    };
    ExportShard {
        export: Export { spec: Ok(spec()), importers: None, created: Millis(0) },
        backends: pods.iter().map(backend).collect(),
        notes: vec![],
        generation: Some(3),
        without_sessions: false,
        foreign_callers: Vec::new(),
        is_access_difference_intended: false,
        exit: None,
    }
}

pub fn catalog(shards: &[(&str, ExportShard)]) -> Arc<LocalCatalog> {
    let shards = shards.iter().map(|(service, shard)| (name(service), Arc::new(shard.clone())));
    let interest = Arc::new(BTreeSet::from([name("shop")]));
    Arc::new(LocalCatalog { shards: shards.collect(), interest, ..LocalCatalog::default() })
}

pub fn peer(cluster: &str) -> ViewItem {
    ViewItem::Peer(Arc::new(Peer {
        identities: sealane_core::state::NamespaceGrant::all(),
        drain: None,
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

pub fn held(index: u64, items: Vec<ViewItem>) -> CachedView {
    let key = |item: &ViewItem| match item {
        ViewItem::Import(i) => ViewKey::Import(i.service.clone()),
        ViewItem::Export(e) => ViewKey::Export(e.service.clone()),
        ViewItem::Peer(p) => ViewKey::Peer(p.name.clone()),
    };
    let items = items.into_iter().map(|i| (key(&i), i)).collect();
    let revision = Revision { generation: 1, index };
    CachedView {
        origin: ViewOrigin::Store,
        revision,
        changed: revision,
        scope: vec![],
        items,
        checkpoint: None,
    }
}

pub fn exported(service: &str, importers: &[&str]) -> ViewItem {
    let importers = importers.iter().map(|i| name(i)).collect();
    ViewItem::Export(Arc::new(ExportStatus {
        service: name(service),
        ready: Ok(()),
        conflicts: vec![],
        importers,
        strict: true,
        routing_owner: None,
        is_routing_in_force: false,
        required_policy: None,
    }))
}

pub struct ConfigTestState {
    pub held: CachedView,
    pub catalog: Arc<LocalCatalog>,
    pub verdicts: LaneVerdicts,
    _directory: tempfile::TempDir,
    addresses: AddressAllocator,
}

impl ConfigTestState {
    pub fn new(held: CachedView, catalog: Arc<LocalCatalog>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("addresses");
        let addresses = AddressAllocator::open(&path, "127.9.0.0/24".parse().unwrap()).unwrap();
        ConfigTestState { held, catalog, verdicts: LaneVerdicts::new(), _directory: directory, addresses }
    }

    /// Builds the next configuration; returns the previous one if nothing changed.
    pub fn build(&mut self, before: &SharedProxyConfig) -> SharedProxyConfig {
        let own = own();
        let ConfigTestState { held: cached_view, catalog, verdicts, addresses, .. } = self;
        let verdicts = Arc::new(verdicts.clone());
        let inputs = ProxyConfigInputs {
            own: &own,
            cached_view,
            catalog,
            verdicts: &verdicts,
            foreign: &Arc::default(),
        };
        let mut changed = ProxyConfigChanges::since(before, &inputs);
        changed.mark_address_changed(addresses.update(changed.addressed(&inputs)));
        let of = |service: &ServiceKey| {
            AssignedAddresses::provisional(addresses.address_of(service).into_iter().collect())
        };
        let next = before.next(&inputs, &changed, of).unwrap_or_else(|| before.clone());
        let all = ProxyConfigChanges::since(&SharedProxyConfig::default(), &inputs);
        let anew = SharedProxyConfig::default().next(&inputs, &all, of).unwrap_or_default();
        assert_eq!(next.outbound, anew.outbound, "what follows is what is made anew");
        assert_eq!((&next.inbound, &next.peers), (&anew.inbound, &anew.peers));
        next
    }
}
