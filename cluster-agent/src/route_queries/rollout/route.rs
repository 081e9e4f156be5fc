//! Reports the rollout of a route or a TrafficPolicy.

use super::{UNACKNOWLEDGED, lagging};
use crate::ingress_findings::parent_key;
use crate::proxy_api::registry::ProxyWithRoutes;
use crate::route_queries::{object_key, parse, why_not_applied, why_unresolved};
use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_ingress::output::RouteStatus;
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_model::routing::{
    PROTOCOL_CONDITION, ReceivedEffect, ReceivedStatus, RouteTables, traffic_policy_v2_fields,
};
use sealane_api::agent_routes::{
    GatewayController, ObjectRollout, Obstacle, OwnObject, ReceivedObject, RoutingDocument,
};
use sealane_api::routes::RolloutState;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_proto::hello::FEATURE_TRAFFIC_POLICY_V2;
use sealane_route::compile::{ParentStatus, RouteCondition};
use sealane_route::object::{GatewayParentRef, ObjectKey, ParentRef, RoutingObject, TargetKind};
use sealane_trust::sha256;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The reasons of conditions that another object can clear, which may arrive a moment later. They do not end a wait.
const TRANSIENT_REASONS: [&str; 7] = [
    "NoMatchingParent",
    "BackendNotFound",
    "RefNotPermitted",
    "Pending",
    "NotExported",
    "BackendNotExported",
    "BackendNotImported",
];

/// All that one version of the tables says about an object.
#[derive(PartialEq)]
struct ObjectVersion {
    own: Option<Arc<RoutingObject>>,
    statuses: Vec<ParentStatus>,
    received: Vec<ReceivedStatus>,
}

impl ObjectVersion {
    fn of(tables: &RouteTables, key: &ObjectKey) -> Self {
        let own = tables.objects().get(key).cloned();
        ObjectVersion { own, statuses: tables.statuses(key), received: tables.received(key) }
    }
}

/// All that one translation says about a route of Sealane's Gateways.
#[derive(PartialEq)]
struct GatewayRouteVersion<'a> {
    object: &'a Arc<RoutingObject>,
    status: &'a RouteStatus,
}

impl<'a> GatewayRouteVersion<'a> {
    fn of(state: Option<&'a IngressState>, key: &ObjectKey) -> Option<Self> {
        Some(Self { object: &state?.routes.get(key)?.object, status: state?.translation.routes.get(key)? })
    }

    fn obstacle(&self, latest: &Arc<RoutingObject>) -> Option<Obstacle> {
        if self.object != latest {
            return Some(Obstacle {
                state: RolloutState::Pending,
                reason: "its Gateways have an older version".to_owned(),
            });
        }
        worst_condition(self.status.parents.iter().flat_map(|parent| &parent.conditions))
    }
}

pub(super) fn check(
    config: &SharedProxyConfig,
    ingress: Option<&IngressState>,
    proxies: &[ProxyWithRoutes],
    document: &RoutingDocument,
) -> Result<ObjectRollout, String> {
    let key = object_key(document)?;
    let current = ObjectVersion::of(&config.routes, &key);
    let at_gateways = GatewayRouteVersion::of(ingress, &key);
    let applied = current.received.iter().filter(|status| status.effect == ReceivedEffect::Applied);
    let received_objects = applied.filter_map(|status| config.routes.received_object(&status.service, &key));
    let v2_field =
        current.own.as_deref().into_iter().chain(received_objects).flat_map(traffic_policy_v2_fields).next();
    // Most proxies share one version of the tables, so compare each version once.
    let mut is_current: BTreeMap<*const RouteTables, bool> = BTreeMap::new();
    let lagging = lagging(proxies, |proxy| {
        if proxy.routes.is_unsupported {
            return Some("its version does not support routes: upgrade it".to_owned());
        }
        if let Some(field) = v2_field.filter(|_| proxy.status.lacks(FEATURE_TRAFFIC_POLICY_V2)) {
            return Some(format!("its version does not support {field}: upgrade it"));
        }
        let has_it = proxy.routes.applied.as_ref().map(|config| &config.routes).is_some_and(|tables| {
            *is_current
                .entry(Arc::as_ptr(tables))
                .or_insert_with(|| ObjectVersion::of(tables, &key) == current)
        });
        let applied = proxy.routes.applied_ingress.as_deref();
        let is_behind =
            proxy.routes.gateway.is_some() && GatewayRouteVersion::of(applied, &key) != at_gateways;
        (!has_it || is_behind).then(|| UNACKNOWLEDGED.to_owned())
    });
    let own = current.own.as_ref().or(at_gateways.as_ref().map(|version| version.object));
    let wanted = document.spec.as_ref().filter(|_| own.is_some() || ingress.is_some());
    let wanted = wanted.map(|_| parse(document, config, Millis(0))).transpose()?;
    let parents = wanted.iter().flat_map(|wanted| &wanted.gateway_parents);
    let gateway = parents
        .filter_map(|parent| Some(gateway_controller(ingress?, &parent_key(parent))))
        .max()
        .unwrap_or_default();
    let findings = config.routes.findings(&key);
    let own = own.map(|object| {
        let imports = object.parents.iter().map(|parent| &parent.target).filter(|parent| {
            object.is_federated()
                && parent.kind == TargetKind::Import
                && parent.service.namespace == key.namespace
        });
        OwnObject {
            generation: object.meta.generation,
            digest: sha256(object.canonical_spec().as_bytes()),
            has_content: wanted.is_none_or(|wanted| has_same_content(object, &wanted)),
            obstacle: obstacle(object, &current.statuses)
                .or_else(|| shadowed(&findings, None))
                .or_else(|| at_gateways.as_ref()?.obstacle(object)),
            travels_with: imports.map(|parent| parent.service.to_string()).collect(),
            ..OwnObject::default()
        }
    });
    Ok(ObjectRollout {
        own,
        gateway,
        received: current.received.iter().map(|status| received(status, &findings)).collect(),
        lagging,
        ..ObjectRollout::default()
    })
}

