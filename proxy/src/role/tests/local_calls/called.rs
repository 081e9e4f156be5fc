//! The called side of local calls.

use super::*;
use crate::authz::mtls::MtlsMode;
use crate::config::snapshot::{ConfigSnapshot, tls_name};
use crate::connections::RevocationReason;
use crate::inbound::revocation::run_revocation;
use crate::tls::client;
use crate::tls::expected_peer::TlsTerminator;
use sealane_core::net::sni::ServerName;

/// A policy that allows only callers from `namespace`.
fn only(namespace: &str, mode: PolicyMode) -> AccessTable {
    let rules = vec![AccessRule { namespaces: vec![namespace.to_owned()], ..AccessRule::default() }];
    AccessTable::from_iter([AccessPolicy::new(format!("shop/only-{namespace}"), mode, rules)])
}

/// Makes a local call on a dedicated connection, from a pod of `from` to a proxy of `to`.
async fn call_dedicated(
    from: &TestCluster,
    to: &TestCluster,
    proxy: SocketAddr,
    port: u16,
) -> Result<String, String> {
    let accepted = [to.id(CART), to.id("sealane/gateway")].into();
    let tls = client::config(&from.ca.identity(WEB), to.ca.bundle(), accepted, TlsTerminator::Any);
    let (tls, name) = (client::without_sessions(&tls), tls_name(&ServerName::Pod(port)).unwrap());
    let dialer = client::Dialer {
        name,
        tls,
        mark: None,
        on_kubernetes: false,
        link: None,
        dns: sealane_runtime::egress::DnsCache::system(),
    };
    let dialled =
        dialer.dial(&gateway_address(proxy), &Default::default(), Instant::now() + WAIT_TIMEOUT).await;
    let (mut stream, mut received) = (dialled.map_err(|error| error.to_string())?.0, String::new());
    stream.read_to_string(&mut received).await.map_err(|error| error.to_string())?;
    Ok(received)
}

/// Both ends of an open call through [`SERVICE`].
async fn open_call(mesh: &Mesh, app: &TcpListener) -> (TcpStream, TcpStream) {
    let mut client = connect(&mesh.caller.context, SERVICE).await;
    client.write_u8(1).await.unwrap();
    let (mut server, _) = app.accept().await.unwrap();
    server.read_u8().await.unwrap();
    (client, server)
}

#[tokio::test]
async fn caller_of_another_cluster_is_refused() {
    let (east, west) = (TestCluster::new("east"), TestCluster::new("west"));
    let mut pod = Pod::start(&east, greeting_app("cart").await).await;
    let export = inbound(vec![target(ENDPOINT, None, pod.app)], &["east", "west"]);
    pod.proxy.apply(vec![ConfigItem::Peer(west.peer(false)), export]);
    for port in [pod.app.port(), greeting_app("cart").await.port()] {
        assert_eq!(call_dedicated(&east, &east, pod.sidecar, port).await.as_deref(), Ok("cart"));
        assert!(call_dedicated(&west, &east, pod.sidecar, port).await.is_err());
    }
}

#[tokio::test]
async fn gateways_unmeshed_pods_and_proxy_ports_refuse_local_calls() {
    let (east, app) = (TestCluster::new("east"), greeting_app("cart").await);
    let own = vec![SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), app.port())];
    let mut proxies = [
        TestProxy::new(&east, "sealane/gateway"),
        TestProxy::new(&east, CART),
        TestProxy::with(east.ca.identity(CART), &east, own),
    ];
    for proxy in &mut proxies {
        proxy.apply(vec![ConfigItem::Peer(east.peer(true))]);
    }
    let [gateway, unmeshed, listening] = &mut proxies;
    gateway.enable_mesh();
    listening.enable_mesh();
    for (proxy, address, direction, reason) in [
        (&*gateway, gateway.gateway(ListenerLimits::default()).await, "gateway", "only the sidecar"),
        (&*unmeshed, unmeshed.sidecar().await, "inbound", "only the sidecar"),
        (&*listening, listening.sidecar().await, "inbound", "belongs to the proxy"),
    ] {
        assert!(call_dedicated(&east, &east, address, app.port()).await.is_err());
        let record = last_connection(&proxy.context, direction);
        assert!(record["reason"].as_str().unwrap().contains(reason), "{record}");
    }
}

