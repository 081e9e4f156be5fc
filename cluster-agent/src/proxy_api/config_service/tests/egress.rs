//! Tests of EgressPolicies on the configuration stream, and of their conditions.

use super::local_calls::{apply, meshed_pod, subscriptions};
use super::*;
use sealane_agent_model::egress_status::{ProxyEgressGaps, egress_statuses};
use sealane_agent_model::index::{IndexedEgressPolicy, KindKnowledge};
use sealane_agent_model::proxy_config::testing::{direct, import};
use sealane_core::model::service::Tier;
use sealane_core::view::ViewItem;
use serde_json::{from_value, json};

fn policy(mode: &str, exit_cluster: &str) -> IndexChange {
    let rule = json!({"hosts": ["a.example"], "ports": [80], "via": {"service": "bank", "clusters": [exit_cluster]}});
    let object =
        json!({"metadata": {"name": mode, "namespace": "shop"}, "spec": {"mode": mode, "rules": [rule]}});
    let (key, policy) = IndexedEgressPolicy::reduce(from_value(object).unwrap(), &mut Vec::new()).unwrap();
    IndexChange::Put(IndexedObject::EgressPolicy(key, policy))
}

/// An agent that imports `shop/bank` from west.
async fn importing_agent() -> ConfigServiceFixture {
    let mut agent = ConfigServiceFixture::start().await;
    let imported = ViewItem::Import(import("shop/bank", vec![direct("west", Tier::Remote)]));
    agent.world = ConfigTestState::new(held(1, vec![imported]), catalog(&[]));
    agent.common.send_replace(Some(Arc::new(agent.world.build(&SharedProxyConfig::default()))));
    agent
}

#[tokio::test]
async fn a_worker_gets_each_version_once_with_its_exit_and_none_from_an_agent_without_the_list() {
    let others = [hello::FEATURE_LOCAL_CALLS, hello::FEATURE_IMPORT_LOOKUPS, hello::FEATURE_EGRESS];
    let features = [&required_features::SUPPORTED[..], &others].concat();
    let agent = importing_agent().await;
    apply(&agent, meshed_pod());
    agent.index.write().unwrap().egress_knowledge = KindKnowledge::Unused;
    let identity = agent.identity(cart()).await;
    let (sender, mut replies) =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &features).await.unwrap();
    next(&mut replies).await;
    assert_eq!(delta_of(&mut replies).await.own_egress, None);

    agent.index.write().unwrap().egress_knowledge = KindKnowledge::Complete;
    apply(&agent, policy("Enforce", "west"));
    let delta = delta_of(&mut replies).await;
    assert_eq!(delta.own_egress.unwrap().policies[0].rules[0].hosts, ["a.example"]);
    assert!(matches!(delta.upserts[0].kind, Some(wire::proxy_item::Kind::Outbound(_))));
    let has_applied = || agent.proxies.with_routes()[0].routes.applied_egress().is_some();
    assert!(!has_applied());
    let applied = wire::ProxyApplied { version: delta.version, ..Default::default() };
    sender.send(wire::ProxyRequest { kind: Some(Request::Applied(applied)) }).await.unwrap();

    sender.send(subscriptions(&[[10, 1, 0, 1], [10, 1, 0, 99]], &[])).await.unwrap();
    let delta = delta_of(&mut replies).await;
    let in_cluster = |item: &wire::ProxyItem| matches!(&item.kind, Some(wire::proxy_item::Kind::Local(it)) if it.in_cluster);
    assert_eq!(Vec::from_iter(delta.upserts.iter().map(in_cluster)), [true, false]);
    assert_eq!((delta.own_egress, has_applied()), (None, true));

    apply(&agent, IndexChange::Remove(policy("Enforce", "west").key()));
    let delta = delta_of(&mut replies).await;
    assert_eq!((delta.own_egress, delta.deletes.len()), (Some(wire::OwnEgress::default()), 1));
}

#[tokio::test]
async fn while_the_policies_are_unknown_a_new_proxy_waits_and_a_running_one_keeps_its_own() {
    let agent = importing_agent().await;
    apply(&agent, meshed_pod());
    agent.index.write().unwrap().egress_knowledge = KindKnowledge::Unknown;
    let identity = agent.identity(cart()).await;
    let new = [&required_features::SUPPORTED[..], &[hello::FEATURE_EGRESS]].concat();
    let (_sender, mut replies) =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &new).await.unwrap();
    next(&mut replies).await;
    assert_eq!(replies.message().await.unwrap_err().code(), tonic::Code::Unavailable);

    let running = [&new[..], &[hello::FEATURE_HAS_EGRESS_POLICIES]].concat();
    let (_sender, mut replies) =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &running).await.unwrap();
    next(&mut replies).await;
    assert_eq!(delta_of(&mut replies).await.own_egress, None);
}

#[tokio::test]
async fn conditions_say_why_a_policy_is_not_enforced() {
    let agent = importing_agent().await;
    let reasons = |kind: &str| {
        let gaps = ProxyEgressGaps::of(agent.proxies.subscribe().borrow().values());
        let statuses =
            egress_statuses(&agent.index.read().unwrap(), &gaps, agent.common.borrow().as_ref().unwrap());
        let all = statuses.into_values().flat_map(|status| status.conditions);
        Vec::from_iter(all.filter(|it| it.kind == kind).map(|it| it.reason))
    };
    apply(&agent, policy("Audit", "north"));
    apply(&agent, policy("Enforce", "west"));
    assert_eq!(reasons("ResolvedRefs"), ["ExitNotFound", "ResolvedRefs"]);
    assert_eq!(reasons("Enforced"), ["Audit,PodsWithoutProxy", "PodsWithoutProxy"]);
    let pods = Vec::from_iter(agent.index.read().unwrap().pods.iter().map(|(key, _)| key.clone()));
    pods.into_iter().for_each(|key| apply(&agent, IndexChange::Remove(IndexedObjectKey::Pod(key))));
    assert_eq!(reasons("Enforced"), ["NoPods,Audit", "NoPods"]);
    apply(&agent, meshed_pod());
    assert_eq!(reasons("Enforced"), ["Audit,Overridden", "UdpNotRejected"]);

    let identity = agent.identity(cart()).await;
    let (_sender, mut replies) =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &[]).await.unwrap();
    next(&mut replies).await;
    assert_eq!(delta_of(&mut replies).await.own_egress, None);
    assert_eq!(reasons("Enforced"), ["Audit,OutdatedProxies", "OutdatedProxies"]);
}
