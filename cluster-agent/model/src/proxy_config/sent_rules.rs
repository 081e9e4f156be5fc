//! Tracks the key sets and authorizers that one proxy's policies name, by reading the deltas that it is sent. Pure.

use sealane_proto::agent::v1 as wire;
use sealane_proto::types::v1::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};

/// The rules with a token or an authorizer that one proxy has. Other rules take no memory.
#[derive(Debug, Clone, Default)]
pub struct SentRules {
    /// The rules of exports, by namespace and name.
    of_exports: BTreeMap<(String, String), Vec<wire::AccessRule>>,
    /// The rules of a sidecar's own pod, or of a gateway's unlisted pods. Every delta repeats them.
    of_pods: Vec<wire::AccessRule>,
}

impl SentRules {
    /// Records the next delta of the proxy's stream, after it was downgraded for that proxy.
    pub fn record(&mut self, delta: &wire::ProxyDelta) {
        let key_of = |service: &ServiceKey| (service.namespace.clone(), service.name.clone());
        for deleted in &delta.deletes {
            if let Some(wire::proxy_item_key::Kind::Inbound(service)) = &deleted.kind {
                self.of_exports.remove(&key_of(service));
            }
        }
        for item in &delta.upserts {
            if let Some(wire::proxy_item::Kind::Inbound(inbound)) = &item.kind
                && let Some(service) = &inbound.service
            {
                match tracked_rules(&inbound.access) {
                    rules if rules.is_empty() => self.of_exports.remove(&key_of(service)),
                    rules => self.of_exports.insert(key_of(service), rules),
                };
            }
        }
        let of_pods = [
            delta.mesh.as_ref().map(|mesh| &mesh.access),
            delta.own_access.as_ref().map(|own| &own.policies),
            delta.unlisted_access.as_ref().map(|unlisted| &unlisted.policies),
        ];
        self.of_pods = tracked_rules(of_pods.into_iter().flatten().flatten());
    }

    /// The IDs of the key sets that the rules name.
    #[must_use]
    pub fn key_sets(&self) -> BTreeSet<&str> {
        self.rules().filter_map(|rule| Some(rule.token.as_ref()?.key_set.as_str())).collect()
    }

    /// The authorizers that the rules name. One may appear several times.
    pub fn authorizers(&self) -> impl Iterator<Item = &wire::Authorizer> {
        self.rules().filter_map(|rule| rule.authorizer.as_ref())
    }

    fn rules(&self) -> impl Iterator<Item = &wire::AccessRule> {
        self.of_exports.values().flatten().chain(&self.of_pods)
    }
}

/// The rules and exceptions of deny rules that have a token or an authorizer.
fn tracked_rules<'a>(policies: impl IntoIterator<Item = &'a wire::AccessPolicy>) -> Vec<wire::AccessRule> {
    policies
        .into_iter()
        .flat_map(|policy| &policy.rules)
        .flat_map(|rule| rule.deny.iter().flat_map(|deny| &deny.exceptions).chain([rule]))
        .filter(|rule| rule.token.is_some() || rule.authorizer.is_some())
        .cloned()
        .collect()
}
