use super::*;
use crate::gateway_ports::GatewayPortKey;
use crate::import_index::ImportIndex;
use crate::index::{INBOUND_PORT, LocalNameScope, PodInfo, ServiceInfo};
use crate::mesh::LocalCallsState;
use crate::proxy_config::ProxyConfigRole;
use crate::proxy_config::testing::pod;
use crate::sent_routes::SentRoutes;
use sealane_core::identity::SpiffeId;
use sealane_core::labels::INJECTED_MESH;
use sealane_core::model::drain::{Drain, DrainSpec};
use sealane_core::view::CandidateRoute;
use sealane_proto::agent::v1 as proto;
use sealane_proto::agent::v1::{local_destination, proxy_item, proxy_item_key};
use sealane_proto::federation::v1::Hello;
use sealane_proto::hello::{
    FEATURE_GATEWAY_PORTS, FEATURE_REQUEST_POLICIES, FEATURE_ROUTES, FEATURE_TRAFFIC_POLICY_V2,
};
use sealane_route::local_name::LocalPods;

const CART: &str = "ServiceImport shop/cart";

fn hello(is_new: bool) -> Hello {
    let features = [FEATURE_GATEWAY_PORTS, FEATURE_ROUTES, FEATURE_REQUEST_POLICIES].map(str::to_owned);
    Hello { features: features[..if is_new { 3 } else { 1 }].to_vec(), ..Hello::default() }
}

fn sidecar(namespace: &str, is_new: bool) -> SentRoutes {
    SentRoutes::new(ProxyConfigRole::Sidecar(None), Some(name(namespace)), &hello(is_new))
}

/// The backends of a message, and the number of endpoints of each local one.
fn describe(routing: Option<&proto::Routing>) -> String {
    let Some(routing) = routing else { return String::new() };
    let count = |destination: &proto::LocalDestination| match &destination.kind {
        Some(local_destination::Kind::Service(service)) => format!(" ({})", service.ports[0].endpoints.len()),
        other => panic!("{other:?}"),
    };
    let counts: String = routing.backends.iter().map(count).collect();
    format!(" -> {}{counts}", backends(Some(&Routing::decode(&routing.table).unwrap())))
}

/// The imports and exports in a proxy's next delta.
fn delta(cluster: &Cluster, sent: &mut SentRoutes) -> Vec<String> {
    let (upserts, deletes) = sent.next_delta(&cluster.index, &own(), &cluster.common);
    let upserts = upserts.into_iter().filter_map(|item| match item.kind? {
        proxy_item::Kind::Outbound(o) => {
            Some(format!("{}{}", o.import?.service?.name, describe(o.routing.as_ref())))
        }
        proxy_item::Kind::Inbound(i) => {
            Some(format!("inbound {:?}", i.ports[0].rate_limit.as_ref().map(|l| l.per_caller)))
        }
        _ => None,
    });
    let deletes = deletes.into_iter().filter_map(|key| match key.kind? {
        proxy_item_key::Kind::Outbound(service) => Some(format!("delete {}", service.name)),
        _ => None,
    });
    upserts.chain(deletes).collect()
}

#[test]
fn a_sidecar_gets_only_the_imports_whose_routes_changed_for_it() {
    let mut cluster = Cluster::new();
    cluster.import("shop/cart", &["west"]);
    cluster.import("shop/v2", &["west"]);
    cluster.service("shop/v1", "10.96.0.2");
    let mut sidecars = [sidecar("web", true), sidecar("test", true), sidecar("web", false)];
    let mut deltas = |cluster: &Cluster| sidecars.each_mut().map(|sent| delta(cluster, sent).join("; "));
    assert_eq!(deltas(&cluster), ["cart; v2"; 3]);
    cluster.route("test/r", CART, &["ServiceImport shop/v2"]);
    assert_eq!(deltas(&cluster), ["", "cart -> ServiceImport shop/v2:80", ""]);
    let route = cluster.route("shop/r", CART, &["Service shop/v1"]);
    assert_eq!(deltas(&cluster), ["cart -> Service shop/v1:80 (0)", "", ""]);
    cluster.endpoints("shop/v1", json!([{"addresses": ["10.1.0.1"]}]));
    assert_eq!(deltas(&cluster), ["cart -> Service shop/v1:80 (1)", "", ""]);
    cluster.import("shop/cart", &["west", "north"]);
    assert_eq!(
        deltas(&cluster),
        ["cart -> Service shop/v1:80 (1)", "cart -> ServiceImport shop/v2:80", "cart"]
    );
    cluster.remove(&route);
    assert_eq!(deltas(&cluster), ["cart", "", ""]);
}

