//! The field `status` of GatewayClasses, Gateways, ListenerSets and BackendTLSPolicies.

use crate::status_entries::{ConditionStamp, merge_entries};
use sealane_agent_ingress::inputs::{CONTROLLER_NAME, IngressKind};
use sealane_agent_ingress::output::{ListenerStatus, ObjectStatus, ParentConditions};
use sealane_agent_ingress::{CONDITION_TYPES, MAX_ANCESTORS, SUPPORTED_FEATURES};
use sealane_core::time::Millis;
use sealane_route::compile::RouteCondition;
use sealane_route::object::GATEWAY_GROUP;
use serde_json::{Value, json};

/// The whole `status` of an object. Addresses, other controllers' entries and unchanged transition times come from `stored`.
#[must_use]
pub fn render(kind: IngressKind, status: &ObjectStatus, stored: &Value, now: Millis) -> Value {
    let stamp = ConditionStamp { generation: status.generation, now };
    let mut rendered = if stored.is_object() { stored.clone() } else { json!({}) };
    if kind == IngressKind::BackendTlsPolicy {
        rendered["ancestors"] = ancestors(&status.ancestors, stored, stamp);
        return rendered;
    }
    rendered["conditions"] = conditions(&status.conditions, stored, stamp);
    if kind == IngressKind::GatewayClass {
        rendered["supportedFeatures"] = SUPPORTED_FEATURES.iter().map(|name| json!({"name": name})).collect();
    } else {
        rendered["listeners"] =
            status.listeners.iter().map(|status| listener(status, stored, stamp)).collect();
    }
    if kind == IngressKind::Gateway {
        rendered["attachedListenerSets"] = status.attached_listener_sets.into();
    }
    rendered
}

fn conditions(desired: &[RouteCondition], stored: &Value, stamp: ConditionStamp) -> Value {
    Value::Array(merge_entries(
        &stored["conditions"],
        stamp.apply(desired, stored),
        |old| CONDITION_TYPES.iter().any(|kind| old["type"] == *kind),
        |new, old| new["type"] == old["type"],
        |new, _| new,
    ))
}

fn listener(status: &ListenerStatus, stored: &Value, stamp: ConditionStamp) -> Value {
    let stored = stored["listeners"].as_array().into_iter().flatten().find(|old| old["name"] == status.name);
    let kinds =
        status.supported_kinds.iter().map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind.as_str()}));
    json!({
        "name": status.name,
        "supportedKinds": kinds.collect::<Value>(),
        "attachedRoutes": status.attached_routes,
        "conditions": conditions(&status.conditions, stored.unwrap_or(&Value::Null), stamp),
    })
}

fn ancestors(desired: &[ParentConditions], stored: &Value, stamp: ConditionStamp) -> Value {
    let entries = merge_entries(
        &stored["ancestors"],
        Vec::from_iter(desired),
        |old| old["controllerName"] == CONTROLLER_NAME,
        |new, old| new.reference == old["ancestorRef"],
        |new, old| {
            let conditions = conditions(&new.conditions, old, stamp);
            json!({"ancestorRef": new.reference, "controllerName": CONTROLLER_NAME, "conditions": conditions})
        },
    );
    entries.into_iter().take(MAX_ANCESTORS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_conditions_and_transition_times_are_kept() {
        let old = |kind: &str| json!({"type": kind, "status": "True", "reason": "Old", "message": "", "lastTransitionTime": "then"});
        let all = json!([old("example.com/Audited"), old("Conflicted"), old("Accepted")]);
        let stored =
            json!({"conditions": all, "listeners": [{"name": "gone"}, {"name": "web", "conditions": all}]});
        let conditions = vec![RouteCondition::holds("Accepted", String::new())];
        let listeners = vec![ListenerStatus {
            name: "web".to_owned(),
            supported_kinds: Vec::new(),
            attached_routes: 1,
            has_only_invalid_secrets: false,
            conditions: conditions.clone(),
        }];
        let status = ObjectStatus { generation: 2, conditions, listeners, ..ObjectStatus::default() };
        let rendered = render(IngressKind::Gateway, &status, &stored, Millis(1_000));
        let expected = json!([old("example.com/Audited"), {
            "type": "Accepted", "status": "True", "reason": "Accepted", "message": "",
            "lastTransitionTime": "then", "observedGeneration": 2,
        }]);
        assert_eq!(rendered["conditions"], expected);
        assert_eq!(rendered["listeners"][0]["conditions"], expected);
        assert_eq!(render(IngressKind::Gateway, &status, &rendered, Millis(9_000)), rendered);
    }

    #[test]
    fn an_unused_policy_loses_only_our_ancestors() {
        let foreign = json!({"controllerName": "example.com/other"});
        let stored = json!({"ancestors": [{"controllerName": CONTROLLER_NAME}, foreign]});
        let rendered = render(IngressKind::BackendTlsPolicy, &ObjectStatus::default(), &stored, Millis(0));
        assert_eq!(rendered, json!({"ancestors": [foreign]}));
    }
}
