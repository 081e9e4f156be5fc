//! Keeps a rollback of the agent from dropping a deny rule or an identity grant.
//!
//! An agent without deny rules reads such a policy as one that adds no caller, so other policies could admit the denied callers.
//! A proxy that enforces a deny therefore replaces the policies of such an agent with one that denies every caller. That policy is
//! saved like any other, so it outlasts a restart. The first configuration from an agent with deny rules replaces it.
//!
//! Tokens and authorizers need no guard: they are part of allow rules, and dropping an allow rule admits nobody.

use crate::config::items::{ConfigKey, item_key};
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::hello::FEATURE_DENY_RULES;
use sealane_proto::required_features;
use std::collections::BTreeMap;

/// No AccessPolicy can have this name.
const POLICY_NAME: &str = "(agent without deny rules)";
const ERROR: &str = "it refuses every caller, because it has enforced a deny rule, and the agent does not support deny rules: \
                     upgrade the agent, or replace the pod to drop the rule";

/// Rewrites a delta from an agent without deny rules. `settings` and `items` are the configuration in use.
pub(crate) fn apply<'a>(
    delta: &mut wire::ProxyDelta,
    mut settings: wire::ProxyDelta,
    items: impl Iterator<Item = &'a wire::ProxyItem>,
) {
    // A stream begins with a full delta, so only that one can follow another agent's configuration.
    let drops_deny = delta.full && {
        settings.upserts.extend(items.filter(|item| matches!(item.kind, Some(Kind::Inbound(_)))).cloned());
        required_features::of_delta(&settings).contains(FEATURE_DENY_RULES)
    };
    if drops_deny {
        tracing::error!(error = ERROR, "the agent is too old for this proxy's policies");
    }
    if drops_deny || error(settings.own_access.as_ref()).is_some() {
        deny_all(delta);
    }
}

/// Copies the identity grants of the configuration in use into a delta from an agent that knows none.
pub(crate) fn keep_identity_grants(
    delta: &mut wire::ProxyDelta,
    items: &BTreeMap<ConfigKey, wire::ProxyItem>,
) {
    for item in delta.upserts.iter_mut().filter(|item| matches!(item.kind, Some(Kind::Peer(_)))) {
        let known = item_key(item).and_then(|key| items.get(&key)?.kind.as_ref());
        if let (Some(Kind::Peer(peer)), Some(Kind::Peer(known))) = (&mut item.kind, known)
            && peer.identities.is_none()
            && peer.trust_domain == known.trust_domain
        {
            peer.identities.clone_from(&known.identities);
        }
    }
}

/// The error for the proxy's status while the guard is in effect.
pub(crate) fn error(own_access: Option<&wire::OwnAccess>) -> Option<&'static str> {
    own_access?.policies.iter().any(|policy| policy.name == POLICY_NAME).then_some(ERROR)
}

fn deny_all(delta: &mut wire::ProxyDelta) {
    let policies = vec![wire::AccessPolicy {
        name: POLICY_NAME.to_owned(),
        mode: wire::AccessMode::Enforce.into(),
        rules: vec![wire::AccessRule { deny: Some(wire::DenyAction::default()), ..Default::default() }],
        required_features: vec![FEATURE_DENY_RULES.to_owned()],
        route: None,
    }];
    // The exports must differ from those of the next agent, because an unchanged export is not built again.
    for item in &mut delta.upserts {
        if let Some(Kind::Inbound(inbound)) = &mut item.kind {
            inbound.access.clone_from(&policies);
            inbound
                .ports
                .iter_mut()
                .flat_map(|port| &mut port.targets)
                .for_each(|target| target.access = vec![0]);
        }
    }
    // In a gateway too, this applies to every pod that has open connections.
    delta.own_access = Some(wire::OwnAccess { policies });
    delta.unlisted_access = None;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_refuses_every_caller_only_after_an_enforced_deny() {
        use wire::AccessMode::{Audit, Enforce};
        for (mode, is_deny, refuses) in [(Enforce, true, true), (Audit, true, false), (Enforce, false, false)]
        {
            let rules = vec![wire::AccessRule { deny: is_deny.then(Default::default), ..Default::default() }];
            let access = vec![wire::AccessPolicy { mode: mode.into(), rules, ..Default::default() }];
            let export =
                wire::ProxyItem { kind: Some(Kind::Inbound(wire::Inbound { access, ..Default::default() })) };
            let mut delta = wire::ProxyDelta { full: true, ..Default::default() };
            apply(&mut delta, wire::ProxyDelta::default(), [export].iter());
            assert_eq!(error(delta.own_access.as_ref()), refuses.then_some(ERROR), "{mode:?}");
        }
    }
}