/// Who controls a Gateway, or the Gateway of a ListenerSet.
pub(super) fn gateway_controller(state: &IngressState, key: &(IngressKind, ObjectName)) -> GatewayController {
    let gateway = state.objects.get(key.0, &key.1).and_then(|object| {
        state.objects.get(IngressKind::Gateway, object.parent_gateway().unwrap_or(&object.name))
    });
    match gateway {
        _ if state.translation.statuses.contains_key(key) => GatewayController::Sealane,
        Some(gateway) if state.objects.own_gateways().any(|own| *own == gateway.name) => {
            GatewayController::Sealane
        }
        Some(_) => GatewayController::Other,
        None => GatewayController::Missing,
    }
}

/// Compares the parsed objects, because an API server adds defaults to the `spec`.
fn has_same_content(one: &RoutingObject, other: &RoutingObject) -> bool {
    let parent = |parent: &ParentRef| (parent.target.clone(), parent.port, parent.section_name.clone());
    let gateway =
        |parent: &GatewayParentRef| GatewayParentRef { written: serde_json::Value::Null, ..parent.clone() };
    one.content == other.content
        && one.hostnames == other.hostnames
        && one.gateway_parents.iter().map(gateway).eq(other.gateway_parents.iter().map(gateway))
        && one.errors().eq(other.errors())
        && one.is_federated() == other.is_federated()
        && one.parents.iter().map(parent).eq(other.parents.iter().map(parent))
}

/// The worst fault of one of the cluster's own objects.
pub(in crate::route_queries) fn obstacle(
    object: &RoutingObject,
    statuses: &[ParentStatus],
) -> Option<Obstacle> {
    if let Some(error) = object.errors().next() {
        return Some(Obstacle { state: RolloutState::Rejected, reason: error.to_string() });
    }
    worst_condition(statuses.iter().flat_map(|status| &status.conditions))
}

pub(in crate::route_queries) fn worst_condition<'a>(
    conditions: impl Iterator<Item = &'a RouteCondition>,
) -> Option<Obstacle> {
    let of = |condition: &RouteCondition| Obstacle {
        state: match TRANSIENT_REASONS.contains(&condition.reason) {
            true => RolloutState::Pending,
            false => RolloutState::Rejected,
        },
        reason: format!("{}: {}", condition.reason, condition.message),
    };
    let problems = conditions.filter(|c| c.is_problem() && c.kind != PROTOCOL_CONDITION);
    problems.map(of).min_by_key(|obstacle| std::cmp::Reverse(obstacle.state))
}

/// The obstacle of a route that other routes leave no request. `owner` is the cluster that sent it.
fn shadowed(findings: &[ConfigFinding], owner: Option<&ClusterName>) -> Option<Obstacle> {
    let finding =
        findings.iter().find(|found| found.kind == FindingKind::Shadowed && found.owner.as_ref() == owner)?;
    Some(Obstacle { state: RolloutState::Rejected, reason: finding.to_string() })
}

fn received(status: &ReceivedStatus, findings: &[ConfigFinding]) -> ReceivedObject {
    let is_choice = matches!(status.effect, ReceivedEffect::Refused | ReceivedEffect::Replaced);
    let state = if is_choice { RolloutState::Overridden } else { RolloutState::Pending };
    ReceivedObject {
        service: status.service.to_string(),
        digest: sha256(status.spec.as_bytes()),
        obstacle: why_not_applied(status)
            .or_else(|| why_unresolved(status))
            .map(|reason| Obstacle { state, reason })
            // The sender may already have removed the other route. Its own verdict ends the wait.
            .or_else(|| Some(Obstacle { state, ..shadowed(findings, Some(&status.sender))? })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn route(spec: Value) -> RoutingObject {
        let [kind, namespace, name] = ["HTTPRoute", "shop", "cart"].map(str::to_owned);
        let document =
            RoutingDocument { kind, namespace, name, spec: Some(spec), ..RoutingDocument::default() };
        parse(&document, &SharedProxyConfig::default(), Millis(0)).unwrap()
    }

    #[test]
    fn defaults_of_the_api_server_are_no_other_content() {
        let parents = json!([{"group": "", "kind": "Service", "name": "cart"}]);
        let written =
            route(json!({"parentRefs": parents, "rules": [{"backendRefs": [{"name": "v1", "port": 80}]}]}));
        let stored = |weight: u32| {
            route(json!({"parentRefs": parents, "rules": [{
                "matches": [{"path": {"type": "PathPrefix", "value": "/"}}],
                "backendRefs": [{"group": "", "kind": "Service", "name": "v1", "port": 80, "weight": weight}],
            }]}))
        };
        assert_eq!([1, 2].map(|weight| has_same_content(&stored(weight), &written)), [true, false]);
    }
}