#[test]
fn a_gateway_gets_producer_routes_with_their_backend_imports() {
    let mut cluster = Cluster::new();
    let set_ports = |cluster: &mut Cluster, services: &[&str]| {
        let port =
            |service: &&str| (GatewayPortKey { service: name(service), endpoint: None, port: 80 }, 20_000);
        Arc::make_mut(&mut cluster.common)
            .update_gateway_ports(&own(), &Arc::new(services.iter().map(port).collect()));
    };
    cluster.import("shop/cart", &["west"]);
    cluster.import("shop/v2", &["west"]);
    cluster.service("shop/v1", "10.96.0.2");
    cluster.route("test/r", CART, &[CART]);
    cluster.route("shop/r", CART, &["ServiceImport shop/v2"]);
    let mut gateways =
        [true, false].map(|is_new| SentRoutes::new(ProxyConfigRole::Gateway, None, &hello(is_new)));
    let mut deltas = |cluster: &Cluster| gateways.each_mut().map(|sent| delta(cluster, sent).join("; "));
    assert_eq!(deltas(&cluster), ["", ""]);
    set_ports(&mut cluster, &["shop/cart"]);
    assert_eq!(deltas(&cluster), ["cart -> ServiceImport shop/v2:80; v2", "cart"]);
    cluster.import("shop/v2", &["west", "north"]);
    assert_eq!(deltas(&cluster), ["v2", ""]);
    set_ports(&mut cluster, &["shop/cart", "shop/v2"]);
    assert_eq!(deltas(&cluster), ["v2", "v2"]);
    set_ports(&mut cluster, &["shop/cart"]);
    assert_eq!(deltas(&cluster), ["v2", "delete v2"]);
    cluster.route("shop/r", CART, &["ServiceImport shop/v2", "Service shop/v1"]);
    assert_eq!(deltas(&cluster), ["cart; delete v2", ""]);
}

/// A cluster whose meshed pod `shop/cart-0` backs the Service `shop/cart`, and that pod's subscription to the Service.
fn meshed(is_new: bool) -> (Cluster, LocalCallsState) {
    let mut cluster = Cluster::new();
    let annotations = json!({INBOUND_PORT: "15008", INJECTED_MESH: "sidecar"});
    let object = json!({"metadata": {"name": "cart-0", "namespace": "shop", "annotations": annotations}, "status": {"podIP": "10.1.0.1"}});
    let (key, info) = PodInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
    cluster.put(IndexedObject::Pod(key, info));
    cluster.service("shop/cart", "10.96.0.1");
    cluster.endpoints(
        "shop/cart",
        json!([{"addresses": ["10.1.0.1"], "targetRef": {"kind": "Pod", "name": "cart-0"}}]),
    );
    let mut state = LocalCallsState::new(pod("cart-0"), false).with_hello(&hello(is_new));
    state.subscribe("10.96.0.1".parse().unwrap());
    assert_eq!(local_delta(&cluster, &mut state), [""]);
    (cluster, state)
}

fn local_delta(cluster: &Cluster, state: &mut LocalCallsState) -> Vec<String> {
    state.set_routes(&cluster.index, &cluster.common.routes);
    let delta =
        state.next_delta(&cluster.index, &crate::catalog::LocalCluster { on_kubernetes: true, ..own() });
    let routes = |destination: proto::LocalDestination| match destination.kind {
        Some(local_destination::Kind::Service(service)) => describe(service.routing.as_ref()),
        other => panic!("{other:?}"),
    };
    delta.upserts.into_iter().map(routes).collect()
}

