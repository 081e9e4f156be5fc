//! A gateway balances the requests of a pod without a proxy, if the import asks for that.

use super::*;
use crate::role::tests::gateway_ports::{WEB, assign_source, gateway, with_gateway_port};
use std::collections::BTreeSet;

/// Pods behind west's gateway, and east's gateway in the place of the calling sidecar.
async fn behind_gateways(version: HttpVersion, behaviors: &[Behavior], by_request: bool) -> TestMesh {
    let mut mesh = start_mesh(version, Topology::Gateway, behaviors).await;
    let ConfigItem::Outbound(item) = outbound(mesh.candidates()) else { panic!("an import") };
    mesh.chain.entry = closed_address();
    let import = ConfigItem::Outbound(OutboundItem { by_request, ..item });
    let import = with_gateway_port(import, mesh.chain.entry.port(), None);
    mesh.chain.client = gateway(&mesh.chain, vec![import]).await;
    mesh
}

async fn pods_called(client: &mut Client, requests: usize) -> BTreeSet<usize> {
    let mut pods = BTreeSet::new();
    for _ in 0..requests {
        pods.insert(client.call().await.1);
    }
    pods
}

#[tokio::test]
async fn requests_spread_only_if_the_import_asks() {
    for version in VERSIONS {
        let opaque = behind_gateways(version, &[HEALTHY; 3], false).await;
        assert_eq!(pods_called(&mut Client::connect(&opaque, version).await, 30).await.len(), 1);
        let mesh = behind_gateways(version, &[HEALTHY; 3], true).await;
        let (mut client, mut pods) = (Client::connect(&mesh, version).await, BTreeSet::new());
        let spreading = async {
            while pods.len() < 3 {
                pods.extend(pods_called(&mut client, 10).await);
            }
        };
        within("requests at all pods", spreading).await;
        let callers = mesh.pods.iter().flat_map(|pod| pod.proxy.context.connections.open());
        let callers: BTreeSet<String> = callers.filter_map(|open| Some(open.peer?.to_string())).collect();
        assert_eq!(callers, BTreeSet::from([WEB.to_owned()]));
    }
}

#[tokio::test]
async fn failing_pod_loses_its_traffic() {
    let mesh = behind_gateways(HttpVersion::Http1, &[HEALTHY, FAILING], true).await;
    let mut client = Client::connect(&mesh, HttpVersion::Http1).await;
    within("50 requests without the failing pod", async {
        while pods_called(&mut client, 50).await.contains(&1) {}
    })
    .await;
}

#[tokio::test]
async fn connection_ends_when_its_source_address_is_reassigned() {
    let mesh = behind_gateways(HttpVersion::Http1, &[HEALTHY], true).await;
    let mut client = Client::connect(&mesh, HttpVersion::Http1).await;
    assert_eq!(client.call().await, (200, 0));
    assign_source(&mesh.chain.client, None);
    let Client::Http1(mut connection) = client else { panic!("an HTTP/1 client") };
    connection.expect_reset().await;
}

#[tokio::test]
async fn draining_gateway_answers_and_then_closes() {
    let mesh = behind_gateways(HttpVersion::Http1, &[HEALTHY], true).await;
    let mut connection = mesh.send(GET).await;
    assert!(!connection.read_head().await.unwrap().contains("close"));
    mesh.chain.client.context.connections.drain.begin();
    connection.send(GET).await;
    let head = connection.read_head().await.unwrap();
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("Connection: close"), "{head}");
    connection.expect_eof().await;
}
