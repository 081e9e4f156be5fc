//! Tests of the messages that the proxy sends.

use super::*;

#[test]
fn errors_are_reported_at_once_and_other_reports_are_coalesced() {
    let applied = |version, error: &str| {
        Some(wire::ProxyApplied { version, error: error.to_owned(), ..wire::ProxyApplied::default() })
    };
    let now = Instant::now();
    let mut report = ReportThrottle { applied: applied(1, ""), error: String::new(), next: now };
    assert_eq!(report.due(now), applied(1, ""));
    for version in 2..5 {
        report.applied = applied(version, "");
        assert_eq!(report.due(now), None);
    }
    assert_eq!(report.due(now + REPORT_INTERVAL), applied(4, ""));
    assert_eq!(report.due(now + 2 * REPORT_INTERVAL), None);
    report.applied = applied(5, "unknown");
    assert_eq!(report.due(now + REPORT_INTERVAL), applied(5, "unknown"));
    report.applied = applied(6, "unknown");
    assert_eq!(report.due(now + REPORT_INTERVAL), None, "it is known");
}

fn discovery(current: &Arc<SharedConfig>) -> DiscoveryClient {
    let builder = SnapshotBuilder::new(crate::tls::tests::identity("east.test", "ns/shop/sa/web"));
    let channel = tonic::transport::Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
    let (hello, metrics) = (wire::ProxyHello::default(), Arc::new(ProxyMetrics::new()));
    DiscoveryClient::new(channel, hello, builder, Arc::clone(current), metrics, None)
}

#[tokio::test]
async fn hello_reports_the_mesh_flag_and_a_mesh_config() {
    let mut discovery = discovery(&SharedConfig::new());
    let features = |message: wire::ProxyHello| {
        let sent = message.hello.unwrap_or_default();
        [FEATURE_REQUIRES_MESH, FEATURE_HAS_MESH_CONFIG].map(|name| hello::has_feature(&sent, name))
    };
    assert_eq!(features(discovery.hello_with_mesh_features()), [false, false]);
    discovery.set_requires_mesh(true);
    assert_eq!(features(discovery.hello_with_mesh_features()), [true, false]);
    let (mesh, revision) = (Some(Default::default()), Some(Default::default()));
    discovery.applier.receive(wire::ProxyDelta { mesh, revision, ..Default::default() }).await.unwrap();
    assert_eq!(features(discovery.hello_with_mesh_features()), [true, true]);
}

#[tokio::test]
async fn hello_reports_egress_policies_once_the_agent_has_sent_them() {
    let mut discovery = discovery(&SharedConfig::new());
    for (own_egress, expected) in [(None, false), (Some(wire::OwnEgress::default()), true), (None, true)] {
        let delta = wire::ProxyDelta { own_egress, revision: Some(Default::default()), ..Default::default() };
        discovery.applier.receive(delta).await.unwrap();
        let sent = discovery.hello_with_mesh_features().hello.unwrap_or_default();
        assert_eq!(hello::has_feature(&sent, FEATURE_HAS_EGRESS_POLICIES), expected);
    }
}
