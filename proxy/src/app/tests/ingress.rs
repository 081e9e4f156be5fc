//! Tests of the listeners of an ingress.

mod fixture;
mod host_health;

use super::*;
use crate::config::items::ConfigDelta;
use crate::config::items::ingress::IngressItems;
use crate::role::tests::wait::settle;
use crate::role::tests::{assert_round_trip, echo_at_end};
use fixture::*;
use rustls::HandshakeKind::{self, Full, Resumed};
use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use sealane_core::diagnostics::data_path::PeerRefusalReason;
use sealane_ingress::config::ListenerProtocol::{self, Tcp, TlsPassthrough, TlsTerminate};
use sealane_ingress::config::{BackendRoots, BackendTls, ClientValidation, GatewayConfig, Listener};
use sealane_ingress::settings::IngressSettings;
use sealane_trust::tls::web_client_provider;
use std::io;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

async fn echo_gateway(
    listeners: Vec<Listener>,
    certificates: &[&wire::IngressCertificate],
) -> wire::IngressDelta {
    let certificates = certificates.iter().copied().cloned().collect();
    wire::IngressDelta {
        certificates,
        ..gateway_delta(listeners, IngressSettings::default(), echo_at_end().await)
    }
}

#[tokio::test]
async fn the_server_name_selects_the_listener_and_its_certificate() {
    let (port, exact, other) = (closed_address(), certificate("a.shop.test"), certificate("other.test"));
    let wildcard = certificate_with("*.shop.test", &rcgen::PKCS_RSA_SHA256);
    let mismatched = wire::IngressCertificate { key: other.key.clone(), ..certificate("bad.shop.test") };
    let mut listeners =
        ["*.shop.test", "a.shop.test", "bad.shop.test"].map(|host| listener_at(port, TlsTerminate, host));
    listeners[0].certificates.insert(0, other.name.clone());
    let ingress =
        TestIngress::start(echo_gateway(listeners.into(), &[&exact, &wildcard, &other, &mismatched]).await)
            .await;
    for version in [&TLS12, &TLS13] {
        for (server, name) in [(&exact, "A.shop.test"), (&wildcard, "b.shop.test")] {
            let client = client(version, server, None);
            assert_eq!(call(&client, port, name).await, Some(Full), "{version:?} {name}");
            assert_eq!(call(&client, port, name).await, Some(Resumed), "{version:?} {name}");
        }
    }
    for (server, name, reason) in
        [(&wildcard, "bad.shop.test", "no_certificate"), (&other, "other.test", "no_listener")]
    {
        assert_eq!(call(&client(&TLS13, server, None), port, name).await, None);
        ingress.expect_refusal(reason).await;
        assert_eq!(ingress.health(&format!("/healthz?host={name}")).await, 503);
    }
    eventually("the bad key is reported", || ingress.report().1.contains("cannot use bad.shop.test")).await;
}

#[tokio::test]
async fn a_renewal_keeps_connections_and_a_bad_one_keeps_the_certificate() {
    let (port, old, new) = (closed_address(), certificate("a.test"), certificate("a.test"));
    let mut ingress =
        TestIngress::start(echo_gateway(vec![listener_at(port, TlsTerminate, "a.test")], &[&old]).await)
            .await;
    let mut open = connect(&client(&TLS13, &old, None), port, "a.test").await.unwrap();
    let invalid = wire::IngressCertificate { name: new.name.clone(), ..Default::default() };
    let client = client(&TLS13, &new, None);
    for (sent, handshake) in [(new, Full), (invalid, Resumed)] {
        ingress.change(wire::IngressDelta { certificates: vec![sent], ..Default::default() }).await;
        assert_eq!(call(&client, port, "a.test").await, Some(handshake));
    }
    ingress.change(wire::IngressDelta { deleted_certificates: vec![old.name], ..Default::default() }).await;
    assert_eq!(call(&client, port, "a.test").await, None);
    assert_eq!(ingress.health("/healthz").await, 503);
    echo(&mut open).await.unwrap();
}

