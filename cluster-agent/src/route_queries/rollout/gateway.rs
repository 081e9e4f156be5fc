//! Reports the rollout of a Gateway, or of an object that only Gateways need.

use super::route::gateway_controller;
use super::{RolloutInputs, local_object, manifest, pending, rejected};
use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_ingress::{IngressObject, Reason};
use sealane_agent_model::ingress::IngressState;
use sealane_api::agent_routes::{GatewayController, ObjectRollout, Obstacle, RoutingDocument};
use sealane_route::compile::RouteCondition;

/// The reasons that only a change of the object itself, or of a rival, can clear. For all others, an object may arrive a moment later.
const FINAL_REASONS: [Reason; 11] = [
    Reason::Conflicted,
    Reason::HostnameConflict,
    Reason::InvalidCaCertificateKind,
    Reason::InvalidKind,
    Reason::InvalidRouteKinds,
    Reason::NotAllowed,
    Reason::PortUnavailable,
    Reason::ProtocolConflict,
    Reason::UnsupportedAddress,
    Reason::UnsupportedProtocol,
    Reason::UnsupportedValue,
];

pub(super) fn check(
    inputs: &RolloutInputs<'_>,
    kind: IngressKind,
    name: &ObjectName,
    document: &RoutingDocument,
) -> ObjectRollout {
    let Some(state) = inputs.ingress else { return ObjectRollout::default() };
    let written = document.spec.as_ref().map(|spec| {
        let mut whole = manifest(document, spec);
        if matches!(kind, IngressKind::Secret | IngressKind::ConfigMap) {
            (whole["data"], whole["stringData"]) = (spec["data"].clone(), spec["stringData"].clone());
        }
        whole
    });
    let stored = state.objects.get(kind, name);
    let has_content =
        stored.is_some_and(|stored| written.as_ref().is_none_or(|it| stored.has_content_of(it)));
    let gateway = match written.filter(|_| !has_content) {
        Some(written) => controller_of_new_version(state, IngressObject::parse(kind, &written)),
        None => stored.map(|stored| controller(state, stored)).unwrap_or_default(),
    };
    // Another cluster may have an object of this name that is Sealane's.
    let is_skipped = document.spec.is_some()
        && matches!(gateway, GatewayController::Other | GatewayController::NotApplicable);
    let Some(object) = stored.filter(|_| !is_skipped) else {
        return ObjectRollout { gateway, ..ObjectRollout::default() };
    };
    let served = if kind == IngressKind::Gateway { Some(name) } else { object.parent_gateway() };
    let count_proxies = |gateway: &ObjectName| {
        let proxies = inputs.proxies.iter().filter(|proxy| proxy.routes.gateway.as_ref() == Some(gateway));
        u32::try_from(proxies.count()).unwrap_or(u32::MAX)
    };
    ObjectRollout {
        own: Some(local_object(object.generation, has_content, obstacle(state, object, gateway))),
        gateway,
        lagging: inputs.lagging_unless(|_, proxy| inputs.has_current_translation(proxy)),
        gateway_proxies: served.map(count_proxies),
        ..ObjectRollout::default()
    }
}

/// Who uses an object that the agent has.
fn controller(state: &IngressState, object: &IngressObject) -> GatewayController {
    let key = (object.kind, object.name.clone());
    let has_status = state.translation.statuses.contains_key(&key);
    let mut gateways = state.translation.gateways.values();
    let is_used = match object.kind {
        IngressKind::Gateway | IngressKind::ListenerSet => return gateway_controller(state, &key),
        IngressKind::GatewayClass if !has_status => return GatewayController::Other,
        IngressKind::GatewayClass | IngressKind::BackendTlsPolicy => has_status,
        IngressKind::Secret => {
            gateways.any(|gateway| gateway.certificates.contains_key(&object.name.to_string()))
        }
        IngressKind::ConfigMap => gateways.next().is_some() && state.objects.uses_config_map(&object.name),
    };
    if is_used { GatewayController::Sealane } else { GatewayController::NotApplicable }
}

/// Who may use a version that the agent does not have yet.
fn controller_of_new_version(state: &IngressState, wanted: IngressObject) -> GatewayController {
    let (is_sealanes, otherwise) = match wanted.kind {
        IngressKind::GatewayClass => (false, GatewayController::Other),
        IngressKind::Gateway => {
            let (name, mut objects) = (wanted.name.clone(), state.objects.clone());
            objects.set(wanted);
            let is_own = objects.own_gateways().any(|own| *own == name);
            (is_own, GatewayController::Other)
        }
        IngressKind::ListenerSet => {
            let parent = wanted.parent_gateway().map(|name| (IngressKind::Gateway, name.clone()));
            return parent.map_or(GatewayController::Other, |parent| gateway_controller(state, &parent));
        }
        IngressKind::BackendTlsPolicy => {
            (!state.translation.gateways.is_empty(), GatewayController::NotApplicable)
        }
        IngressKind::Secret | IngressKind::ConfigMap => {
            let stored = state.objects.get(wanted.kind, &wanted.name);
            return stored.map(|stored| controller(state, stored)).unwrap_or_default();
        }
    };
    if is_sealanes { GatewayController::Sealane } else { otherwise }
}

fn obstacle(state: &IngressState, object: &IngressObject, controller: GatewayController) -> Option<Obstacle> {
    match controller {
        GatewayController::Other => return Some(rejected("it belongs to another controller")),
        GatewayController::Missing => return Some(pending("its Gateway does not exist")),
        GatewayController::NotApplicable | GatewayController::Unknown => {
            return Some(pending("no Gateway of Sealane uses it"));
        }
        GatewayController::Sealane => {}
    }
    if let Some(error) = object.error().or(object.data_error()) {
        return Some(rejected(error));
    }
    let status = state.translation.statuses.get(&(object.kind, object.name.clone()))?;
    let listeners = status.listeners.iter().flat_map(|listener| &listener.conditions);
    let ancestors = status.ancestors.iter().flat_map(|ancestor| &ancestor.conditions);
    let of = |condition: &RouteCondition| {
        let reason = format!("{}: {}", condition.reason, condition.message);
        if FINAL_REASONS.iter().any(|it| it.is_reason_of(condition)) {
            rejected(reason)
        } else {
            pending(reason)
        }
    };
    let problems =
        listeners.chain(ancestors).chain(&status.conditions).filter(|condition| condition.is_problem());
    problems.map(of).min_by_key(|obstacle| std::cmp::Reverse(obstacle.state))
}
