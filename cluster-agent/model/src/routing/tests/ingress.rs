use super::*;
use crate::index::{IngressSync, LocalNameScope};
use crate::ingress::{IngressState, IngressStateBuilder, SentIngress};
use crate::proxy_config::ProxyConfigRole;
use crate::proxy_config::testing::pod;
use crate::sent_routes::SentRoutes;
use sealane_agent_ingress::inputs::{IngressKind, IngressNamespaces, IngressOptions, ObjectName};
use sealane_ingress::config::VirtualHost;
use sealane_proto::agent::v1 as proto;
use sealane_proto::federation::v1::Hello;

/// The stream of a proxy of the Gateway `shop/public`.
struct Stream {
    builder: IngressStateBuilder,
    state: Option<Arc<IngressState>>,
    gateway: SentIngress,
    items: SentRoutes,
}

fn policy_of(routing: Option<proto::Routing>) -> String {
    let Some(routing) = routing.map(|routing| Routing::decode(&routing.table).unwrap()) else {
        return String::new();
    };
    assert!(routing.ports.is_empty(), "an ingress gets no mesh routes");
    format!(" with {}", routing.policy.unwrap().name)
}

impl Stream {
    fn open(cluster: &mut Cluster) -> Self {
        let spec = json!({"gatewayClassName": "sealane", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]});
        let object = json!({"metadata": metadata("shop/public"), "spec": spec});
        cluster.put(IndexedObject::of_ingress(IngressKind::Gateway, &object).unwrap());
        let gateway = ObjectName { namespace: "shop".to_owned(), name: "public".to_owned() };
        let mut stream = Stream {
            builder: IngressStateBuilder::new(IngressOptions {
                namespaces: IngressNamespaces::All,
                own_namespace: None,
            }),
            state: None,
            gateway: SentIngress::new(gateway.clone(), pod("ingress-0")),
            items: SentRoutes::new(ProxyConfigRole::Ingress { gateway, pod: None }, None, &Hello::default()),
        };
        assert_eq!(stream.delta(cluster), "gateway");
        stream
    }

    fn delta(&mut self, Cluster { index, common, .. }: &Cluster) -> String {
        self.state = self.builder.update(index, common).or(self.state.take());
        let translation = &self.state.as_ref().unwrap().translation;
        let delta = self
            .gateway
            .next_delta(translation, index, &own(), &common.routes, common.drains_gateways(&own()))
            .unwrap_or_default();
        self.items.set_ingress_imports(self.gateway.imports());
        let (upserts, deletes) = self.items.next_delta(index, &own(), common);
        let mut parts = Vec::from_iter(delta.gateway.map(|_| "gateway".to_owned()));
        parts.extend(delta.keep_settings.then(|| "keep settings".to_owned()));
        for host in delta.virtual_hosts {
            parts.push(serde_json::from_slice::<VirtualHost>(&host).unwrap().key.hostname.to_string());
        }
        for found in delta.backends.into_iter().filter_map(|backend| backend.service) {
            let (name, endpoints) = (found.service.unwrap().name, found.ports[0].endpoints.len());
            parts.push(format!("{name} ({endpoints}){}", policy_of(found.routing)));
        }
        for item in upserts {
            if let Some(proto::proxy_item::Kind::Outbound(found)) = item.kind {
                parts.push(found.import.unwrap().service.unwrap().name + &policy_of(found.routing));
            }
        }
        parts.extend(delta.deleted_virtual_hosts.iter().map(|_| "-host".to_owned()));
        parts.extend(delta.deleted_backends.iter().map(|service| format!("-{}", service.name)));
        parts.extend(deletes.iter().map(|_| "-import".to_owned()));
        parts.join(", ")
    }
}

fn gateway_route(cluster: &mut Cluster, host: &str, backend: &str) -> IndexChange {
    let rules = json!([{"backendRefs": [reference(backend)]}]);
    let spec = json!({"parentRefs": [{"name": "public"}], "hostnames": [host], "rules": rules});
    let metadata = from_value(metadata(&format!("shop/{host}"))).unwrap();
    let route = IndexedObject::of_route(ObjectKind::HttpRoute, &metadata, &spec, None).unwrap().unwrap();
    let removal = IndexChange::Remove(route.key());
    cluster.put(route);
    removal
}

#[test]
fn a_route_arrives_with_its_backend_and_then_only_changes_follow() {
    let mut cluster = Cluster::new();
    cluster.service("shop/web", "None");
    cluster.import("shop/cart", &["west"]);
    let mut stream = Stream::open(&mut cluster);
    let remove_web = gateway_route(&mut cluster, "web.test", "Service shop/web");
    assert_eq!(stream.delta(&cluster), "web.test, web (0)");
    let remove_cart = gateway_route(&mut cluster, "cart.test", "ServiceImport shop/cart");
    assert_eq!(stream.delta(&cluster), "cart.test, cart");
    cluster.endpoints("shop/web", json!([{"addresses": ["10.1.0.1"]}]));
    assert_eq!(stream.delta(&cluster), "web (1)");
    cluster.service("shop/other", "10.0.0.9");
    cluster.import("shop/other", &["west"]);
    assert_eq!(stream.delta(&cluster), "");
    cluster.apply(remove_web);
    cluster.apply(remove_cart);
    assert_eq!(stream.delta(&cluster), "-host, -host, -web, -import");
}

