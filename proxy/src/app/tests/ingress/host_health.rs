//! Tests of `/healthz?host=`.

use super::*;
use sealane_ingress::config::VirtualHost;
use sealane_ingress::hostname::HostPattern;
use sealane_route::kind::ObjectKind;
use sealane_route::matches::{PathMatch, RequestMatch};

#[tokio::test]
async fn only_the_rules_that_serve_a_name_count() {
    let listeners = [Tcp, ListenerProtocol::Http].map(|protocol| listener_at(closed_address(), protocol, ""));
    let mut delta = echo_gateway(listeners.into(), &[]).await;
    let template: VirtualHost = serde_json::from_slice(&delta.virtual_hosts.pop().unwrap()).unwrap();
    // Only the wildcard and the TCP listener have a backend.
    let cases = [
        ("*.shop.test", "/api/v1", None, 200),
        ("dead.test", "", None, 503),
        ("all.shop.test", "", None, 503),
        ("api.shop.test", "/api", None, 503),
        ("other.shop.test", "/ap", None, 200),
        ("old.test", "", Some("new.test"), 200),
        ("same.test", "", Some("same.test"), 503),
    ];
    for (name, prefix, redirect, _) in cases {
        let mut host = template.clone();
        host.key.hostname = HostPattern::parse(name).unwrap();
        host.tables[0].kind = ObjectKind::HttpRoute;
        let rule = &mut host.tables[0].rules[0];
        rule.matches =
            vec![RequestMatch { path: PathMatch::Prefix(prefix.to_owned()), ..Default::default() }];
        rule.backends.retain(|_| name.starts_with('*'));
        rule.filters.redirect =
            redirect.map(|to| serde_json::from_value(serde_json::json!({"hostname": to})).unwrap());
        delta.virtual_hosts.push(serde_json::to_vec(&host).unwrap());
    }
    let ingress = TestIngress::start(delta).await;
    for (name, _, _, status) in cases {
        assert_eq!(
            ingress.health(&format!("/healthz?host={}", name.replace('*', "any"))).await,
            status,
            "{name}"
        );
    }
}

#[tokio::test]
async fn a_failed_endpoint_is_unhealthy_until_a_probe_connects() {
    let (port, app) = (closed_address(), closed_address());
    let ingress =
        TestIngress::start(gateway_delta(vec![listener_at(port, Tcp, "")], IngressSettings::default(), app))
            .await;
    let refused = async { echo(&mut TcpStream::connect(port).await?).await };
    assert!(refused.await.is_err());
    // The second round follows a failed probe.
    for _ in 0..2 {
        poll_until_ok(async || {
            let dump = get(ingress.admin, "/config").await.1;
            dump.contains("half-open").then_some(()).ok_or(dump)
        })
        .await;
        assert_eq!(ingress.health("/healthz?host=a.test").await, 503);
    }
    let _app = acceptor::bind(app).unwrap();
    poll_until_ok(async || {
        let status = ingress.health("/healthz?host=a.test").await;
        (status == 200).then_some(()).ok_or(status.to_string())
    })
    .await;
}
