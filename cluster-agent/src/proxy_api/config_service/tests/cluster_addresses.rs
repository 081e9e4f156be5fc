//! Tests of the cluster's addresses on the configuration stream.

use super::local_calls::{apply, meshed_pod};
use super::*;
use sealane_agent_model::index::IndexedEgressPolicy;
use serde_json::{from_value, json};

fn policy(mode: &str) -> IndexChange {
    let object =
        json!({"metadata": {"name": "none", "namespace": "shop"}, "spec": {"mode": mode, "rules": []}});
    let (key, policy) = IndexedEgressPolicy::reduce(from_value(object).unwrap(), &mut Vec::new()).unwrap();
    IndexChange::Put(IndexedObject::EgressPolicy(key, policy))
}

fn addresses(pods: &[[u8; 4]]) -> Option<wire::ClusterAddresses> {
    Some(wire::ClusterAddresses {
        import_ranges: vec!["240.0.0.0/16".to_owned()],
        ranges: vec!["10.96.0.0/12".to_owned()],
        ipv4: pods.concat(),
        ..Default::default()
    })
}

#[tokio::test]
async fn a_sidecar_gets_the_addresses_of_pods_only_while_an_egress_policy_is_enforced() {
    let others = [hello::FEATURE_LOCAL_CALLS, hello::FEATURE_EGRESS, hello::FEATURE_CLUSTER_ADDRESSES];
    let features = [&required_features::SUPPORTED[..], &others].concat();
    let agent = ConfigServiceFixture::start().await;
    apply(&agent, meshed_pod());
    let identity = agent.identity(cart()).await;
    let (_sender, mut replies) =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &features).await.unwrap();
    next(&mut replies).await;
    assert_eq!(delta_of(&mut replies).await.cluster_addresses, addresses(&[]));

    apply(&agent, policy("Enforce"));
    let delta = delta_of(&mut replies).await;
    assert!(delta.own_egress.is_some());
    assert_eq!(delta.cluster_addresses, addresses(&[[10, 1, 0, 1]]));

    let second = PodInfo { ips: vec![[10, 1, 0, 2].into()], ..cart_pod() };
    apply(&agent, IndexChange::Put(IndexedObject::Pod(pod("cart-1"), second)));
    assert_eq!(delta_of(&mut replies).await.cluster_addresses, addresses(&[[10, 1, 0, 1], [10, 1, 0, 2]]));

    apply(&agent, policy("Audit"));
    assert_eq!(delta_of(&mut replies).await.cluster_addresses, addresses(&[]));
}