#[tokio::test]
async fn a_session_ticket_never_replaces_a_client_certificate() {
    let [server, known, unknown] = ["a.test", "known.test", "unknown.test"].map(certificate);
    let ports = [(); 4].map(|()| closed_address());
    let [public, strict, optional, rootless] = ports;
    let mut listeners = ports.map(|port| listener_at(port, TlsTerminate, "a.test"));
    let roots = sealane_trust::pem::encode("CERTIFICATE", &known.chain[0]);
    for (at, roots, is_optional) in [(1, roots.clone(), false), (2, roots, true), (3, String::new(), false)] {
        listeners[at].client_validation = Some(ClientValidation { roots, is_optional });
    }
    let mut ingress = TestIngress::start(echo_gateway(listeners.to_vec(), &[&server]).await).await;
    for version in [&TLS12, &TLS13] {
        for (own, verdict) in [(None, None), (Some(&unknown), None), (Some(&known), Some(Full))] {
            let client = client(version, &server, own);
            for (port, expected) in [
                (public, Some(Full)),
                (strict, verdict),
                (strict, verdict),
                (optional, Some(Full)),
                (rootless, None),
            ] {
                assert_eq!(call(&client, port, "a.test").await, expected, "{version:?} {port} of {ports:?}");
            }
        }
    }
    let anonymous = client(&TLS13, &server, None);
    assert_eq!(call(&anonymous, public, "a.test").await, Some(Full));
    listeners[0].client_validation = listeners[1].client_validation.take();
    ingress.change(echo_gateway(listeners.into(), &[]).await).await;
    assert_eq!(call(&anonymous, public, "a.test").await, None);
}

#[tokio::test]
async fn tls_reaches_a_backend_by_passthrough_or_by_a_backend_tls_policy() {
    let (outer, inner, server) = (closed_address(), closed_address(), certificate("a.test"));
    let _backend =
        TestIngress::start(echo_gateway(vec![listener_at(inner, TlsTerminate, "a.test")], &[&server]).await)
            .await;
    let plaintext = closed_address();
    let delta = |hostname: &str| {
        let listeners = vec![listener_at(outer, TlsPassthrough, "a.test"), listener_at(plaintext, Tcp, "")];
        let mut delta = gateway_delta(listeners, IngressSettings::default(), inner);
        let policy = BackendTls {
            policy: "shop/cart".to_owned(),
            hostname: "a.test".to_owned(),
            roots: BackendRoots::Given(sealane_trust::pem::encode("CERTIFICATE", &server.chain[0])),
            dns_names: vec![hostname.to_owned()],
            uris: Vec::new(),
            client_certificate: None,
        };
        delta.backends[0].tls.insert(80, serde_json::to_vec(&policy).unwrap());
        delta
    };
    let mut ingress = TestIngress::start(delta("a.test")).await;
    assert_eq!(call(&client(&TLS13, &server, None), outer, "a.test").await, Some(Full));
    assert_round_trip(plaintext).await;
    ingress.change(delta("other.test")).await;
    assert!(echo(&mut TcpStream::connect(plaintext).await.unwrap()).await.is_err());
}

#[tokio::test]
async fn ports_and_health_follow_the_configuration() {
    let (first, second) = (closed_address(), closed_address());
    let occupant = acceptor::bind(second).unwrap();
    let mut ingress = TestIngress::start(echo_gateway(vec![listener_at(first, Tcp, "")], &[]).await).await;
    let mut open = TcpStream::connect(first).await.unwrap();
    assert_round_trip(first).await;
    ingress.change(echo_gateway(vec![listener_at(second, Tcp, "")], &[]).await).await;
    eventually("the port is reported", || ingress.report().1.contains(&format!("cannot listen on {second}")))
        .await;
    eventually("the first port is closed", || std::net::TcpStream::connect(first).is_err()).await;
    assert_eq!(ingress.health("/healthz").await, 503);
    echo(&mut open).await.unwrap();
    drop(occupant);
    eventually("the port is bound", || ingress.report().1.is_empty()).await;
    assert_eq!(ingress.health("/healthz?host=a.test").await, 200);
    ingress.change(endpoints_delta(&[])).await;
    for (path, status) in
        [("/healthz", 200), ("/healthz?host=a.test", 503), ("/healthz?host=", 400), ("/metrics", 404)]
    {
        assert_eq!(ingress.health(path).await, status, "{path}");
    }
    ingress.change(endpoints_delta(&[echo_at_end().await])).await;
    ingress.drain.leave();
    assert_eq!((ingress.health("/healthz").await, get(ingress.admin, "/readyz").await.0), (503, 503));
    assert_round_trip(second).await;
}

#[tokio::test]
async fn a_drained_gateway_fails_only_its_health_check_also_after_a_restart() {
    let port = closed_address();
    let mut ingress = TestIngress::start(echo_gateway(vec![listener_at(port, Tcp, "")], &[]).await).await;
    let drained = |is_drained| wire::IngressDelta { is_drained, ..Default::default() };
    for (is_drained, status) in [(true, 503), (false, 200), (true, 503)] {
        ingress.change(drained(is_drained)).await;
        assert_eq!(
            [ingress.health("/healthz").await, ingress.health("/healthz?host=a.test").await],
            [status; 2]
        );
    }
    let saved = ConfigStore::with_keys(&ingress.setup.directory.path().join("keys"));
    let is_saved =
        |(_, delta): (_, crate::config::encoded::SplitDelta)| delta.rest.version == ingress.version;
    eventually("the drain is saved", || saved.load().is_some_and(is_saved)).await;
    ingress.setup.stop.cancel();
    ingress.restart().await;
    assert_eq!((ingress.health("/healthz").await, get(ingress.admin, "/readyz").await.0), (503, 200));
    assert_round_trip(port).await;
}

