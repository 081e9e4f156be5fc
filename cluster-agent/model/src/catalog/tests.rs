use super::testing::*;
use super::*;
use crate::index::{IndexChange, IndexedObject, NamespacePart, NodeInfo, PodInfo, PodRef, SliceEndpoint};
use sealane_core::model::service::{Port, ServiceKind};
use sealane_core::name::{PodKey, PortName, ServiceAccount};
use sealane_core::time::Millis;

struct CatalogTestCluster {
    index: ClusterIndex,
    catalog: LocalCatalog,
}

impl CatalogTestCluster {
    fn new() -> Self {
        CatalogTestCluster { index: ClusterIndex::default(), catalog: LocalCatalog::default() }
    }

    fn put(&mut self, part: IndexedObject) -> bool {
        let touched = self.index.apply(IndexChange::Put(part));
        self.catalog.update(&self.index, &own(), &touched)
    }
}

#[test]
fn an_export_is_its_service_with_endpoints_of_slices_pods_and_nodes() {
    let mut cluster = CatalogTestCluster::new();
    assert!(!cluster.put(facts(ServiceKind::ClusterIp)), "a service alone exports nothing");
    assert!(cluster.put(export()));
    assert!(cluster.put(slice(vec![endpoint("10.1.0.1", Some("web-0")), endpoint("10.1.0.2", None)])));
    assert!(cluster.put(pod(Some("6b1f"))));
    let node = NodeInfo { region: topology("r1"), zone: topology("z1"), ..NodeInfo::default() };
    assert!(cluster.put(IndexedObject::Node("n1".to_owned(), node.clone())));
    assert!(!cluster.put(IndexedObject::Node("n1".to_owned(), node)));
    let zone = Locality { region: topology("r1"), zone: topology("z1") };
    assert_eq!(*cluster.catalog.zones, BTreeSet::from([zone]));

    let shard = &cluster.catalog.shards[&key()];
    let spec = shard.export.spec.as_ref().unwrap();
    assert_eq!(spec.labels, BTreeMap::from([("team".to_owned(), "a".to_owned())]));
    assert_eq!(spec.ip_families, [IpFamily::V4]);
    assert_eq!(shard.notes, ["spec.exportedLabels: sealane.dev/x is reserved, so it is left out"]);
    let http = BTreeMap::from([(PortName::parse("http").unwrap(), 8080)]);
    let with_pod = Endpoint {
        id: endpoint_id("6b1f"),
        address: "10.1.0.1".parse().unwrap(),
        ports: http.clone().into(),
        ready: true,
        draining: false,
        locality: Locality { region: topology("r1"), zone: topology("z1") },
        spiffe_id: Some("spiffe://east.fed/ns/shop/sa/cart".parse().unwrap()),
        inbound_port: Some(15008),
        hostname: None,
        network: None,
        stray: false,
    };
    let without = Endpoint {
        id: endpoint_id("shop/web-1/10.1.0.2"),
        address: "10.1.0.2".parse().unwrap(),
        ports: http.into(),
        ready: true,
        draining: false,
        locality: Locality { region: topology("r0"), zone: topology("z-slice") },
        spiffe_id: None,
        inbound_port: None,
        hostname: None,
        network: None,
        stray: true,
    };
    let mut expected = vec![with_pod, without];
    expected.sort_by(|a, b| a.id.cmp(&b.id));
    assert_eq!(shard.endpoints().cloned().collect::<Vec<_>>(), expected);
}

/// An invalid `appProtocol` must be dropped from an export: with it, importing clusters could not create the Service at all.
#[test]
fn invalid_app_protocol_is_dropped_and_reported() {
    let IndexedObject::Service(key, mut web) = facts(ServiceKind::ClusterIp) else { unreachable!() };
    for (port, protocol) in web.facts.ports.iter_mut().zip(["kubernetes.io/h2c", "my protocol"]) {
        port.app_protocol = Some(protocol.to_owned());
    }
    let mut cluster = CatalogTestCluster::new();
    cluster.put(IndexedObject::Service(key.clone(), web));
    cluster.put(IndexedObject::Export(key.clone(), ServiceExport::default()));
    let shard = &cluster.catalog.shards[&key];
    let ports = &shard.export.spec.as_ref().unwrap().ports;
    let protocols: Vec<_> = ports.iter().map(|port| port.app_protocol.as_deref()).collect();
    assert_eq!(protocols, [Some("kubernetes.io/h2c"), None]);
    let note = "spec.ports: the appProtocol \"my protocol\" of port 81 is not valid, so it is left out";
    assert_eq!(shard.notes, [note]);
}

