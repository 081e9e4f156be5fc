//! Tests of subscriptions on the configuration stream.

use super::*;
use sealane_agent_model::index::{FieldErrors, service};
use sealane_core::labels::MESH_LABEL;
use serde_json::json;

const FEATURES: [&str; 2] = [hello::FEATURE_LOCAL_CALLS, hello::FEATURE_ACCESS_POLICIES];
const CLUSTER_IP: [u8; 4] = [10, 96, 0, 1];

pub(super) fn meshed_pod() -> IndexChange {
    let metadata = json!({"name": "cart-0", "namespace": "shop", "labels": {MESH_LABEL: "sidecar"},
        "annotations": {INBOUND_PORT: "15008", sealane_core::labels::INJECTED_MESH: "sidecar"}});
    let object = json!({"metadata": metadata, "spec": {"serviceAccountName": "cart"}, "status": {"podIP": "10.1.0.1"}});
    let reduced = PodInfo::reduce(serde_json::from_value(object).unwrap(), &mut FieldErrors::new());
    let (key, pod) = reduced.unwrap().unwrap();
    IndexChange::Put(IndexedObject::Pod(key, pod))
}

fn unexported_service() -> IndexChange {
    let spec = json!({"clusterIP": "10.96.0.1", "ports": [{"port": 80}]});
    let object = json!({"metadata": {"name": "db", "namespace": "shop"}, "spec": spec});
    let (key, service) =
        service::reduce(serde_json::from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
    IndexChange::Put(IndexedObject::Service(key, service))
}

pub(super) fn apply(agent: &ConfigServiceFixture, change: IndexChange) {
    let (mut index, mut changes) = (agent.index.write().unwrap(), MeshChanges::default());
    index.apply_tracked(change, &mut changes);
    agent.subscriptions.announce_created_pods(&mut index, &mut changes);
    agent.subscriptions.publish(&index, changes);
}

pub(super) fn subscriptions(add: &[[u8; 4]], remove: &[[u8; 4]]) -> wire::ProxyRequest {
    let list = |addresses: &[[u8; 4]]| addresses.iter().map(|address| address.to_vec()).collect();
    let change = wire::LocalSubscriptions { add: list(add), remove: list(remove), test_call_import: None };
    wire::ProxyRequest { kind: Some(Request::Subscriptions(change)) }
}

/// For each destination in a delta, whether the answer is positive.
fn answers(delta: &wire::ProxyDelta) -> Vec<bool> {
    let answer = |item: &wire::ProxyItem| match &item.kind {
        Some(wire::proxy_item::Kind::Local(destination)) => Some(destination.kind.is_some()),
        _ => None,
    };
    delta.upserts.iter().filter_map(answer).collect()
}

#[tokio::test]
async fn subscription_is_answered_updated_and_deleted() {
    let agent = ConfigServiceFixture::start().await;
    apply(&agent, meshed_pod());
    let identity = agent.identity(cart()).await;
    let (sender, mut replies) =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &FEATURES).await.unwrap();
    let Reply::Welcome(welcome) = next(&mut replies).await else { panic!("no welcome") };
    assert!(hello::has_feature(&welcome.hello.unwrap(), hello::FEATURE_LOCAL_CALLS));
    assert_eq!(delta_of(&mut replies).await.mesh.unwrap().lookup_ranges, ["10.1.0.0/16"]);

    sender.send(subscriptions(&[CLUSTER_IP], &[])).await.unwrap();
    assert_eq!(answers(&delta_of(&mut replies).await), [false]);
    apply(&agent, unexported_service());
    let delta = delta_of(&mut replies).await;
    assert_eq!((answers(&delta), delta.mesh.unwrap().lookup_ranges.len()), (vec![true], 2));
    sender.send(subscriptions(&[], &[CLUSTER_IP])).await.unwrap();
    let deleted = wire::ProxyItemKey { kind: Some(wire::proxy_item_key::Kind::Local(CLUSTER_IP.to_vec())) };
    assert_eq!(delta_of(&mut replies).await.deletes, [deleted]);
}

#[tokio::test]
async fn first_configuration_answers_cached_addresses_only_for_a_meshed_sidecar() {
    let mut agent = ConfigServiceFixture::start().await;
    agent.cached_addresses = vec![CLUSTER_IP.to_vec()];
    apply(&agent, unexported_service());
    let (cart, gateway) = (agent.identity(cart()).await, agent.identity(TokenSubject::Gateway).await);
    let first = async |identity, role, pod, features: &[&str]| {
        let (_sender, mut replies) = agent.watch_with(Some(identity), role, pod, features).await.unwrap();
        next(&mut replies).await;
        let delta = delta_of(&mut replies).await;
        (delta.mesh.is_some(), answers(&delta))
    };
    assert_eq!(first(&cart, wire::Role::Sidecar, "cart-0", &FEATURES).await, (false, vec![false]));
    apply(&agent, meshed_pod());
    assert_eq!(first(&cart, wire::Role::Sidecar, "cart-0", &FEATURES).await, (true, vec![true]));
    assert_eq!(first(&cart, wire::Role::Sidecar, "cart-0", &[]).await, (false, vec![]));
    assert_eq!(first(&gateway, wire::Role::Gateway, "", &FEATURES).await, (false, vec![]));
}

#[tokio::test]
async fn manifest_pod_is_meshed_until_an_older_sidecar_connects() {
    let agent = ConfigServiceFixture::start_with(own()).await;
    apply(&agent, meshed_pod());
    let identity = agent.identity(cart()).await;
    let (_sender, mut replies) =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &FEATURES).await.unwrap();
    next(&mut replies).await;
    let addresses = |delta: wire::ProxyDelta| delta.mesh.map(|mesh| mesh.addresses.len());
    assert_eq!(addresses(delta_of(&mut replies).await), Some(1));
    apply(&agent, IndexChange::Remove(IndexedObjectKey::Pod(pod("cart-0"))));
    assert_eq!(addresses(delta_of(&mut replies).await), Some(0));
    apply(&agent, meshed_pod());
    assert_eq!(addresses(delta_of(&mut replies).await), Some(1), "its sidecar is still connected");
    let _older = agent.watch(Some(&identity), wire::Role::Sidecar, "cart-0").await.unwrap();
    assert_eq!(addresses(delta_of(&mut replies).await), None);
}