#[test]
fn a_subscribed_service_follows_its_routes_and_their_endpoints() {
    for is_new in [true, false] {
        let (mut cluster, mut state) = meshed(is_new);
        let expected = |text: &'static str| Vec::from_iter(is_new.then_some(text));
        cluster.service("shop/v1", "10.96.0.2");
        cluster.route("shop/r", "Service shop/cart", &["Service shop/v1"]);
        assert_eq!(local_delta(&cluster, &mut state), expected(" -> Service shop/v1:80 (0)"));
        cluster.endpoints("shop/v1", json!([{"addresses": ["10.1.0.2"]}]));
        assert_eq!(local_delta(&cluster, &mut state), expected(" -> Service shop/v1:80 (1)"));
    }
}

#[test]
fn only_an_own_rate_limit_reaches_the_pods_of_the_export() {
    let (mut cluster, mut state) = meshed(true);
    let mut sent = SentRoutes::new(ProxyConfigRole::Sidecar(Some(pod("cart-0"))), None, &hello(true));
    let mut limits = |cluster: &Cluster| {
        local_delta(cluster, &mut state);
        let inbound = delta(cluster, &mut sent).into_iter().find(|item| item.starts_with("inbound"));
        (
            state.config().unwrap().ports[0].rate_limit.as_ref().map(|l| l.per_caller),
            inbound.unwrap_or_default(),
        )
    };
    let limit = |target: &str, rate: u32| policy_spec(target, json!({"rateLimit": {"perCaller": rate}}));
    cluster.import("shop/cart", &["west"]);
    cluster.receive("shop/cart", &[limit(CART, 5)]);
    assert_eq!(limits(&cluster), (None, String::new()), "the Service is not exported");
    cluster.export("shop/cart");
    assert_eq!(limits(&cluster), (None, "inbound None".to_owned()), "another cluster sent the policy");
    cluster.put_object("shop/p", &limit(CART, 6), "cluster");
    assert_eq!(limits(&cluster), (Some(6), "inbound Some(6)".to_owned()));
    cluster.put_object("shop/p", &limit("Service shop/cart", 7), "cluster");
    assert_eq!(limits(&cluster), (Some(7), "inbound Some(7)".to_owned()));
}

#[test]
fn a_rate_limit_follows_its_pods_into_other_exports() {
    for parent in ["Service shop/cart", CART] {
        let (mut cluster, _) = meshed(true);
        let with_sidecar = json!({"addresses": ["10.1.0.1"], "targetRef": {"kind": "Pod", "name": "cart-0"}});
        let object = json!({"metadata": metadata("shop/cart-1"), "status": {"podIP": "10.1.0.2"}});
        let (key, info) =
            PodInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
        cluster.put(IndexedObject::Pod(key, info));
        let without_sidecar = json!({"addresses": ["10.1.0.2"]});
        cluster.service("shop/v1", "10.96.0.2");
        cluster.endpoints("shop/v1", json!([with_sidecar, without_sidecar]));
        cluster.export("shop/v1");
        if parent == CART {
            cluster.export("shop/cart");
            cluster.import("shop/cart", &["east"]);
        }
        let roles = [ProxyConfigRole::Sidecar(Some(pod("cart-0"))), ProxyConfigRole::Gateway];
        let mut proxies = roles.map(|role| (SentRoutes::new(role, None, &hello(true)), None));
        let mut limits_of_v1 = |cluster: &Cluster| {
            proxies.each_mut().map(|(sent, limit)| {
                for item in sent.next_delta(&cluster.index, &own(), &cluster.common).0 {
                    if let Some(proxy_item::Kind::Inbound(export)) = item.kind
                        && export.service.as_ref().unwrap().name == "v1"
                    {
                        *limit = export.ports[0].rate_limit.as_ref().map(|limit| limit.per_caller);
                    }
                }
                *limit
            })
        };
        assert_eq!(limits_of_v1(&cluster), [None, None]);
        let spec = |target, rate: u32| policy_spec(target, json!({"rateLimit": {"perCaller": rate}}));
        let policy = cluster.put_object("shop/p", &spec(parent, 6), "cluster");
        assert_eq!(limits_of_v1(&cluster), [Some(6), None], "{parent}");
        cluster.endpoints("shop/cart", json!([without_sidecar]));
        assert_eq!(limits_of_v1(&cluster), [None, Some(6)], "{parent}");
        let own_policy = cluster.put_object("shop/q", &spec("Service shop/v1", 9), "cluster");
        assert_eq!(limits_of_v1(&cluster), [Some(9), Some(9)], "{parent}");
        cluster.remove(&own_policy);
        cluster.remove(&policy);
        assert_eq!(limits_of_v1(&cluster), [None, None], "{parent}");
    }
}