#[test]
fn invalid_export_fields_are_noted() {
    let mut cluster = CatalogTestCluster::new();
    cluster.put(facts(ServiceKind::ClusterIp));
    let (importers, notes) = (Some(BTreeSet::new()), vec!["it admits nobody".to_owned()]);
    let export =
        ServiceExport { importers: importers.clone(), notes: notes.clone(), ..ServiceExport::default() };
    cluster.put(IndexedObject::Export(key(), export));
    let shard = &cluster.catalog.shards[&key()];
    assert_eq!((&shard.export.importers, &shard.notes), (&importers, &notes));
}

#[test]
fn errors_in_service_objects_are_reported_with_the_export() {
    let mut cluster = CatalogTestCluster::new();
    cluster.put(facts(ServiceKind::ClusterIp));
    let marks = [("helm.sh/chart", "web-1"), ("sealane.dev/x", "b")];
    let labels = marks.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    cluster.put(IndexedObject::Export(key(), ServiceExport { labels, ..ServiceExport::default() }));
    let tell = |cluster: &mut CatalogTestCluster, errors: &[(ServiceKey, String)]| {
        let touched = cluster.index.set_service_errors(errors.iter().cloned().collect());
        cluster.catalog.update(&cluster.index, &own(), &touched)
    };
    let bad = [(key(), "an address is none".to_owned())];
    assert!(tell(&mut cluster, &bad) && !tell(&mut cluster, &bad));
    let reserved = "spec.exportedLabels: sealane.dev/x is reserved, so it is left out";
    let owned = "spec.exportedLabels: helm.sh/chart is an ownership marker of a tool in this cluster, so it is left out";
    assert_eq!(cluster.catalog.shards[&key()].notes, ["an address is none", reserved, owned]);
    assert_eq!(cluster.catalog.errors[&key()], format!("an address is none; {reserved}"));
    assert!(tell(&mut cluster, &[]));
    assert_eq!(cluster.catalog.errors[&key()], reserved);
}

#[test]
fn an_invalid_export_says_why_and_has_no_endpoints() {
    let mut cluster = CatalogTestCluster::new();
    cluster.put(export());
    cluster.put(slice(vec![endpoint("10.1.0.1", None)]));
    assert_eq!(validity(&cluster.catalog.shards[&key()]), Err(InvalidExportReason::NoService));
    cluster.put(facts(ServiceKind::ExternalName));
    let shard = cluster.catalog.shards[&key()].clone();
    assert_eq!((validity(&shard), shard.backends.len()), (Err(InvalidExportReason::InvalidServiceType), 0));
    cluster.put(facts(ServiceKind::Headless));
    assert_eq!(cluster.catalog.shards[&key()].backends.len(), 1);
    let touched = cluster.index.apply(IndexChange::Remove(crate::index::IndexedObjectKey::Export(key())));
    assert!(cluster.catalog.update(&cluster.index, &own(), &touched));
    assert!(cluster.catalog.shards.is_empty());
}

#[test]
fn an_endpoint_keeps_its_id_for_the_life_of_its_pod() {
    let id = |uid: Option<&str>, address: &str| {
        let mut cluster = CatalogTestCluster::new();
        cluster.put(facts(ServiceKind::ClusterIp));
        cluster.put(export());
        cluster.put(pod(uid));
        cluster.put(slice(vec![endpoint(address, Some("web-0"))]));
        cluster.catalog.shards[&key()].backends.keys().next().unwrap().clone()
    };
    assert_eq!(id(Some("u1"), "10.1.0.1"), id(Some("u1"), "10.1.0.9"), "the same pod, another address");
    assert_ne!(id(Some("u1"), "10.1.0.1"), id(Some("u2"), "10.1.0.1"), "another pod at the address");
    assert_eq!(id(None, "10.1.0.1"), id(None, "10.1.0.9"), "by its name where it has no UID");
}

