mod kube_proxy;
mod outside_endpoints;

use super::*;
use crate::catalog::{LocalCatalog, LocalCluster};
use crate::index::policy::AccessPolicyObject;
use crate::index::{
    AffectedKeys, ClusterIndex, EndpointsPart, FieldErrors, INBOUND_PORT, IndexChange, IndexedObject,
    IndexedPolicy, MAX_LOOKUP_RANGES, MeshChanges, NamespacePart, NodeInfo, OPEN_PORTS, PodInfo,
    SERVICE_LABEL, SliceInfo, service,
};
use crate::proxy_config::testing::{own, pod as pod_key};
use proptest::prelude::*;
use sealane_core::labels::{INJECT_LABEL, INJECTED_MESH, MESH_LABEL, OPAQUE_PORTS};
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::local_destination::Kind;
use sealane_proto::convert::field;
use sealane_proto::hello::{FEATURE_HAS_MESH_CONFIG, FEATURE_REQUIRES_MESH};
use serde_json::{Value, from_value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

const CLUSTER_IP: &str = "10.96.0.1";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn kubernetes() -> LocalCluster {
    LocalCluster { on_kubernetes: true, ..own() }
}

fn pod(name: &str, address: &str, edit: impl FnOnce(&mut Value)) -> IndexedObject {
    let annotations = json!({INBOUND_PORT: "15008", INJECTED_MESH: "sidecar"});
    let mut object = json!({"metadata": {"name": name, "namespace": "shop", "annotations": annotations},
        "spec": {"nodeName": "n0"}, "status": {"podIP": address}});
    edit(&mut object);
    let (key, pod) = PodInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
    IndexedObject::Pod(key, pod)
}

fn service_with_errors(edit: impl FnOnce(&mut Value)) -> (IndexedObject, FieldErrors) {
    let ports = json!([{"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]);
    let mut object = json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": {"clusterIP": CLUSTER_IP, "ports": ports}});
    object["spec"]["selector"] = json!({"app": "web"});
    edit(&mut object);
    let mut errors = FieldErrors::new();
    let (key, service) = service::reduce(from_value(object).unwrap(), &mut errors).unwrap();
    (IndexedObject::Service(key, service), errors)
}

fn service(edit: impl FnOnce(&mut Value)) -> IndexedObject {
    service_with_errors(edit).0
}

fn slice(name: &str, service: &str, endpoints: Value) -> IndexedObject {
    let object = json!({"metadata": {"name": name, "namespace": "shop", "labels": {SERVICE_LABEL: service}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints});
    let (key, slice) =
        SliceInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
    IndexedObject::Slice(key, slice)
}

fn node(name: &str, zone: &str) -> IndexedObject {
    IndexedObject::Node(name.to_owned(), NodeInfo { zone: zone.parse().ok(), ..NodeInfo::default() })
}

fn namespace(label: &str) -> IndexedObject {
    let labels = [(MESH_LABEL.to_owned(), label.to_owned())].into();
    IndexedObject::Namespace("shop".parse().unwrap(), NamespacePart { labels, ..NamespacePart::default() })
}

fn policy(namespace: &str, caller: &str) -> IndexedObject {
    let object = AccessPolicyObject {
        metadata: from_value(json!({"name": "p", "namespace": namespace})).unwrap(),
        spec: Some(json!({"rules": [{"namespaces": [caller]}]})),
        header_flaws: Default::default(),
    };
    let (key, policy) = IndexedPolicy::reduce(object, &mut FieldErrors::new()).unwrap();
    IndexedObject::Policy(key, policy)
}

fn put(index: &mut ClusterIndex, object: IndexedObject) -> AffectedKeys {
    index.apply(IndexChange::Put(object))
}

/// An index with the meshed pod `shop/caller` on the node `n0`, and `objects`.
fn cluster(objects: impl IntoIterator<Item = IndexedObject>) -> ClusterIndex {
    let mut index = ClusterIndex::default();
    for object in [pod("caller", "10.1.0.100", |_| ())].into_iter().chain(objects) {
        put(&mut index, object);
    }
    index
}

fn lookup(index: &ClusterIndex, address: &str) -> Option<Kind> {
    let caller = Caller::of(index, &kubernetes(), &pod_key("caller")).unwrap();
    local_destination(index, &kubernetes(), &caller, ip(address)).kind
}

/// The endpoints of the Service's only TCP port, each as the last byte of its address and its flags.
fn endpoints(index: &ClusterIndex) -> String {
    let Some(Kind::Service(service)) = lookup(index, CLUSTER_IP) else { panic!("not a Service") };
    assert_eq!(service.ports.len(), 1);
    let describe = |e: &wire::LocalEndpoint| {
        let mtls = if e.meshed.is_some() { " mtls" } else { "" };
        format!("{}{mtls}{}", e.address[3], if e.fallback { " fallback" } else { "" })
    };
    service.ports[0].endpoints.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn endpoint_of(pod: &str, address: &str) -> Value {
    json!({"addresses": [address], "targetRef": {"kind": "Pod", "name": pod}})
}

#[test]
fn only_meshed_endpoints_use_mtls() {
    let listed = json!([
        endpoint_of("meshed", "10.1.0.1"),
        endpoint_of("imports-only", "10.1.0.2"),
        endpoint_of("host", "10.1.0.3"),
        endpoint_of("excluded", "10.1.0.4"),
        endpoint_of("not-yet-seen", "10.1.0.5"),
        {"addresses": ["10.1.0.6"]},
        {"addresses": ["192.0.2.7"]},
    ]);
    let index = cluster([
        service(|_| ()),
        slice("web-1", "web", listed),
        pod("meshed", "10.1.0.1", |_| ()),
        pod("imports-only", "10.1.0.2", |p| p["metadata"]["annotations"] = json!({INBOUND_PORT: "15008"})),
        pod("host", "10.1.0.3", |p| p["spec"]["hostNetwork"] = json!(true)),
        pod("excluded", "10.1.0.4", |p| p["metadata"]["annotations"][OPEN_PORTS] = json!("9, 8080")),
        pod("by-address", "10.1.0.6", |_| ()),
    ]);
    assert_eq!(endpoints(&index), "1 mtls, 2, 3, 4, 6 mtls, 7");
    assert_eq!(["10.1.0.2", "10.1.0.3", "192.0.2.7"].map(|a| lookup(&index, a)), [None, None, None]);
    let Some(Kind::Pod(found)) = lookup(&index, "10.1.0.4") else { panic!("not a pod") };
    let peer = found.meshed.unwrap();
    assert_eq!(peer.spiffe_id, "spiffe://east.fed/ns/shop/sa/default");
    assert_eq!(peer.direct_ports, [9, 8080, 15008, 15020, 15021]);
    assert_eq!((found.ports[0].app_port, found.ports[0].name.as_str()), (8080, "http"));
}

#[test]
fn service_without_a_selector_uses_the_pod_at_the_address_of_a_stale_reference() {
    let listed = json!([endpoint_of("gone", "10.1.0.1")]);
    let mut index = cluster([service(|s| s["spec"]["selector"] = json!({})), slice("web-1", "web", listed)]);
    assert_eq!(endpoints(&index), "1");
    let mut changes = MeshChanges::default();
    index.apply_tracked(IndexChange::Put(pod("new", "10.1.0.1", |_| ())), &mut changes);
    assert!(changes.addresses.contains(&ip(CLUSTER_IP)));
    assert_eq!(endpoints(&index), "1 mtls");
}

#[test]
fn traffic_settings_and_readiness_select_endpoints() {
    let draining = json!({"ready": false, "serving": true, "terminating": true});
    let select = |setting: &str, value: &str, first: &Value| {
        let listed = json!([
            {"addresses": ["10.1.0.1"], "nodeName": "n0", "conditions": first},
            {"addresses": ["10.1.0.2"], "nodeName": "n1"},
            {"addresses": ["10.1.0.3"], "zone": "b"},
            {"addresses": ["10.1.0.4"], "nodeName": "n0", "conditions": {"ready": false}},
        ]);
        let service = service(|s| s["spec"][setting] = json!(value));
        endpoints(&cluster([service, slice("web-1", "web", listed), node("n0", "a"), node("n1", "a")]))
    };
    assert_eq!(select("internalTrafficPolicy", "Cluster", &Value::Null), "1, 2, 3");
    assert_eq!(select("internalTrafficPolicy", "Cluster", &draining), "2, 3");
    assert_eq!(select("internalTrafficPolicy", "Local", &Value::Null), "1");
    assert_eq!(select("internalTrafficPolicy", "Local", &draining), "1");
    assert_eq!(select("internalTrafficPolicy", "Local", &json!({"ready": false})), "");
    assert_eq!(select("trafficDistribution", "PreferClose", &Value::Null), "1, 2, 3 fallback");
    assert_eq!(select("trafficDistribution", "PreferSameNode", &Value::Null), "1, 2 fallback, 3 fallback");
    assert_eq!(select("trafficDistribution", "PreferSameNode", &draining), "2, 3 fallback");
}

#[test]
fn api_server_is_answered_negatively() {
    let api_server = service(|s| s["metadata"] = json!({"name": "kubernetes", "namespace": "default"}));
    assert_eq!(lookup(&cluster([api_server]), CLUSTER_IP), None);
}

#[test]
fn reused_address_belongs_to_the_newest_pod() {
    let started = |name, time: &str| pod(name, "10.1.0.1", |p| p["status"]["startTime"] = json!(time));
    let index = cluster([started("new", "2026-01-02T00:00:00Z"), started("old", "2026-01-01T00:00:00Z")]);
    assert!(matches!(lookup(&index, "10.1.0.1"), Some(Kind::Pod(pod)) if pod.name == "new"));
}

#[test]
fn opaque_ports_are_tcp_in_lookups_and_exports() {
    for (list, invalid) in [("80", 0), (" http,", 0), ("dns, 80", 1), ("http,81", 1)] {
        let (service, errors) =
            service_with_errors(|s| s["metadata"]["annotations"] = json!({OPAQUE_PORTS: list}));
        assert_eq!(errors.len(), invalid, "{list}");
        let mut index = cluster([service]);
        let Some(Kind::Service(found)) = lookup(&index, CLUSTER_IP) else { panic!("not a Service") };
        assert_eq!(found.ports[0].app_protocol.as_deref(), Some("tcp"));
        let (mut catalog, affected) =
            (LocalCatalog::default(), put(&mut index, crate::catalog::testing::export()));
        catalog.update(&index, &own(), &affected);
        let spec = catalog.shards[&crate::catalog::testing::key()].export.spec.as_ref().unwrap();
        assert_eq!(spec.ports[0].app_protocol.as_deref(), Some("tcp"));
    }
}

#[test]
fn policies_apply_without_an_export() {
    let index = cluster([policy("shop", "web"), policy("other", "web")]);
    let config = mesh_config(&index, &kubernetes(), &pod_key("caller"), true).unwrap();
    assert_eq!(config.access.iter().map(|policy| policy.name.as_str()).collect::<Vec<_>>(), ["shop/p"]);
    assert_eq!((config.lookup_ranges, config.refuse_unknown), (vec!["10.1.0.0/16".to_owned()], true));
}

#[test]
fn manifest_pod_needs_the_label_and_an_announcement() {
    let (key, changes) = (pod_key("caller"), &mut MeshChanges::default());
    let is_meshed = |index: &ClusterIndex| mesh_config(index, &own(), &key, false).is_some();
    let mut index = cluster([namespace("sidecar")]);
    assert!(!is_meshed(&index));
    index.announce_sidecar(&key, true, changes);
    assert!(is_meshed(&index));
    for labels in
        [json!({INJECT_LABEL: "enabled"}), json!({MESH_LABEL: "disabled"}), json!({MESH_LABEL: "on"})]
    {
        let mut relabelled = index.clone();
        put(&mut relabelled, pod("caller", "10.1.0.100", |p| p["metadata"]["labels"] = labels));
        assert!(!is_meshed(&relabelled));
    }

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("pods.json");
    assert!(announced::load(&path).unwrap().is_empty());
    announced::store(&path, index.announced_pods().clone()).unwrap();
    let mut restarted = cluster([namespace("sidecar")]);
    restarted.restore_announced_pods(announced::load(&path).unwrap());
    restarted.prune_announced_pods(changes);
    assert!(is_meshed(&restarted));
    put(&mut restarted, pod("caller", "10.1.0.100", |p| p["metadata"]["uid"] = json!("replaced")));
    assert!(!is_meshed(&restarted));

    index.announce_sidecar(&key, false, changes);
    assert!(!is_meshed(&index));
}

#[test]
fn sidecar_with_the_mesh_flag_gets_answers_after_its_pod_leaves_the_mesh() {
    let connect = |features: &[&str]| {
        let mut hello = sealane_proto::hello::hello(None);
        hello.features.extend(features.iter().copied().map(str::to_owned));
        let mut state = LocalCallsState::new(pod_key("caller"), false).with_hello(&hello);
        state.subscribe(ip(CLUSTER_IP));
        state
    };
    // The number of addresses that accept local calls, and whether the Service's endpoint uses mTLS.
    let next = |state: &mut LocalCallsState, index: &ClusterIndex| {
        state.invalidate_config();
        state.invalidate(ip(CLUSTER_IP));
        let uses_mtls = match state.next_delta(index, &own()).upserts.remove(0).kind {
            Some(Kind::Service(service)) => Some(service.ports[0].endpoints[0].meshed.is_some()),
            _ => None,
        };
        (state.config().map(|config| config.addresses.len()), uses_mtls)
    };
    let listed = slice("web-1", "web", json!([endpoint_of("a", "10.1.0.1")]));
    let mut index = cluster([namespace("sidecar"), service(|_| ()), listed, pod("a", "10.1.0.1", |_| ())]);
    for name in ["caller", "a"] {
        index.announce_sidecar(&pod_key(name), true, &mut MeshChanges::default());
    }
    let (mut with_flag, mut without_flag) = (connect(&[FEATURE_REQUIRES_MESH]), connect(&[]));
    assert_eq!(next(&mut with_flag, &index), (Some(1), Some(true)));
    assert_eq!(next(&mut without_flag, &index), (Some(1), Some(true)));

    put(&mut index, namespace("disabled"));
    assert_eq!(next(&mut with_flag, &index), (Some(0), Some(false)));
    assert_eq!(next(&mut without_flag, &index), (None, None));
    let restarted = [FEATURE_REQUIRES_MESH, FEATURE_HAS_MESH_CONFIG];
    assert_eq!(next(&mut connect(&restarted), &index), (Some(0), Some(false)));
    assert_eq!(next(&mut connect(&[FEATURE_REQUIRES_MESH]), &index), (None, None), "never meshed");
    assert_eq!(next(&mut connect(&restarted), &ClusterIndex::default()), (None, None), "unknown pod");
}

#[test]
fn subscriptions_are_limited_and_answered_again_on_request() {
    let (index, own) = (cluster([]), kubernetes());
    let mut state = LocalCallsState::new(pod_key("caller"), false);
    let address = |n: usize| IpAddr::from(u32::try_from(n).unwrap().to_be_bytes());
    assert!((0..MAX_SUBSCRIPTIONS).all(|n| state.subscribe(address(n))));
    assert!(!state.subscribe(address(MAX_SUBSCRIPTIONS)));
    assert_eq!(state.next_delta(&index, &own).upserts.len(), MAX_SUBSCRIPTIONS);
    state.invalidate(address(0));
    state.invalidate_config();
    assert!(state.next_delta(&index, &own).is_empty());
    state.unsubscribe(address(0));
    state.unsubscribe(address(1));
    state.subscribe(address(1));
    let delta = state.next_delta(&index, &own);
    assert_eq!((delta.upserts.len(), delta.deletes), (1, vec![address(0)]));
}

#[test]
fn change_marks_only_what_depends_on_it() {
    let mut index = cluster([service(|_| ()), slice("web-1", "web", json!([endpoint_of("a", "10.1.0.1")]))]);
    let mut track = |object| {
        let mut changes = MeshChanges::default();
        index.apply_tracked(IndexChange::Put(object), &mut changes);
        changes
    };
    let changes = track(pod("a", "10.1.0.1", |_| ()));
    assert_eq!(
        (changes.addresses, changes.pods),
        ([ip("10.1.0.1"), ip(CLUSTER_IP)].into(), [pod_key("a")].into())
    );
    assert_eq!(track(pod("a", "10.1.0.1", |_| ())), MeshChanges::default());
}

/// Generates objects from few names and addresses, so that they refer to each other and collide.
fn any_object() -> impl Strategy<Value = IndexedObject> {
    (0..12u8, any::<[u8; 6]>()).prop_map(|(kind, n)| {
        let pick = |at: usize, options: &[&'static str]| options[usize::from(n[at]) % options.len()];
        let name = |at| pick(at, &["caller", "a", "b"]);
        let address = |at| pick(at, &["10.1.0.1", "10.1.0.2", "10.7.0.3"]);
        let service_name = |at| pick(at, &["web", "db"]);
        let label = |at| pick(at, &["sidecar", "sidecar", "disabled"]);
        match kind {
            0..=3 => pod(name(0), address(1), |p| {
                p["spec"]["nodeName"] = json!(pick(2, &["n0", "n1"]));
                p["metadata"]["annotations"][INJECTED_MESH] = json!(label(3));
                p["metadata"]["labels"] = json!({pick(4, &[MESH_LABEL, "app"]): label(5)});
            }),
            4 | 5 => service(|s| {
                s["metadata"]["name"] = json!(service_name(0));
                s["spec"]["clusterIP"] = json!(pick(1, &[CLUSTER_IP, "10.96.0.2", "None"]));
                s["spec"]["internalTrafficPolicy"] = json!(pick(2, &["Cluster", "Cluster", "Local"]));
                s["spec"]["trafficDistribution"] = json!("PreferClose");
                if n[4] < 128 {
                    s["spec"]["selector"] = json!({});
                }
                s["metadata"]["annotations"] = json!({OPAQUE_PORTS: pick(3, &["", "80"])});
            }),
            6 | 7 => {
                let listed = json!([endpoint_of(name(2), address(3)), {"addresses": [address(4)]}]);
                slice(pick(0, &["s0", "s1"]), service_name(1), listed)
            }
            8 => {
                let subsets =
                    json!([{"addresses": [{"ip": address(1)}], "ports": [{"name": "http", "port": 81}]}]);
                let object =
                    json!({"metadata": {"name": service_name(0), "namespace": "shop"}, "subsets": subsets});
                let reduced = EndpointsPart::reduce(from_value(object).unwrap(), &mut FieldErrors::new());
                reduced.unwrap().map(|(key, part)| IndexedObject::Endpoints(key, part)).unwrap()
            }
            9 => node(pick(0, &["n0", "n1"]), pick(1, &["a", "b"])),
            10 => namespace(label(0)),
            _ => policy(pick(0, &["shop", "sealane-system"]), name(1)),
        }
    })
}

proptest! {
    #[test]
    fn incremental_updates_equal_a_full_computation(
        on_kubernetes: bool,
        steps in proptest::collection::vec((any_object(), 0..8u8), 0..60),
    ) {
        let (own, key) = (LocalCluster { on_kubernetes, ..own() }, pod_key("caller"));
        let addresses = [CLUSTER_IP, "10.96.0.2", "10.1.0.1", "10.1.0.2", "10.7.0.3"].map(ip);
        let subscribed = || {
            let mut state = LocalCallsState::new(key.clone(), false);
            addresses.iter().for_each(|address| assert!(state.subscribe(*address)));
            state
        };
        let by_address = |d: wire::LocalDestination| (field::address(&d.address, "").unwrap(), d);
        let (mut index, mut state, mut received) = (cluster([]), subscribed(), BTreeMap::new());
        for (object, action) in steps {
            let (mut changes, ranges, object_key) = (MeshChanges::default(), index.lookup_ranges(), object.key());
            let change = if action == 0 { IndexChange::Remove(object.key()) } else { IndexChange::Put(object) };
            index.apply_tracked(change, &mut changes);
            if let crate::index::IndexedObjectKey::Pod(pod) = object_key {
                index.announce_sidecar(&pod, action > 1, &mut changes);
            }
            changes.addresses.iter().for_each(|address| state.invalidate(*address));
            if changes.pods.contains(&key) || ranges != index.lookup_ranges() {
                state.invalidate_config();
            }
            for (address, destination) in state.next_delta(&index, &own).upserts.into_iter().map(by_address) {
                prop_assert_ne!(received.insert(address, destination.clone()), Some(destination));
            }
            if index.pods.contains_key(&key) {
                let mut full = subscribed();
                let expected: BTreeMap<_, _> = full.next_delta(&index, &own).upserts.into_iter().map(by_address).collect();
                prop_assert_eq!(&received, &expected);
                prop_assert_eq!(state.config(), full.config());
            }
        }
    }

    #[test]
    fn lookup_ranges_are_few_and_cover_every_address(addresses in proptest::collection::vec(any::<IpAddr>(), 0..60)) {
        let addresses: Vec<IpAddr> = addresses.into_iter().filter(|a| a.to_canonical() == *a).collect();
        let pods = addresses.iter().enumerate().map(|(n, address)| pod(&format!("p{n}"), &address.to_string(), |_| ()));
        let ranges = cluster(pods).lookup_ranges();
        prop_assert!(ranges.len() <= MAX_LOOKUP_RANGES);
        prop_assert!(addresses.iter().all(|address| ranges.iter().any(|range| range.contains(*address))));
    }
}