#[tokio::test]
async fn a_gateway_without_routes_is_ready_but_not_healthy() {
    let routed = echo_gateway(vec![listener_at(closed_address(), Tcp, "")], &[]).await;
    let mut ingress =
        TestIngress::start(wire::IngressDelta { virtual_hosts: Vec::new(), ..routed.clone() }).await;
    assert_eq!((ingress.health("/healthz").await, get(ingress.admin, "/readyz").await.0), (503, 200));
    ingress.change(routed).await;
    assert_eq!(ingress.health("/healthz").await, 200);
}

#[tokio::test]
async fn limits_count_the_address_in_a_proxy_header_only_from_a_trusted_peer() {
    let (port, app) = (closed_address(), echo_at_end().await);
    let trusting = |range: &str| {
        let settings = IngressSettings {
            trusted_proxies: vec![range.to_owned()],
            proxy_protocol: true,
            max_connections: 2,
            max_connections_per_source: 1,
            ..IngressSettings::default()
        };
        gateway_delta(vec![listener_at(port, Tcp, "")], settings, app)
    };
    let from = async |host: u8| {
        let mut stream = TcpStream::connect(port).await.unwrap();
        let header = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"[..], &[192, 0, 2, host], &[0; 8]].concat();
        stream.write_all(&header).await.unwrap();
        settle().await;
        stream
    };
    let mut ingress = TestIngress::start(trusting("127.0.0.0/8")).await;
    let mut first = from(1).await;
    assert!(echo(&mut from(1).await).await.is_err());
    ingress.expect_refusal("too_many_of_source").await;
    let mut second = from(2).await;
    assert!(echo(&mut from(3).await).await.is_err());
    ingress.expect_refusal("too_many_connections").await;
    echo(&mut first).await.unwrap();
    echo(&mut second).await.unwrap();
    ingress.change(trusting("10.0.0.0/8")).await;
    let _forged = from(4).await;
    let second = async { echo(&mut TcpStream::connect(port).await?).await };
    assert!(second.await.is_err(), "both connections count for the peer itself");
}

#[tokio::test]
async fn the_handshake_rate_applies_only_to_tls_ports() {
    let (tls, tcp) = (closed_address(), closed_address());
    let listeners = vec![listener_at(tls, TlsPassthrough, ""), listener_at(tcp, Tcp, "")];
    let settings = IngressSettings { max_handshakes_per_second_per_source: 0, ..IngressSettings::default() };
    let ingress = TestIngress::start(gateway_delta(listeners, settings, echo_at_end().await)).await;
    let _refused = TcpStream::connect(tls).await;
    ingress.expect_refusal("source_too_fast").await;
    assert_round_trip(tcp).await;
}

#[tokio::test]
async fn it_restarts_without_the_agent_and_saves_keys_only_in_the_key_directory() {
    let (port, server) = (closed_address(), certificate("a.test"));
    let mut ingress =
        TestIngress::start(echo_gateway(vec![listener_at(port, TlsTerminate, "a.test")], &[&server]).await)
            .await;
    ingress.setup.stop.cancel();
    ingress.restart().await;
    assert_eq!(get(ingress.admin, "/readyz").await.0, 200);
    assert_eq!(call(&client(&TLS13, &server, None), port, "a.test").await, Some(Full));

    let [state, keys] = ["state", "keys"].map(|name| ingress.setup.directory.path().join(name));
    let (welcome, delta) = ConfigStore::with_keys(&keys).load().unwrap();
    let without_keys = ConfigStore::new(&state);
    assert!(without_keys.load().is_none());
    let items = IngressItems::merge(None, delta.rest.ingress.clone().unwrap(), true).unwrap();
    assert!(without_keys.save(&welcome, delta.rest, &[], Some(&items)) && without_keys.load().is_none());
}

