//! The caller reports its failures to the agent, and follows the agent's advice.

use super::*;
use crate::connections::StatsReporter;
use crate::control::health_advice::AdviceClient;
use sealane_balance::advice::{ClusterAdvice, ClusterReport, Verdict};
use sealane_balance::hash::stable_hash;
use sealane_core::diagnostics::requests::{EjectedTarget, Ejection};
use sealane_proto_policy::health_advice::{HealthAdvice, HealthReport};
use sealane_runtime::monotonic_clock::now_ms;

/// The periodic reports of a proxy.
struct Reports {
    stats: StatsReporter,
    advice: AdviceClient,
}

impl Reports {
    fn of(proxy: &TestProxy) -> Self {
        let context = &proxy.context;
        Reports {
            stats: StatsReporter::new(Arc::clone(&context.connections), context.identity.clone()),
            advice: AdviceClient::new(proxy.builder().advised_ports(), Arc::clone(&context.metrics)),
        }
    }

    fn health(&mut self) -> Option<HealthReport> {
        let stats = self.stats.take_report();
        self.advice.take_report(self.stats.take_called_services(stats.as_ref()), now_ms())
    }

    fn ejections(&mut self) -> Vec<Ejection> {
        self.advice.record_ejections(now_ms());
        self.stats.take_report().map(|stats| stats.requests.ejections).unwrap_or_default()
    }

    fn advise_against_east(&self) {
        let east =
            ClusterAdvice { cluster: stable_hash(b"east"), verdict: Verdict::Worse, is_confirmed: true };
        self.advice.receive(HealthAdvice([((service(), 80), vec![east])].into()), now_ms());
    }
}

#[tokio::test]
async fn an_idle_proxy_reports_nothing_and_a_healthy_one_subscribes_once_for_each_stream() {
    let local = LocalName::start().await;
    let mut reports = Reports::of(&local.mesh.chain.client);
    assert_eq!(reports.health(), None);
    let subscription = HealthReport { called: [service()].into(), ..HealthReport::default() };
    let mut client = local.connect(80).await;
    for (requests, expected) in [(1, Some(subscription.clone())), (2, None)] {
        assert_eq!(client.call(GET).await, "east");
        local.mesh.expect_requests(200, "", requests).await;
        assert_eq!(reports.health(), expected);
    }
    reports.advice.reset(now_ms());
    assert_eq!([reports.health(), reports.health()], [Some(subscription), None]);
}

#[tokio::test]
async fn a_failure_at_an_import_is_reported_once() {
    let mut app = RawApp::start().await;
    let mesh = TestMesh::to(app.address).await;
    let mut reports = Reports::of(&mesh.chain.client);
    let mut client = mesh.connect().await;
    let _server = app.exchange(&mut client, POST, "HTTP/1.1 500 Error|Content-Length: 0||").await;
    eventually("a counted failure", || outliers::failures(&mesh) == 1).await;
    let west = ClusterReport { cluster: stable_hash(b"west"), failures: 1, ..ClusterReport::default() };
    assert_eq!(reports.health().unwrap().ports, [((service(), 80), vec![west])].into());
    assert_eq!(reports.health(), None);
}

#[tokio::test]
async fn a_new_caller_follows_advice_from_its_first_request_and_reports_the_ejection() {
    for is_built_later in [false, true] {
        let service_item = local_service(named_app("east").await, "http");
        let mut local =
            LocalName::with(LocalServiceItem { uses_import: !is_built_later, ..service_item }).await;
        let mut reports = Reports::of(&local.mesh.chain.client);
        reports.advise_against_east();
        local.edit_service(|service| service.uses_import = true);
        assert_eq!(reports.ejections(), []);
        assert_eq!(local.connect(80).await.call(GET).await, "west");
        assert_eq!(local.connect(81).await.call(GET).await, "east");
        let east = Ejection {
            service: service(),
            cluster: name("east"),
            target: EjectedTarget::Cluster,
            proxies: 1,
        };
        assert_eq!(reports.ejections(), [east]);
        reports.advise_against_east();
        assert_eq!(local.mesh.chain.client.context.metrics.ejections.get(), 1);
    }
}

#[tokio::test]
async fn an_own_success_outweighs_advice() {
    let local = LocalName::start().await;
    let mut reports = Reports::of(&local.mesh.chain.client);
    let mut client = local.connect(80).await;
    // The first attempt has ended when the second response arrives.
    assert_eq!([client.call(GET).await, client.call(GET).await], ["east", "east"]);
    reports.advise_against_east();
    assert_eq!(client.call(GET).await, "east");
    assert_eq!(reports.ejections(), []);
}
