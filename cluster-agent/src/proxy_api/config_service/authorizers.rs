//! Sends a proxy the Services and the imports that its policies name as authorizers, and the imports of its exits.
//!
//! Invariant: they arrive in the same delta as the policy, so no request fails in between.

use super::{ConfigService, ConnectedProxy};
use futures::future::select_all;
use sealane_agent_model::mesh::authorizer_services;
use sealane_agent_model::proxy_config::{PodEgress, SentRules, SharedProxyConfig};
use sealane_agent_model::sent_routes::SentRoutes;
use sealane_core::name::ServiceKey;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_proto::hello::{FEATURE_AUTHORIZERS, has_feature};
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use tokio::sync::watch;

/// The authorizers of one configuration stream.
pub(super) struct AuthorizerSubscriber<'a> {
    agent: &'a ConfigService,
    proxy: &'a ConnectedProxy,
    rules: SentRules,
    /// The local Services that the rules name, and the signals of their changes.
    named: BTreeSet<ServiceKey>,
    changes: Vec<watch::Receiver<()>>,
    services: Vec<wire::LocalService>,
    /// Whether the proxy has yet to get `services`.
    is_unsent: bool,
}

impl<'a> AuthorizerSubscriber<'a> {
    pub(super) fn new(agent: &'a ConfigService, proxy: &'a ConnectedProxy) -> Self {
        let (rules, named, changes, services) = Default::default();
        AuthorizerSubscriber { agent, proxy, rules, named, changes, services, is_unsent: false }
    }

    /// Reads the Services again if one has changed. Returns whether a delta is due.
    pub(super) fn refresh(&mut self) -> bool {
        if self.changes.iter().any(|changes| changes.borrow().has_changed()) {
            self.read_services();
        }
        self.is_unsent
    }

    fn read_services(&mut self) {
        self.changes.iter_mut().for_each(watch::Receiver::mark_unchanged);
        let index = self.agent.index.read().unwrap_or_else(PoisonError::into_inner);
        let services = authorizer_services(&index, &self.agent.own, self.proxy.role.pod(), &self.named);
        self.is_unsent |= services != self.services;
        self.services = services;
    }

    fn named_by_rules(&self, is_import: bool) -> BTreeSet<ServiceKey> {
        let of_kind = self
            .rules
            .authorizers()
            .filter(|authorizer| !authorizer.is_in_pod && authorizer.is_import == is_import);
        of_kind.filter_map(|authorizer| field::required(authorizer.service.clone(), "service").ok()).collect()
    }

    /// Completes a delta that has its exports and the policies of pods.
    pub(super) fn extend(
        &mut self,
        delta: &mut wire::ProxyDelta,
        sent: &mut SentRoutes,
        now: &Arc<SharedProxyConfig>,
        egress: Option<&PodEgress>,
    ) {
        if !has_feature(&self.proxy.hello, FEATURE_AUTHORIZERS) {
            return;
        }
        self.rules.record(delta);
        let named = self.named_by_rules(false);
        if named != self.named {
            self.changes =
                named.iter().map(|service| self.agent.subscriptions.service_changes(service)).collect();
            self.named = named;
            self.read_services();
        }
        if std::mem::take(&mut self.is_unsent) {
            delta.authorizers = Some(wire::AuthorizerServices { services: self.services.clone() });
        }
        let mut imports = self.named_by_rules(true);
        imports.extend(egress.into_iter().flat_map(PodEgress::exits).cloned());
        if sent.set_policy_imports(imports) {
            let (upserts, deletes) = self.agent.items_delta(self.proxy, sent, now);
            let replaced: Vec<_> =
                upserts.iter().filter_map(import_key).chain(deletes.iter().cloned()).collect();
            delta.upserts.retain(|item| import_key(item).is_none_or(|key| !replaced.contains(&key)));
            delta.deletes.retain(|key| !replaced.contains(key));
            delta.upserts.extend(upserts);
            delta.deletes.extend(deletes);
        }
    }

    /// Waits until one of the Services may have changed.
    pub(super) async fn changed(&mut self) {
        if self.changes.is_empty() {
            return std::future::pending().await;
        }
        // The registry keeps a sender while it has receivers, so this cannot fail.
        let at = select_all(self.changes.iter_mut().map(|changes| Box::pin(changes.changed()))).await.1;
        self.changes[at].mark_changed();
    }
}

fn import_key(item: &wire::ProxyItem) -> Option<wire::ProxyItemKey> {
    let Some(wire::proxy_item::Kind::Outbound(outbound)) = &item.kind else { return None };
    let service = outbound.import.as_ref()?.service.clone()?;
    Some(wire::ProxyItemKey { kind: Some(wire::proxy_item_key::Kind::Outbound(service)) })
}