#[tokio::test]
async fn a_change_of_endpoints_keeps_the_router_the_pools_and_the_health() {
    let mut builder =
        SnapshotBuilder::new(crate::tls::tests::identity("west.test", "ns/shop/sa/sealane-ingress-public"));
    builder.set_cluster("west".parse().unwrap());
    let mut apply = |delta| {
        let ingress = Some(IngressItems::merge(builder.ingress_items(), delta, false).unwrap());
        builder.apply(ConfigDelta { ingress, ..ConfigDelta::default() }).ingress.unwrap()
    };
    let [port, kept, added] = [1, 2, 3].map(|port| SocketAddr::new(LOCALHOST, port));
    let before = apply(gateway_delta(vec![listener_at(port, Tcp, "")], IngressSettings::default(), kept));
    let after = apply(endpoints_delta(&[kept, added]));
    assert!(Arc::ptr_eq(&before.router, &after.router));
    assert!(Arc::ptr_eq(&before.request_limiter, &after.request_limiter));
    let [old, new] = [&before, &after].map(|ingress| &ingress.backends.values().next().unwrap().ports[&80]);
    assert_eq!(new.choices.len(), 2);
    assert!(Arc::ptr_eq(&old.health, &new.health));
    let [old, new] = [old, new].map(|port| &port.choices[0].dial.as_ref().unwrap().pool);
    assert!(Arc::ptr_eq(old, new));
}

#[tokio::test]
async fn the_previous_routes_keep_the_previous_policies() {
    use sealane_route::access::{AccessPolicy, PolicyMode};
    let mut builder =
        SnapshotBuilder::new(crate::tls::tests::identity("west.test", "ns/shop/sa/sealane-ingress-public"));
    let policy = AccessPolicy {
        name: "shop/edge".to_owned(),
        mode: PolicyMode::Enforce,
        rules: Vec::new(),
        route: None,
    };
    let snapshots = [Some(policy), None].map(|policy| {
        let delta = gateway_delta(Vec::new(), IngressSettings::default(), SocketAddr::new(LOCALHOST, 1));
        let ingress = Some(IngressItems::merge(None, delta, false).unwrap());
        builder.apply(ConfigDelta {
            ingress,
            own_access: Some(policy.into_iter().collect()),
            ..ConfigDelta::default()
        })
    });
    assert_eq!(snapshots.map(|snapshot| snapshot.own_access.table().is_empty()), [false, true]);
}

#[tokio::test]
async fn readiness_needs_a_gateway_but_no_listener() {
    let delta = |is_missing| {
        let config = GatewayConfig { is_missing, ..GatewayConfig::default() };
        wire::IngressDelta { gateway: Some(serde_json::to_vec(&config).unwrap()), ..Default::default() }
    };
    let mut ingress = TestIngress::stopped(delta(true)).await;
    ingress.version += 1;
    let (address, agent, version) = (ingress.admin, Arc::clone(&ingress.setup.agent), ingress.version);
    let create_gateway = async {
        eventually("the first delta is applied", || !agent.applied.lock().unwrap().is_empty()).await;
        poll_until_ok(async || {
            let (status, body) = get(address, "/readyz").await;
            assert_eq!(status, 503);
            body.contains("does not serve this proxy's Gateway").then_some(()).ok_or(body)
        })
        .await;
        send_delta(&agent, version, delta(false)).await;
    };
    tokio::join!(ingress.restart(), create_gateway);
    assert_eq!(get(address, "/readyz").await.0, 200);
    ingress.change(delta(true)).await;
    assert_eq!(get(address, "/readyz").await.0, 503);
}

#[tokio::test]
async fn a_client_gets_the_classical_key_exchange_that_it_prefers_without_a_retry() {
    use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519};
    let (port, own) = (closed_address(), certificate("a.test"));
    let gateway = echo_gateway(vec![listener_at(port, TlsTerminate, "a.test")], &[&own]).await;
    let _ingress = TestIngress::start(gateway).await;
    for kx_groups in
        [vec![X25519, SECP384R1], vec![SECP256R1, SECP384R1], vec![SECP384R1, X25519], vec![SECP384R1]]
    {
        let provider = CryptoProvider { kx_groups: kx_groups.clone(), ..web_client_provider() };
        let client = client_with_provider(provider, &TLS13, &own, None);
        assert_eq!(call(&client, port, "a.test").await, Some(Full), "{kx_groups:?}");
    }
}

#[tokio::test]
async fn a_client_that_rejects_the_certificate_is_reported() {
    let (port, other) = (closed_address(), certificate("other.test"));
    let mut listener = listener_at(port, TlsTerminate, "a.test");
    listener.certificates = vec![other.name.clone()];
    let gateway = echo_gateway(vec![listener], &[&other]).await;
    let mut ingress = TestIngress::stopped(gateway).await;
    ingress.setup.agent.accepts_stats.store(true, Ordering::Relaxed);
    ingress.restart().await;
    assert!(connect(&client(&TLS13, &other, None), port, "a.test").await.is_err());
    let is_reported = || {
        let reports = ingress.setup.agent.stats.lock().unwrap();
        let mut refusals =
            reports.iter().flat_map(|report| &report.data_path).flat_map(|report| &report.refusals);
        refusals.any(|refusal| refusal.reason == PeerRefusalReason::CertificateRejected)
    };
    eventually("the rejection is reported", is_reported).await;
}
