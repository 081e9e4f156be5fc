//! What a sidecar learns about the endpoints that are no pods, and about mapped ports, with and without a lookup.

use super::*;
use crate::egress_status::{ProxyEgressGaps, egress_statuses};
use crate::index::IndexedEgressPolicy;

fn strict_policy(rules: Value) -> IndexedObject {
    let object = json!({"metadata": {"namespace": "shop", "name": "out"}, "spec": {"strict": ["ServiceEndpoints"], "rules": rules}});
    let (key, policy) =
        IndexedEgressPolicy::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
    IndexedObject::EgressPolicy(key, policy)
}

#[test]
fn only_the_address_of_a_pod_is_inside() {
    let listed = json!([
        endpoint_of("plain", "10.1.0.1"),
        endpoint_of("host", "10.9.0.2"),
        {"addresses": ["10.1.0.3"]},
        {"addresses": ["192.0.2.4"]},
        endpoint_of("plain", "192.0.2.5"),
        endpoint_of("pending", "192.0.2.6"),
        {"addresses": ["10.9.0.7"], "targetRef": {"kind": "Pod", "namespace": "ops", "name": "host"}},
    ]);
    let plain = |name, address, edit: fn(&mut Value)| {
        pod(name, address, |pod| {
            pod["metadata"]["annotations"] = json!({});
            edit(pod);
        })
    };
    let index = cluster([
        service(|_| ()),
        slice("web-1", "web", listed),
        plain("plain", "10.1.0.1", |_| ()),
        plain("host", "10.9.0.2", |pod| pod["spec"]["hostNetwork"] = json!(true)),
        plain("other", "10.1.0.3", |pod| pod["metadata"]["namespace"] = json!("ops")),
        plain("pending", "10.1.0.6", |pod| pod["status"] = json!({})),
        plain("host", "10.9.0.7", |pod| {
            (pod["metadata"]["namespace"], pod["spec"]["hostNetwork"]) = (json!("ops"), json!(true))
        }),
    ]);
    let Some(Kind::Service(service)) = lookup(&index, CLUSTER_IP) else { panic!("not a Service") };
    let marked = |is_outside| {
        let endpoints = service.ports[0].endpoints.iter().filter(|endpoint| endpoint.outside == is_outside);
        Vec::from_iter(endpoints.map(|endpoint| endpoint.address[3]))
    };
    assert_eq!([false, true].map(marked), [vec![1, 3, 2], vec![7, 4, 5, 6]]);
}

#[test]
fn a_strict_policy_adds_the_outside_endpoints_to_the_saved_addresses_and_marks_their_node_port() {
    let node = NodeInfo { all_addresses: vec![ip("10.9.0.1")], ..NodeInfo::default() };
    let mut index = cluster([
        IndexedObject::Node("n0".to_owned(), node),
        service(|service| service["spec"]["ports"][0]["nodePort"] = json!(30_080)),
        slice("web-1", "web", json!([{"addresses": ["192.0.2.4"]}])),
        pod("agent", "10.1.0.1", |pod| {
            pod["spec"]["containers"] =
                json!([{"name": "a", "ports": [{"containerPort": 80, "hostPort": 8126}]}]);
        }),
    ]);
    let saved = |index: &ClusterIndex| {
        let addresses = index.cluster_addresses(&[], &own().network);
        (addresses.mapped_ports, addresses.outside_mapped_ports, addresses.outside_endpoints)
    };
    let mapped = |ports| vec![wire::MappedPorts { ipv4: vec![10, 9, 0, 1], ipv6: Vec::new(), ports }];
    assert_eq!(saved(&index), (mapped(vec![8126, 30_080]), Vec::new(), Vec::new()));

    put(&mut index, strict_policy(json!([])));
    let endpoint =
        wire::OutsideEndpoint { cluster_ip: vec![10, 96, 0, 1], address: vec![192, 0, 2, 4], port: 8080 };
    assert_eq!(saved(&index), (mapped(vec![8126]), mapped(vec![30_080]), vec![endpoint]));
}

#[test]
fn a_strict_policy_reports_a_service_that_forwards_udp_to_a_forbidden_endpoint() {
    let allowing = json!([{"addresses": ["192.0.2.0/24"], "protocol": "UDP"}]);
    for (port, rules, is_reported) in [(443, json!([]), true), (53, json!([]), false), (443, allowing, false)]
    {
        let object = json!({"metadata": {"name": "web-1", "namespace": "shop", "labels": {SERVICE_LABEL: "web"}}, "addressType": "IPv4",
            "ports": [{"name": "dns", "port": port, "protocol": "UDP"}], "endpoints": [{"addresses": ["192.0.2.4"]}]});
        let (key, slice) =
            SliceInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
        let index = cluster([service(|_| ()), IndexedObject::Slice(key, slice), strict_policy(rules)]);
        let (_, status) =
            egress_statuses(&index, &ProxyEgressGaps::default(), &Default::default()).pop_first().unwrap();
        assert_eq!(status.conditions[1].reason.contains("UdpServiceEndpoints"), is_reported, "{port}");
    }
}

#[test]
fn the_ranges_of_nodes_are_exact_in_a_small_cluster_and_cover_a_large_one() {
    let ranges = |count: usize| {
        let nodes = (0..count).map(|at| {
            let all_addresses = vec![
                ip(&format!("10.9.{}.{}", at / 100, at % 100 * 2)),
                ip(&format!("203.0.113.{}", at % 256)),
            ];
            IndexedObject::Node(format!("n{at}"), NodeInfo { all_addresses, ..NodeInfo::default() })
        });
        Vec::from_iter(cluster(nodes).node_ranges().iter().map(ToString::to_string))
    };
    assert_eq!([2, 800].map(ranges), [vec!["10.9.0.0/32", "10.9.0.2/32"], vec!["10.9.0.0/21"]]);
}

#[test]
fn the_ranges_of_nodes_include_shared_and_reserved_addresses() {
    let all_addresses = ["100.64.3.4", "100.128.0.1", "240.0.0.9"].map(ip).to_vec();
    let node = IndexedObject::Node("n1".to_owned(), NodeInfo { all_addresses, ..NodeInfo::default() });
    let ranges = Vec::from_iter(cluster([node]).node_ranges().iter().map(ToString::to_string));
    assert_eq!(ranges, ["100.64.3.4/32", "240.0.0.9/32"]);
}