/// The encoded tables that a meshed pod gets for an import and for a Service. Each has a route, and a policy with `settings`.
fn sent_tables(settings: &Value, hello: &Hello) -> Vec<Vec<u8>> {
    let (mut cluster, mut state) = meshed(true);
    cluster.import("shop/cart", &["west"]);
    for (key, parent) in [("shop/import", CART), ("shop/local", "Service shop/cart")] {
        cluster.route(key, parent, &["Service shop/cart"]);
        cluster.put_object(key, &policy_spec(parent, settings.clone()), "cluster");
    }
    let (mut upserts, _) = sidecar("shop", true).next_delta(&cluster.index, &own(), &cluster.common);
    state.set_routes(&cluster.index, &cluster.common.routes);
    let local = state.next_delta(&cluster.index, &own()).upserts.into_iter();
    upserts.extend(local.map(|local| proto::ProxyItem { kind: Some(proxy_item::Kind::Local(local)) }));
    let mut delta = proto::ProxyDelta { upserts, ..proto::ProxyDelta::default() };
    crate::proxy_config::downgrade(&mut delta, hello);
    let routing = |item: proto::ProxyItem| match item.kind? {
        proxy_item::Kind::Outbound(outbound) => outbound.routing,
        proxy_item::Kind::Local(local) => match local.kind? {
            local_destination::Kind::Service(service) => service.routing,
            _ => None,
        },
        _ => None,
    };
    let mut tables = Vec::new();
    for routing in delta.upserts.into_iter().filter_map(routing) {
        for backend in routing.backends {
            let has_no_table =
                matches!(backend.kind, Some(local_destination::Kind::Service(s)) if s.routing.is_none());
            assert!(has_no_table, "the table of a backend would not be downgraded");
        }
        tables.push(routing.table);
    }
    tables
}

#[test]
fn an_older_proxy_keeps_its_routes_and_the_policy_fields_that_it_supports() {
    let (older, mut current) = (hello(true), hello(true));
    current.features.push(FEATURE_TRAFFIC_POLICY_V2.to_owned());
    let decode =
        |tables: Vec<Vec<u8>>| Vec::from_iter(tables.iter().map(|table| Routing::decode(table).unwrap()));
    for (settings, supported) in [
        (json!({"retries": {}, "affinity": {"sessionCookie": {"name": "pod"}}}), json!({"retries": {}})),
        (
            json!({"failoverOnErrors": false, "affinity": {"cookie": "id"}}),
            json!({"affinity": {"cookie": "id"}}),
        ),
        (json!({"failoverOnErrors": true}), json!({})),
    ] {
        let has_v2_field = |table: &Vec<u8>| {
            ["failoverOnErrors", "sessionCookie"]
                .iter()
                .any(|field| String::from_utf8_lossy(table).contains(field))
        };
        let tables = sent_tables(&settings, &older);
        assert_eq!(Vec::from_iter(tables.iter().map(has_v2_field)), [false; 2], "{settings}");
        assert_eq!(decode(tables), decode(sent_tables(&supported, &current)));
        assert_eq!(Vec::from_iter(sent_tables(&settings, &current).iter().map(has_v2_field)), [true; 2]);
    }
}

