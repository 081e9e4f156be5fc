//! Key sets on the configuration stream.

use super::*;
use crate::token_keys::testing::{policy, statuses, uri};
use sealane_agent_model::index::policy::KeySource;

fn key_set(id: &str, jwks: &str, expires_ms: Option<u64>) -> wire::KeySet {
    wire::KeySet { id: id.to_owned(), jwks: jwks.into(), expires_ms }
}

#[tokio::test]
async fn sidecar_gets_keys_with_its_policy_and_after_each_fetch_and_refreshes_only_those() {
    let agent = ConfigServiceFixture::start().await;
    agent.key_sets.statuses.send_replace(statuses(&[("known", "one", 1), ("other", "two", 1)]));
    let identity = agent.identity(cart()).await;
    let watch =
        agent.watch_with(Some(&identity), wire::Role::Sidecar, "cart-0", &required_features::SUPPORTED);
    let (sender, mut replies) = watch.await.unwrap();
    next(&mut replies).await;
    assert_eq!(delta_of(&mut replies).await.key_sets, None);

    let inline = KeySource::Inline { jwks: "own".into() };
    let (key, policy) = policy(
        "shop",
        [("inline", inline), ("known", uri("https://a.test")), ("late", uri("https://b.test"))],
    );
    agent.index.write().unwrap().apply(IndexChange::Put(IndexedObject::Policy(key, policy)));
    agent.common.send_modify(|_| {});
    let delta = delta_of(&mut replies).await;
    let expected =
        [key_set("inline", "own", None), key_set("known", "one", Some(1)), key_set("late", "", None)];
    assert_eq!(delta.own_access.unwrap().policies.len(), 1);
    assert_eq!(delta.key_sets.unwrap().sets, expected);

    for expiry in [2, 3] {
        agent.key_sets.statuses.send_replace(statuses(&[("known", "one", 1), ("late", "three", expiry)]));
        // Unchanged keys are not sent again.
        let expected =
            [key_set("inline", "", None), key_set("known", "", None), key_set("late", "three", Some(expiry))];
        assert_eq!(delta_of(&mut replies).await.key_sets.unwrap().sets, expected);
    }

    let refresh = wire::KeyRefresh { ids: vec!["other".to_owned(), "known".to_owned()] };
    sender.send(wire::ProxyRequest { kind: Some(Request::RefreshKeys(refresh)) }).await.unwrap();
    let requested = || agent.key_sets.refresh_requests.borrow().clone();
    until("the request arrives", || requested().contains("known")).await;
    assert_eq!(requested().len(), 1);
}
