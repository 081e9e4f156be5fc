//! Tests of the Services and imports that policies name as authorizers.

use super::local_calls::{apply, meshed_pod};
use super::*;
use sealane_agent_model::access_status::check_authorizers;
use sealane_agent_model::index::{FieldErrors, SERVICE_LABEL, SliceInfo, service};
use sealane_agent_model::policy_status::PolicyStatus;
use sealane_agent_model::proxy_config::testing::{direct, import};
use sealane_core::model::service::Tier;
use sealane_core::view::ViewItem;
use sealane_route::access::{
    AccessPolicy, AccessRule, Authorizer, AuthorizerKind, AuthorizerProtocol, PolicyMode,
};
use serde_json::{from_value, json};

/// A policy that asks `shop/opa`.
fn asking(is_import: bool, port: u16) -> AccessPolicy {
    let kind = if is_import { AuthorizerKind::ServiceImport } else { AuthorizerKind::Service };
    let authorizer = Authorizer::new(name("shop/opa"), kind, port, AuthorizerProtocol::Grpc);
    let rule =
        AccessRule { ports: vec![8080], authorizer: Some(Arc::new(authorizer)), ..AccessRule::default() };
    AccessPolicy::new("shop/ask", PolicyMode::Enforce, vec![rule])
}

/// Applies a policy to the pod `cart-0` and its export. `shop/opa` is imported from a flat network.
fn set_policy(agent: &mut ConfigServiceFixture, access: AccessPolicy) {
    let mut export = shard(&["cart-0"]);
    export.backends.values_mut().for_each(|backend| backend.access = [access.clone()].into_iter().collect());
    let object =
        json!({"metadata": {"name": "ask", "namespace": "shop"}, "spec": {"rules": [{"namespaces": ["a"]}]}});
    let (key, mut policy) =
        IndexedPolicy::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
    policy.access = Some(Arc::new(access));
    apply(agent, IndexChange::Put(IndexedObject::Policy(key, policy)));
    let imported = ViewItem::Import(import("shop/opa", vec![direct("west", Tier::Remote)]));
    agent.world = ConfigTestState::new(
        held(1, vec![exported("shop/cart", &["west"]), imported]),
        catalog(&[("shop/cart", export)]),
    );
    agent.common.send_replace(Some(Arc::new(agent.world.build(&SharedProxyConfig::default()))));
}

fn headless_service() -> IndexChange {
    let object = json!({"metadata": {"name": "opa", "namespace": "shop"}, "spec": {"clusterIP": "None", "ports": [{"port": 80}]}});
    let (key, service) = service::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
    IndexChange::Put(IndexedObject::Service(key, service))
}

/// The address of a pod, and one of no pod.
fn endpoints() -> IndexChange {
    let object = json!({"metadata": {"name": "opa", "namespace": "shop", "labels": {SERVICE_LABEL: "opa"}}, "addressType": "IPv4",
        "ports": [{"port": 9191}], "endpoints": [{"addresses": ["10.1.0.1"]}, {"addresses": ["192.0.2.1"]}]});
    let (key, slice) =
        SliceInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
    IndexChange::Put(IndexedObject::Slice(key, slice))
}

#[tokio::test]
async fn workers_and_gateways_get_their_authorizers_with_the_policy_and_after_each_change() {
    let others = [
        hello::FEATURE_LOCAL_CALLS,
        hello::FEATURE_IMPORT_LOOKUPS,
        hello::FEATURE_GATEWAY_PORTS,
        hello::FEATURE_ROUTES,
    ];
    let features = [&required_features::SUPPORTED[..], &others].concat();
    let candidates = |item: wire::ProxyItem| match item.kind? {
        wire::proxy_item::Kind::Outbound(outbound) => Some(outbound.import?.candidates.len()),
        _ => None,
    };
    for (subject, role, pod, usable) in
        [(cart(), wire::Role::Sidecar, "cart-0", 2), (TokenSubject::Gateway, wire::Role::Gateway, "", 1)]
    {
        let mut agent = ConfigServiceFixture::start().await;
        apply(&agent, meshed_pod());
        apply(&agent, headless_service());
        set_policy(&mut agent, asking(true, 80));
        let identity = agent.identity(subject).await;
        let (_sender, mut replies) = agent.watch_with(Some(&identity), role, pod, &features).await.unwrap();
        next(&mut replies).await;
        let first = delta_of(&mut replies).await;
        assert_eq!(
            (Vec::from_iter(first.upserts.into_iter().filter_map(candidates)), first.authorizers),
            (vec![1], None)
        );

        set_policy(&mut agent, asking(false, 80));
        let delta = delta_of(&mut replies).await;
        assert_eq!((delta.deletes.len(), delta.authorizers.unwrap().services.len()), (1, 1));
        apply(&agent, endpoints());
        assert_eq!(
            delta_of(&mut replies).await.authorizers.unwrap().services[0].ports[0].endpoints.len(),
            usable
        );
        apply(&agent, IndexChange::Remove(IndexedObjectKey::Service(name("shop/opa"))));
        assert_eq!(delta_of(&mut replies).await.authorizers.unwrap().services, []);
    }
}

#[tokio::test]
async fn condition_says_what_an_authorizer_lacks() {
    let mut agent = ConfigServiceFixture::start().await;
    let reasons = |agent: &ConfigServiceFixture| {
        let (index, config) = (agent.index.read().unwrap(), agent.common.borrow().clone());
        [asking(false, 80), asking(false, 81), asking(true, 80)].map(|policy| {
            let mut status = PolicyStatus::default();
            check_authorizers(&mut status, &policy, &index, config.as_deref());
            status.conditions.remove(0).reason
        })
    };
    assert_eq!(reasons(&agent), ["ServiceNotFound", "ServiceNotFound", "ImportNotFound"]);
    apply(&agent, headless_service());
    set_policy(&mut agent, asking(true, 80));
    assert_eq!(reasons(&agent), ["NoEndpoints", "PortNotFound", "Ready"]);
    apply(&agent, endpoints());
    assert_eq!(reasons(&agent)[0], "Ready");
}