#[test]
fn a_sidecar_holds_the_import_of_a_local_name_while_the_service_asks_for_it() {
    let (mut cluster, mut state) = meshed(true);
    cluster.import("shop/cart", &["west"]);
    cluster.import("shop/till", &["west"]);
    let terminating = json!({"ready": false, "serving": true, "terminating": true});
    cluster.endpoints("shop/cart", json!([{"addresses": ["10.1.0.2"], "conditions": terminating}]));
    let mut imports = ImportIndex::default();
    for (scope, is_merged) in [(LocalNameScope::ClusterSet, true), (LocalNameScope::Cluster, false)] {
        set_local_name(&mut cluster, "shop/cart", scope);
        imports.update(&cluster.common);
        let held = state.select_imports(&cluster.index, &imports, &BTreeSet::new()).outbound;
        assert_eq!(
            Vec::from_iter(held.keys().map(ToString::to_string)),
            Vec::from_iter(is_merged.then_some("shop/cart"))
        );
        state.invalidate("10.96.0.1".parse().unwrap());
        let own = crate::catalog::LocalCluster { on_kubernetes: true, ..own() };
        let answer = state.next_delta(&cluster.index, &own).upserts.remove(0).kind;
        let Some(local_destination::Kind::Service(service)) = answer else { panic!("{answer:?}") };
        assert_eq!([service.uses_import, service.ports[0].endpoints[0].terminating], [is_merged; 2]);
    }
}

pub(super) fn set_local_name(cluster: &mut Cluster, key: &str, scope: LocalNameScope) {
    let key: ServiceKey = name(key);
    let service = ServiceInfo { local_name: Some(scope), ..cluster.index.services[&key].clone() };
    cluster.put(IndexedObject::Service(key, service));
}

#[test]
fn the_drain_of_this_cluster_moves_the_local_name_of_an_unexported_service() {
    let (mut cluster, cart) = (Cluster::new(), name::<ServiceKey>("shop/cart"));
    let mut west = gateway_candidate("west", Tier::Remote);
    let CandidateRoute::Gateway { identities, .. } = &mut west.path else { unreachable!() };
    identities.insert(SpiffeId::parse("spiffe://west.fed/ns/shop/sa/cart").unwrap());
    cluster.view(ViewItem::Import(import("shop/cart", vec![west])));
    assert_eq!(cluster.common.outbound[&cart].local_name_drain, None);

    let ViewItem::Peer(mut east) = peer("east") else { unreachable!() };
    let spec = DrainSpec {
        keep_percent: 0,
        duration_ms: None,
        close_after_ms: None,
        gateways: false,
        reason: String::new(),
    };
    Arc::make_mut(&mut east).drain = Some(Drain { spec, since: Millis(0), by: None }.into());
    cluster.view(ViewItem::Peer(east));
    let outbound = &cluster.common.outbound[&cart];
    let drained = &outbound.local_name_drain.as_ref().unwrap().ports[&80].clusters;
    assert_eq!(Vec::from_iter(drained.keys().map(ToString::to_string)), ["east"]);
    assert_eq!(outbound.drain, None, "the import has no endpoint here");

    cluster.view(peer("east"));
    assert_eq!(cluster.common.outbound[&cart].local_name_drain, None);
}

#[test]
fn an_invalid_export_excludes_the_local_pods_from_the_local_name() {
    let (mut cluster, cart) = (Cluster::new(), name::<ServiceKey>("shop/cart"));
    let place = |cluster: &Cluster| cluster.common.outbound[&cart].local_pods(&name("east"));
    cluster.service_of_type("shop/cart", "ExternalName", "");
    cluster.import("shop/cart", &["west"]);
    assert_eq!(place(&cluster), Some(LocalPods::Preferred));
    cluster.export("shop/cart");
    assert_eq!(place(&cluster), Some(LocalPods::Excluded));
}