#[tokio::test]
async fn sidecar_dials_the_pod_address_also_in_strict_mode() {
    let (east, app) = (TestCluster::new("east"), app_at([127, 0, 0, 2].into(), "cart").await);
    let mut pod = Pod::start(&east, greeting_app("loopback").await).await;
    pod.proxy.set_mesh(Some(MeshItem { addresses: vec![app.ip()], ..MeshItem::default() }));
    pod.proxy
        .context
        .current
        .store(ConfigSnapshot { mtls: MtlsMode::Strict, ..pod.proxy.builder().snapshot() });
    assert_eq!(call_dedicated(&east, &east, pod.sidecar, app.port()).await.as_deref(), Ok("cart"));
    assert!(call_dedicated(&east, &east, pod.sidecar, pod.app.port()).await.is_err());
}

#[tokio::test]
async fn policy_denies_or_audits_local_calls() {
    let mesh = Mesh::start().await;
    let mut pod = Pod::start(&mesh.cluster, greeting_app("cart").await).await;
    let unlisted = greeting_app("cart").await;
    mesh.set_endpoints(vec![pod.endpoint()]);
    mesh.agent.answer(LOCALHOST, pod.answer());
    // The first round meets the policy in the handshake, and the last one on a stream of a pooled session.
    for (namespace, mode, is_allowed) in [
        ("pay", PolicyMode::Enforce, false),
        ("shop", PolicyMode::Enforce, true),
        ("pay", PolicyMode::Audit, true),
        ("pay", PolicyMode::Enforce, false),
    ] {
        pod.set_policies(only(namespace, mode));
        for to in [SERVICE, unlisted] {
            assert_eq!(mesh.caller.call(to).await.is_ok(), is_allowed, "{namespace} {mode:?} {to}");
        }
    }
    let audit = &pod.proxy.context.metrics.authz_audit;
    assert!(audit.refused.get() >= 4);
    assert_eq!(audit.passed.get(), 2);
}

#[tokio::test]
async fn open_connection_is_revoked_by_a_policy_or_when_the_pod_leaves_the_mesh() {
    for reason in [RevocationReason::AccessDenied, RevocationReason::PodLeftMesh] {
        let (mesh, (listener, app)) = (Mesh::start().await, listener().await);
        let mut pod = Pod::start(&mesh.cluster, app).await;
        mesh.set_endpoints(vec![pod.endpoint()]);
        tokio::spawn(run_revocation(Arc::clone(&pod.proxy.context), Duration::ZERO));
        let (mut client, mut server) = open_call(&mesh, &listener).await;
        // Let several revocation checks run: the Service is not exported, and that must not end the connection.
        advance(Duration::from_millis(250)).await;
        server.write_u8(2).await.unwrap();
        client.read_u8().await.unwrap();
        if reason == RevocationReason::AccessDenied {
            pod.set_policies(only("pay", PolicyMode::Enforce));
        } else {
            pod.proxy.set_mesh(None);
        }
        let end = timeout(WAIT_TIMEOUT, client.read_u8()).await.unwrap();
        assert_eq!(end.unwrap_err().kind(), ErrorKind::ConnectionReset);
        assert_eq!(pod.proxy.connections("inbound", 1).await[0]["reason"], reason.message());
    }
}

#[tokio::test]
async fn bulk_transfer_migrates_to_a_dedicated_connection() {
    let (mesh, (listener, app)) = (Mesh::start().await, listener().await);
    let pod = Pod::start(&mesh.cluster, app).await;
    mesh.set_endpoints(vec![pod.endpoint()]);
    let (mut client, mut server) = open_call(&mesh, &listener).await;
    let sent: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
    let sessions = &pod.proxy.context.metrics.sessions;
    for _ in 0..2 {
        let mut received = vec![0; sent.len()];
        tokio::try_join!(server.write_all(&sent), client.read_exact(&mut received)).unwrap();
        assert!(received == sent);
        eventually("the transfer migrates", || sessions.total_migrated(TrafficDirection::Inbound) == 1).await;
    }
}