/// Builds a pod with its own ServiceAccount at the endpoint's address.
fn named_pod(name: &str, change: impl Fn(&mut PodInfo)) -> IndexedObject {
    let IndexedObject::Pod(mut at, mut facts) = pod(Some(name)) else { unreachable!() };
    at.name = name.into();
    facts.account = Some(ServiceAccount::parse(name).unwrap());
    change(&mut facts);
    IndexedObject::Pod(at, facts)
}

#[test]
fn endpoint_identity_comes_from_named_pod_or_pod_at_its_address() {
    let identity = |named: Option<&str>, pods: Vec<IndexedObject>, ended: &[&str]| {
        let mut cluster = CatalogTestCluster::new();
        for part in [facts(ServiceKind::ClusterIp), export(), slice(vec![endpoint("10.1.0.1", named)])] {
            cluster.put(part);
        }
        for pod in pods {
            cluster.put(pod);
        }
        for name in ended {
            let pod = PodKey { namespace: key().namespace, name: (*name).into() };
            let touched = cluster.index.apply(IndexChange::Remove(crate::index::IndexedObjectKey::Pod(pod)));
            cluster.catalog.update(&cluster.index, &own(), &touched);
        }
        let shard = &cluster.catalog.shards[&key()];
        let found = shard.endpoints().next().unwrap().spiffe_id.as_ref();
        found.map(|id| id.to_string().rsplit('/').next().unwrap().to_owned())
    };
    let lives = |name| named_pod(name, |_| {});
    let finishes = |name| named_pod(name, |pod| pod.ready = false);
    let on_host = |name| named_pod(name, |pod| pod.host_network = true);
    let is = |name: &str| Some(name.to_owned());
    assert_eq!(identity(None, vec![lives("a")], &[]), is("a"));
    assert_eq!(identity(None, vec![lives("a"), finishes("b")], &[]), is("a"), "whichever came last");
    assert_eq!(identity(None, vec![finishes("b"), lives("a")], &[]), is("a"));
    assert_eq!(identity(None, vec![lives("a"), finishes("b")], &["b"]), is("a"));
    assert_eq!(identity(None, vec![lives("a")], &["a"]), None);
    assert_eq!(identity(None, vec![on_host("a")], &[]), None, "it is the address of a node");
    assert_eq!(identity(Some("a"), vec![on_host("a"), lives("b")], &[]), is("a"));
    assert_eq!(identity(Some("a"), vec![lives("a"), lives("b")], &["a"]), None);
}

#[test]
fn an_endpoint_is_stray_unless_a_pod_states_its_address_or_the_operator_allowed_it() {
    let is_stray = |endpoint: SliceEndpoint, pod: Option<IndexedObject>, allowed: &[&str]| {
        let allowed = allowed.iter().map(|range| range.parse().unwrap()).collect();
        let own = LocalCluster { allowed, ..own() };
        let (mut index, mut catalog) = (ClusterIndex::default(), LocalCatalog::default());
        let parts = [facts(ServiceKind::ClusterIp), export(), slice(vec![endpoint])];
        for part in parts.into_iter().chain(pod) {
            let touched = index.apply(IndexChange::Put(part));
            catalog.update(&index, &own, &touched);
        }
        catalog.shards[&key()].endpoints().all(|endpoint| endpoint.stray)
    };
    let at = |address: &'static str, on_host| {
        let change =
            move |pod: &mut PodInfo| (pod.ips, pod.host_network) = (vec![address.parse().unwrap()], on_host);
        Some(named_pod("a", change))
    };
    assert!(!is_stray(endpoint("10.1.0.1", None), at("10.1.0.1", false), &[]));
    assert!(!is_stray(endpoint("10.1.0.1", Some("a")), at("10.1.0.1", true), &[]));
    assert!(is_stray(endpoint("10.1.0.9", Some("a")), at("10.1.0.1", false), &[]), "the pod is elsewhere");
    assert!(is_stray(endpoint("10.1.0.1", None), at("10.1.0.1", true), &[]), "it is the address of a node");
    assert!(is_stray(endpoint("10.1.0.9", None), None, &["10.2.0.0/16"]));
    assert!(!is_stray(endpoint("10.1.0.9", None), None, &["10.2.0.0/16", "10.1.0.9/32"]));
    // An endpoint with a loopback address is allowed only if a Pod has that address.
    assert!(is_stray(endpoint("127.0.0.1", None), None, &["0.0.0.0/0"]));
    assert!(!is_stray(endpoint("127.0.0.1", None), at("127.0.0.1", false), &[]));
    let Some(IndexedObject::Pod(_, host)) = at("10.1.0.1", true) else { unreachable!() };
    let theirs = PodKey { namespace: Namespace::parse("kube-system").unwrap(), name: "a".into() };
    let naming = PodRef { key: theirs.clone(), uid: None };
    let naming = SliceEndpoint { pod: Some(naming), ..endpoint("10.1.0.1", None) };
    assert!(
        is_stray(naming, Some(IndexedObject::Pod(theirs, host)), &[]),
        "the node's other programs are there too"
    );
}

