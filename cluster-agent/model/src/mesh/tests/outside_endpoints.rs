//! What a sidecar learns about the endpoints that are no pods, and about mapped ports, with and without a lookup.

use super::*;
use crate::index::IndexedEgressPolicy;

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
fn a_strict_policy_adds_the_outside_endpoints_to_the_saved_addresses_and_removes_their_node_port() {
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
        (addresses.mapped_ports, addresses.outside_endpoints)
    };
    let mapped = |ports| vec![wire::MappedPorts { ipv4: vec![10, 9, 0, 1], ipv6: Vec::new(), ports }];
    assert_eq!(saved(&index), (mapped(vec![8126, 30_080]), Vec::new()));

    let object = json!({"metadata": {"namespace": "shop", "name": "out"}, "spec": {"strict": ["ServiceEndpoints"], "rules": []}});
    let (key, policy) =
        IndexedEgressPolicy::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
    put(&mut index, IndexedObject::EgressPolicy(key, policy));
    let endpoint =
        wire::OutsideEndpoint { cluster_ip: vec![10, 96, 0, 1], address: vec![192, 0, 2, 4], port: 8080 };
    assert_eq!(saved(&index), (mapped(vec![8126]), vec![endpoint]));
}
