//! What a sidecar does with the addresses of its cluster and of imports if no lookup tells it more.

use super::*;
use crate::config::items::ConfigDelta;
use crate::config::persist::ConfigStore;
use crate::role::tests::wait::skip;

const IMPORT_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 240, 0, 1));
const RESET: Result<&str, &ErrorKind> = Err(&ErrorKind::ConnectionReset);

/// 127.210.0.0/16 is a Service CIDR outside the lookup ranges, and 127.0.0.1 is a pod.
fn cluster_addresses() -> Option<wire::ClusterAddresses> {
    Some(wire::ClusterAddresses {
        import_ranges: vec!["127.240.0.0/16".to_owned()],
        ranges: vec!["127.77.0.0/16".to_owned(), "127.210.0.0/16".to_owned()],
        ipv4: [[127, 0, 0, 9], [127, 0, 0, 1]].concat(),
        ..Default::default()
    })
}

async fn start(configure: impl FnOnce(&mut wire::MeshConfig), directory: Option<&std::path::Path>) -> Mesh {
    let cluster = TestCluster::new("east");
    let agent = MockAgent::start(&cluster).await;
    configure(&mut agent.state().mesh);
    agent.state().cluster_addresses = cluster_addresses();
    let caller = Caller::start(&cluster, &agent, directory).await;
    Mesh { cluster, agent, caller }
}

/// Skips the time in which lookups wait for the agent to return.
async fn skip_grace_period() {
    skip(Duration::from_secs(6)).await;
}

#[tokio::test]
async fn egress_policy_allows_calls_inside_the_cluster_without_the_agent_also_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let node = app_at([127, 201, 0, 1].into(), "node port").await;
    let with_node = |mesh: &mut wire::MeshConfig| mesh.port_mapping_ranges.push("127.201.0.0/16".to_owned());
    let Mesh { cluster, agent, mut caller } = start(with_node, Some(directory.path())).await;
    let target_address = field::address_bytes(CLUSTER_IP);
    let ports = vec![wire::PortMapping { port: node.port().into(), target_address, target_port: 80 }];
    agent.answer(node.ip(), Kind::PortMappings(wire::PortMappings { ports }));
    assert_eq!(caller.call(app_at(node.ip(), "node").await).await.as_deref(), Ok("node"));
    agent.set_egress(&caller, wire::AccessMode::Enforce, Vec::new()).await;
    agent.stop(&caller).await;
    for is_restarted in [false, true] {
        if is_restarted {
            assert!(ConfigStore::new(directory.path()).load().is_some());
            caller = Caller::start(&cluster, &agent, Some(directory.path())).await;
        }
        skip_grace_period().await;
        for ip in [CLUSTER_IP, LOCALHOST, [127, 210, 0, 1].into()] {
            assert_eq!(caller.call(app_at(ip, "inside").await).await.as_deref(), Ok("inside"), "{ip}");
        }
        assert_eq!(caller.call(node).await.as_deref(), Ok("node port"));
        // The first one is in the lookup ranges, next to a pod.
        for ip in [[127, 0, 0, 2], [127, 200, 0, 1]] {
            assert_eq!(caller.call(app_at(ip.into(), "outside").await).await.as_deref(), RESET, "{ip:?}");
        }
    }
}

#[tokio::test]
async fn without_the_agent_a_node_port_needs_no_rule_but_a_refused_endpoint_stays_refused() {
    let mesh = start(|mesh| mesh.port_mapping_ranges.push("127.201.0.0/16".to_owned()), None).await;
    let (node_port, ssh) =
        (app_at([127, 201, 0, 1].into(), "node port").await, app_at([127, 201, 0, 1].into(), "ssh").await);
    let endpoint = |last, host| wire::OutsideEndpoint {
        cluster_ip: vec![127, 210, 0, last],
        address: vec![192, 0, 2, host],
        port: 80,
    };
    mesh.agent.state().cluster_addresses = cluster_addresses().map(|known| wire::ClusterAddresses {
        mapped_ports: vec![wire::MappedPorts {
            ipv4: vec![127, 201, 0, 1],
            ipv6: Vec::new(),
            ports: vec![node_port.port().into()],
        }],
        outside_endpoints: vec![endpoint(1, 1), endpoint(2, 2)],
        ..known
    });
    mesh.agent.set_egress_policy(&mesh.caller, super::strict::policy(&["192.0.2.1/32"])).await;
    mesh.agent.stop(&mesh.caller).await;
    skip_grace_period().await;
    assert_eq!(mesh.caller.call(node_port).await.as_deref(), Ok("node port"));
    assert_eq!(mesh.caller.call(ssh).await.as_deref(), RESET);
    assert_eq!(
        mesh.caller.call(app_at([127, 210, 0, 1].into(), "allowed").await).await.as_deref(),
        Ok("allowed")
    );
    assert_eq!(mesh.caller.call(app_at([127, 210, 0, 2].into(), "refused").await).await.as_deref(), RESET);
}

#[tokio::test]
async fn unknown_address_of_the_service_cidr_is_looked_up_or_refused() {
    let mesh = start(|mesh| mesh.refuse_unknown = true, None).await;
    let first = app_at([127, 210, 0, 1].into(), "kube-proxy").await;
    let endpoints = vec![plaintext(greeting_app("endpoint").await)];
    mesh.agent.answer(first.ip(), Kind::Service(local_service(first.port(), endpoints)));
    assert_eq!(mesh.caller.call(first).await.as_deref(), Ok("endpoint"));
    mesh.agent.stop(&mesh.caller).await;
    skip_grace_period().await;
    assert_eq!(mesh.caller.call(app_at([127, 210, 0, 2].into(), "plaintext").await).await.as_deref(), RESET);
}

#[tokio::test]
async fn call_to_the_range_of_imports_is_never_forwarded_unchanged() {
    for needs_lookup in [false, true] {
        let range = needs_lookup.then(|| "127.240.0.0/16".to_owned());
        let mesh = start(|mesh| mesh.lookup_ranges.extend(range), None).await;
        assert_eq!(mesh.caller.call(app_at(IMPORT_IP, "plaintext").await).await.as_deref(), RESET);
        mesh.agent.stop(&mesh.caller).await;
        skip_grace_period().await;
        let new_import = app_at([127, 240, 0, 2].into(), "plaintext").await;
        assert_eq!(mesh.caller.call(new_import).await.as_deref(), RESET);
    }
}

#[tokio::test]
async fn sidecar_of_an_unmeshed_pod_refuses_only_the_range_of_imports() {
    let context = TestProxy::new(&TestCluster::new("east"), WEB).context;
    let (revision, cluster_addresses) = (Some(Default::default()), cluster_addresses());
    let change = ConfigDelta::parse(wire::ProxyDelta { revision, cluster_addresses, ..Default::default() });
    context.current.store(SnapshotBuilder::new(context.identity.clone()).apply(change.unwrap()));
    assert_eq!(call(&context, app_at(IMPORT_IP, "plaintext").await).await.as_deref(), RESET);
    assert_eq!(call(&context, app_at(CLUSTER_IP, "local").await).await.as_deref(), Ok("local"));
}