#[test]
fn kubernetes_cluster_exports_no_host_local_address() {
    let exported = |on_kubernetes: bool| {
        let own = LocalCluster { on_kubernetes, ..own() };
        let (mut index, mut catalog) = (ClusterIndex::default(), LocalCatalog::default());
        let both = slice(vec![endpoint("127.0.0.1", None), endpoint("10.1.0.1", None)]);
        for part in [facts(ServiceKind::ClusterIp), export(), both] {
            let touched = index.apply(IndexChange::Put(part));
            catalog.update(&index, &own, &touched);
        }
        (catalog.shards[&key()].backends.len(), catalog.errors[&key()].contains("127.0.0.1 is left out"))
    };
    assert_eq!((exported(false), exported(true)), ((2, false), (1, true)));
}

/// The identities of the endpoints of a service with these pods, without their trust domain.
fn identities(named: Vec<SliceEndpoint>, pods: Vec<IndexedObject>) -> Vec<Option<String>> {
    let mut cluster = CatalogTestCluster::new();
    for part in [facts(ServiceKind::ClusterIp), export(), slice(named)].into_iter().chain(pods) {
        cluster.put(part);
    }
    let endpoints = cluster.catalog.shards[&key()].endpoints();
    endpoints.map(|endpoint| endpoint.spiffe_id.as_ref().map(|id| id.path().to_owned())).collect()
}

#[test]
fn pod_in_another_namespace_keeps_its_own_identity() {
    let elsewhere = |name: &str| {
        let IndexedObject::Pod(_, pod) = named_pod(name, |_| {}) else { unreachable!() };
        IndexedObject::Pod(
            PodKey { namespace: Namespace::parse("store").unwrap(), name: "web-0".into() },
            pod,
        )
    };
    let here = || named_pod("web-0", |pod| pod.ips = vec![]);
    let at = PodKey { namespace: Namespace::parse("store").unwrap(), name: "web-0".into() };
    let naming = SliceEndpoint { pod: Some(PodRef { key: at, uid: None }), ..endpoint("10.1.0.1", None) };
    let theirs = [Some("ns/store/sa/theirs".to_owned())];
    assert_eq!(identities(vec![naming.clone()], vec![here(), elsewhere("theirs")]), theirs);
    assert_eq!(identities(vec![naming], vec![here()]), [None]);
    assert_eq!(identities(vec![endpoint("10.1.0.1", None)], vec![here(), elsewhere("theirs")]), theirs);
}

#[test]
fn reused_address_belongs_to_the_newest_pod() {
    let since = |name, started| named_pod(name, |pod| pod.started = Millis(started));
    let unnamed = || vec![endpoint("10.1.0.1", None)];
    for pods in [vec![since("a", 2), since("b", 1)], vec![since("b", 1), since("a", 2)]] {
        assert_eq!(identities(unnamed(), pods), [Some("ns/shop/sa/a".to_owned())]);
    }
    // An endpoint's pod reference does not match a later pod with the same name but another UID.
    let named = |uid: &str| {
        let pod = PodRef { key: pod_key("a"), uid: Some(uid.to_owned()) };
        vec![SliceEndpoint { pod: Some(pod), ..endpoint("10.1.0.1", None) }]
    };
    assert_eq!(identities(named("a"), vec![since("a", 1)]), [Some("ns/shop/sa/a".to_owned())]);
    assert_eq!(identities(named("former"), vec![since("a", 1)]), [None]);
}