#[test]
fn a_later_backend_or_grant_resolves_a_route() {
    let mut cluster = Cluster::new();
    cluster.service("bank/pay", "10.0.0.2");
    let mut stream = Stream::open(&mut cluster);
    gateway_route(&mut cluster, "web.test", "Service shop/web");
    gateway_route(&mut cluster, "cart.test", "ServiceImport shop/cart");
    gateway_route(&mut cluster, "pay.test", "Service bank/pay");
    assert_eq!(stream.delta(&cluster), "cart.test, pay.test, web.test");
    cluster.service("shop/web", "");
    assert_eq!(stream.delta(&cluster), "web.test, web (0)");
    cluster.import("shop/cart", &["west"]);
    assert_eq!(stream.delta(&cluster), "cart.test, cart");
    let from = json!([{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "shop"}]);
    cluster.grant("bank/shop", &json!({"from": from, "to": [{"group": "", "kind": "Service"}]}));
    assert_eq!(stream.delta(&cluster), "pay.test, pay (0)");
}

#[test]
fn a_backend_has_its_traffic_policy_but_not_its_mesh_routes() {
    for (backend, expected) in
        [("Service shop/web", "web (0) with shop/p"), ("ServiceImport shop/web", "web with shop/p")]
    {
        let mut cluster = Cluster::new();
        cluster.service("shop/web", "10.0.0.1");
        cluster.import("shop/web", &["west"]);
        cluster.route("shop/mesh", backend, &[backend]);
        let mut stream = Stream::open(&mut cluster);
        gateway_route(&mut cluster, "web.test", backend);
        stream.delta(&cluster);
        cluster.put_object("shop/p", &policy_spec(backend, json!({"failoverOnErrors": false})), "cluster");
        assert_eq!(stream.delta(&cluster), expected);
    }
}

#[test]
fn a_route_of_a_gateway_stays_out_of_the_catalog() {
    for (sync, indexed) in [(IngressSync::Complete, 1), (IngressSync::Disabled, 0)] {
        let mut cluster = Cluster::new();
        cluster.index.ingress.set_sync(sync);
        gateway_route(&mut cluster, "web.test", "Service shop/web");
        assert_eq!((cluster.index.ingress.routes.len(), cluster.catalog), (indexed, LocalCatalog::default()));
    }
}

#[test]
fn a_restarted_agent_withholds_an_invalid_gateway_but_not_a_deleted_one() {
    let mut cluster = Cluster::new();
    let mut stream = Stream::open(&mut cluster);
    let object =
        json!({"metadata": metadata("shop/public"), "spec": {"gatewayClassName": "sealane", "listeners": 1}});
    cluster.put(IndexedObject::of_ingress(IngressKind::Gateway, &object).unwrap());
    assert_eq!(stream.delta(&cluster), "");
    let running = stream.state.unwrap();
    let restarted =
        IngressStateBuilder::new(running.options.clone()).update(&cluster.index, &cluster.common).unwrap();
    let [invalid, deleted] =
        ["public", "gone"].map(|name| ObjectName { namespace: "shop".to_owned(), name: name.to_owned() });
    assert!(restarted.unavailable(&invalid).is_some());
    assert_eq!((running.unavailable(&invalid), restarted.unavailable(&deleted)), (None, None));
}

#[test]
fn a_restarted_agent_updates_all_but_the_settings_while_the_parameters_are_missing() {
    let mut cluster = Cluster::new();
    let mut stream = Stream::open(&mut cluster);
    let gateway = json!({"metadata": metadata("shop/public"), "spec": {
        "gatewayClassName": "sealane", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}],
        "infrastructure": {"parametersRef": {"group": "", "kind": "ConfigMap", "name": "own"}},
    }});
    cluster.put(IndexedObject::of_ingress(IngressKind::Gateway, &gateway).unwrap());
    stream.builder = IngressStateBuilder::new(stream.state.take().unwrap().options.clone());
    assert_eq!(stream.delta(&cluster), "gateway, keep settings");
    gateway_route(&mut cluster, "web.test", "Service shop/web");
    assert_eq!(stream.delta(&cluster), "web.test");
    let parameters = json!({"metadata": metadata("shop/own"), "data": {"parameters.yaml": "replicas: 1"}});
    cluster.put(IndexedObject::of_ingress(IngressKind::ConfigMap, &parameters).unwrap());
    assert_eq!(stream.delta(&cluster), "gateway");
}

#[test]
fn a_traffic_policy_needs_no_cluster_ip_while_its_service_is_a_backend() {
    let (mut cluster, backend) = (Cluster::new(), "Service shop/web");
    cluster.service("shop/web", "None");
    cluster.put_object("shop/p", &policy_spec(backend, json!({"failoverOnErrors": false})), "cluster");
    let key = cluster.index.routing.all().next().unwrap().meta.key.clone();
    let reason =
        |cluster: &Cluster| cluster.common.routes.statuses(&key)[0].conditions.last().unwrap().reason;
    let mut stream = Stream::open(&mut cluster);
    let removal = gateway_route(&mut cluster, "web.test", backend);
    assert_eq!(stream.delta(&cluster), "web.test, web (0) with shop/p");
    assert_eq!(reason(&cluster), "IngressOnly");
    cluster.apply(removal);
    assert_eq!(reason(&cluster), "UnsupportedValue");
}

#[test]
fn a_backend_with_the_clusterset_name_arrives_with_its_import() {
    let mut cluster = Cluster::new();
    cluster.service("shop/cart", "10.96.0.1");
    cluster.import("shop/cart", &["west"]);
    let mut stream = Stream::open(&mut cluster);
    gateway_route(&mut cluster, "cart.test", "Service shop/cart");
    assert_eq!(stream.delta(&cluster), "cart.test, cart (0)");
    for (scope, expected) in
        [(LocalNameScope::ClusterSet, "cart (0), cart"), (LocalNameScope::Cluster, "cart (0), -import")]
    {
        super::proxies::set_local_name(&mut cluster, "shop/cart", scope);
        assert_eq!(stream.delta(&cluster), expected);
    }
}
