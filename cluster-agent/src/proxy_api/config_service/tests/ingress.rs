use super::*;
use sealane_agent_ingress::inputs::{IngressKind, IngressNamespaces, IngressOptions};
use sealane_agent_model::index::IngressSync;
use sealane_agent_model::ingress::IngressStateBuilder;
use sealane_ingress::config::GatewayConfig;
use serde_json::json;

impl ConfigServiceFixture {
    /// Publishes the translation of the Gateway `shop/public`.
    fn translate(&self, sync: IngressSync) {
        let spec = json!({"gatewayClassName": "sealane", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]});
        let gateway = json!({"metadata": {"namespace": "shop", "name": "public"}, "spec": spec});
        let mut index = self.index.write().unwrap();
        index.apply(IndexChange::Put(IndexedObject::of_ingress(IngressKind::Gateway, &gateway).unwrap()));
        index.ingress.set_sync(sync);
        let options = IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None };
        self.ingress
            .send_replace(IngressStateBuilder::new(options).update(&index, &SharedProxyConfig::default()));
    }
}

fn ingress_of(namespace: &str) -> TokenSubject {
    TokenSubject::workload(&name(namespace), &name("sealane-ingress-public"))
}

#[tokio::test]
async fn only_the_identity_of_a_gateway_is_admitted_as_its_ingress() {
    let agent = ConfigServiceFixture::start().await;
    for (subject, pod) in [(cart(), ""), (TokenSubject::Gateway, ""), (ingress_of("shop"), "cart-0")] {
        let identity = agent.identity(subject).await;
        let refusal = agent.watch(Some(&identity), wire::Role::Ingress, pod).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
    }
    agent.translate(IngressSync::Disabled);
    let identity = agent.identity(ingress_of("shop")).await;
    let refusal = agent.watch(Some(&identity), wire::Role::Ingress, "").await.unwrap_err();
    assert_eq!(refusal.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn an_ingress_gets_the_gateway_of_its_own_namespace_once_its_lists_are_complete() {
    let agent = ConfigServiceFixture::start().await;
    for (namespace, listeners) in [("shop", 1), ("bank", 0)] {
        agent.translate(IngressSync::Listing);
        let identity = agent.identity(ingress_of(namespace)).await;
        let (_requests, mut replies) = agent.watch(Some(&identity), wire::Role::Ingress, "").await.unwrap();
        assert!(matches!(next(&mut replies).await, Reply::Welcome(_)));
        agent.translate(IngressSync::Forbidden([name("other")].into()));
        let delta = delta_of(&mut replies).await;
        assert!(delta.full && delta.own_access.is_some());
        let config: GatewayConfig = serde_json::from_slice(delta.ingress.unwrap().gateway()).unwrap();
        assert_eq!((config.listeners.len(), config.is_missing), (listeners, namespace == "bank"));
        agent.translate(IngressSync::Forbidden([name(namespace)].into()));
        assert_eq!(replies.message().await.unwrap_err().code(), Code::Unavailable);
    }
}

#[tokio::test]
async fn a_deleted_policy_leaves_an_ingress_only_with_the_next_translation() {
    let agent = ConfigServiceFixture::start().await;
    let spec = json!({"targetRef": {"kind": "Gateway", "name": "public"}, "rules": [{"ports": [81]}]});
    let object = json!({"metadata": {"namespace": "shop", "name": "edge"}, "spec": spec});
    let (key, policy) =
        IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
    agent.index.write().unwrap().apply(IndexChange::Put(IndexedObject::Policy(key.clone(), policy)));
    agent.translate(IngressSync::Complete);
    agent.index.write().unwrap().apply(IndexChange::Remove(IndexedObjectKey::Policy(key)));
    let identity = agent.identity(ingress_of("shop")).await;
    let (_requests, mut replies) = agent.watch(Some(&identity), wire::Role::Ingress, "").await.unwrap();
    assert!(matches!(next(&mut replies).await, Reply::Welcome(_)));
    assert_eq!(delta_of(&mut replies).await.own_access.unwrap().policies.len(), 1);
    agent.translate(IngressSync::Complete);
    assert_eq!(delta_of(&mut replies).await.own_access.unwrap().policies.len(), 0);
}
