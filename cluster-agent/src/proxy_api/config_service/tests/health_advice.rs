//! Health reports and advice on the configuration stream.

use super::*;
use sealane_agent_model::proxy_config::testing::{direct, import};
use sealane_balance::advice::ClusterReport;
use sealane_core::model::service::Tier;
use sealane_core::view::ViewItem;
use sealane_proto_policy::health_advice::{HealthAdvice, HealthReport, ServicePort};

async fn advised_ports(replies: &mut Streaming<wire::ProxyReply>) -> Vec<ServicePort> {
    let Reply::Advice(advice) = next(replies).await else { panic!("no advice") };
    HealthAdvice::from_wire(advice).unwrap().0.into_keys().collect()
}

#[tokio::test]
async fn advice_about_imported_ports_reaches_callers_and_new_proxies_but_no_older_proxy() {
    let mut agent = ConfigServiceFixture::start().await;
    agent.world.held = held(2, vec![ViewItem::Import(import("shop/db", vec![direct("west", Tier::Remote)]))]);
    agent.common.send_replace(Some(Arc::new(agent.world.build(&SharedProxyConfig::default()))));
    let identity = agent.identity(cart()).await;
    let connect = async |features: &[&str]| {
        let (sender, mut replies) =
            agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", features).await.unwrap();
        let Reply::Welcome(welcome) = next(&mut replies).await else { panic!("no welcome") };
        assert!(hello::has_feature(&welcome.hello.unwrap(), hello::FEATURE_HEALTH_ADVICE));
        (sender, replies)
    };
    let (reporter, mut replies) = connect(&[hello::FEATURE_HEALTH_ADVICE]).await;
    let (_sender, mut idle) = connect(&[hello::FEATURE_HEALTH_ADVICE]).await;
    assert!(delta_of(&mut replies).await.full && delta_of(&mut idle).await.full);

    let ejected = vec![ClusterReport { cluster: 1, successes: 0, failures: 10, is_ejected: true }];
    let ports = [("shop/db", 80), ("shop/db", 81), ("shop/other", 80)];
    let ports = ports.map(|(service, port)| ((name(service), port), ejected.clone())).into();
    let report = HealthReport { ports, ..HealthReport::default() }.to_wire();
    reporter.send(wire::ProxyRequest { kind: Some(Request::Health(report)) }).await.unwrap();
    let imported: [ServicePort; 1] = [(name("shop/db"), 80)];
    assert_eq!(advised_ports(&mut replies).await, imported);

    let (_sender, mut new) = connect(&[hello::FEATURE_HEALTH_ADVICE]).await;
    assert_eq!(advised_ports(&mut new).await, imported);
    assert!(delta_of(&mut new).await.full);
    let (_sender, mut older) = connect(&[]).await;
    assert!(delta_of(&mut older).await.full);

    agent.drain.send_replace(Some(7));
    for replies in [&mut replies, &mut idle, &mut older] {
        let delta = delta_of(replies).await;
        assert_eq!((delta.version, delta.gateway_drain_s), (2, Some(7)));
    }
}