#[test]
fn pod_errors_are_reported_with_its_services() {
    let mut cluster = CatalogTestCluster::new();
    let both = vec![endpoint("10.1.0.1", Some("a")), endpoint("10.1.0.2", Some("a"))];
    let bad = named_pod("a", |pod| pod.notes = vec!["its port is none".to_owned()]);
    for part in [facts(ServiceKind::ClusterIp), export(), slice(both), bad] {
        cluster.put(part);
    }
    assert!(cluster.catalog.errors[&key()].ends_with("; Pod a: its port is none"));
    assert_eq!(cluster.catalog.errors[&key()].matches("Pod a").count(), 1);
}

#[test]
fn port_name_mismatch_reports_both_names() {
    let told = |name: &str, kind| {
        let IndexedObject::Slice(at, mut slice) = slice(vec![endpoint("10.1.0.1", None)]) else {
            unreachable!()
        };
        slice.ports.truncate(1);
        slice.ports[0].name = PortName::parse(name).unwrap();
        let mut cluster = CatalogTestCluster::new();
        for part in [facts(kind), export(), IndexedObject::Slice(at, slice)] {
            cluster.put(part);
        }
        let notes = cluster.catalog.shards[&key()].notes.clone();
        notes.into_iter().find(|note| note.starts_with("EndpointSlice "))
    };
    let expected = "EndpointSlice web-1: its port is TCP \"htttp\", and the Service has TCP \"http\", TCP \"admin\": both must \
                    have the same name and protocol";
    assert_eq!(told("htttp", ServiceKind::ClusterIp).as_deref(), Some(expected));
    assert_eq!(told("http", ServiceKind::ClusterIp), None);
    assert_eq!(told("htttp", ServiceKind::Headless), None);
}

#[test]
fn export_is_truncated_to_server_limits() {
    let mut cluster = CatalogTestCluster::new();
    let IndexedObject::Service(_, mut many) = facts(ServiceKind::ClusterIp) else { unreachable!() };
    let port = |number| Port {
        name: format!("p{number}").parse().unwrap(),
        port: number,
        ..many.facts.ports[0].clone()
    };
    many.facts.ports = (1..=102).map(port).collect();
    let address = |n: u32| std::net::Ipv4Addr::from_bits((10 << 24) + n).to_string();
    let unready = |n| SliceEndpoint { ready: n > 5, ..endpoint(&address(n), None) };
    for part in [IndexedObject::Service(key(), many), export(), slice((1..=1003).map(unready).collect())] {
        cluster.put(part);
    }
    let shard = &cluster.catalog.shards[&key()];
    let unready = shard.endpoints().filter(|endpoint| !endpoint.ready).count();
    assert_eq!(
        (shard.export.spec.as_ref().unwrap().ports.len(), shard.backends.len(), unready),
        (100, 1_000, 2)
    );
    let expected = ["only 100 of its 102 ports are exported: no service may have more"]
        .into_iter()
        .chain(["only 1000 of its 1003 endpoints are exported: no service may have more"]);
    assert!(
        expected.into_iter().all(|said| shard.notes.iter().any(|note| note == said)),
        "{:?}",
        shard.notes
    );
}

#[test]
fn the_interest_is_the_namespaces_that_exist() {
    let mut cluster = CatalogTestCluster::new();
    let namespace =
        |n: &str| IndexedObject::Namespace(Namespace::parse(n).unwrap(), NamespacePart::default());
    assert!(cluster.put(namespace("shop")));
    assert!(!cluster.put(namespace("shop")));
    assert_eq!(*cluster.catalog.interest, BTreeSet::from([Namespace::parse("shop").unwrap()]));
}

/// The endpoint of pod `web-0`, which is on node `n1`.
fn web_endpoint(cluster: &CatalogTestCluster) -> Endpoint {
    cluster.catalog.shards[&key()].backends[&endpoint_id("6b1f")].endpoint.clone()
}

#[test]
fn a_pods_network_is_its_annotations_else_its_nodes_else_its_clusters() {
    let mut cluster = CatalogTestCluster::new();
    for part in [facts(ServiceKind::ClusterIp), export(), slice(vec![endpoint("10.1.0.1", Some("web-0"))])] {
        cluster.put(part);
    }
    cluster.put(pod(Some("6b1f")));
    assert_eq!(web_endpoint(&cluster).network, None);
    let lan: Option<NetworkName> = Some("lan".parse().unwrap());
    cluster
        .put(IndexedObject::Node("n1".to_owned(), NodeInfo { network: lan.clone(), ..NodeInfo::default() }));
    assert_eq!(web_endpoint(&cluster).network, lan);
    let IndexedObject::Pod(at, mut facts) = pod(Some("6b1f")) else { unreachable!() };
    let vpn: Option<NetworkName> = Some("vpn".parse().unwrap());
    facts.network.clone_from(&vpn);
    cluster.put(IndexedObject::Pod(at, facts));
    assert_eq!(web_endpoint(&cluster).network, vpn);
}

#[test]
fn zone_and_region_come_from_the_same_source() {
    // Columns: the node's region and zone, the slice's zone, the cluster's default, the result.
    let table = [
        (("r1", "z1"), "zs", ("r0", "z0"), ("r1", "z1")),
        (("r1", ""), "zs", ("r0", "z0"), ("r1", "")),
        (("", "z1"), "zs", ("r0", "z0"), ("", "z1")),
        (("", "z0"), "zs", ("r0", "z0"), ("r0", "z0")),
        (("", ""), "zs", ("r0", "z0"), ("", "zs")),
        (("", ""), "zs", ("r0", ""), ("r0", "zs")),
        (("", ""), "", ("r0", "z0"), ("r0", "z0")),
    ];
    let name = |text: &str| (!text.is_empty()).then(|| text.parse().unwrap());
    let locality = |(region, zone): (&str, &str)| Locality { region: name(region), zone: name(zone) };
    for (node, zone, own_place, expected) in table {
        let mut index = ClusterIndex::default();
        let slice_endpoint = SliceEndpoint { zone: name(zone), ..endpoint("10.1.0.1", Some("web-0")) };
        let node = NodeInfo { region: name(node.0), zone: name(node.1), ..NodeInfo::default() };
        let own = LocalCluster { locality: locality(own_place), ..own() };
        let parts = [
            facts(ServiceKind::ClusterIp),
            export(),
            slice(vec![slice_endpoint]),
            pod(Some("6b1f")),
            IndexedObject::Node("n1".to_owned(), node.clone()),
        ];
        let mut catalog = LocalCatalog::default();
        for part in parts {
            let touched = index.apply(IndexChange::Put(part));
            catalog.update(&index, &own, &touched);
        }
        let found = web_endpoint(&CatalogTestCluster { index, catalog }).locality;
        assert_eq!(found, locality(expected), "{node:?} {zone} {own_place:?}");
    }
}

#[test]
fn an_endpoint_has_the_policies_of_its_pod_as_they_are() {
    let mut cluster = CatalogTestCluster::new();
    for part in [facts(ServiceKind::ClusterIp), export(), pod(None)] {
        cluster.put(part);
    }
    assert!(cluster.put(slice(vec![endpoint("10.1.0.1", Some("web-0"))])));
    let policy = |spec: serde_json::Value| {
        let object = serde_json::json!({ "metadata": { "name": "all", "namespace": "shop" }, "spec": spec });
        let (key, policy) =
            IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
        IndexedObject::Policy(key, policy)
    };
    let clusters = |cluster: &CatalogTestCluster| -> Vec<Vec<String>> {
        let backends = cluster.catalog.shards[&key()].backends.values();
        backends.flat_map(|b| b.access.policies()).map(|access| access.rules[0].clusters.clone()).collect()
    };
    for name in ["west", "north"] {
        assert!(cluster.put(policy(serde_json::json!({ "rules": [{ "clusters": [name] }] }))));
        assert_eq!(clusters(&cluster), [[name]]);
    }
    assert!(cluster.put(policy(serde_json::json!({}))), "a policy without rules denies no caller");
    assert_eq!(clusters(&cluster), Vec::<Vec<String>>::new());

    cluster.put(policy(serde_json::json!({ "podSelector": { "matchLabels": { "app": "db" } }, "rules": [{ "clusters": ["west"] }] })));
    let touched = cluster.index.apply(IndexChange::Put(slice(vec![endpoint("10.1.0.1", Some("unknown"))])));
    cluster.catalog.update(&cluster.index, &LocalCluster { on_kubernetes: true, ..own() }, &touched);
    let policies = cluster.catalog.shards[&key()].backends.values().flat_map(|b| b.access.policies());
    assert_eq!(
        policies.map(|policy| policy.rules.len()).collect::<Vec<_>>(),
        [0],
        "the policy may select the unknown pod"
    );
}
