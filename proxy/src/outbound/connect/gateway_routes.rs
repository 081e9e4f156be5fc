//! Retries among the routes to discovered endpoints. A gateway has one route for each pod, and these must not use up the retry
//! limit before another gateway or cluster is tried.

use crate::balance::EjectionState;
use crate::balance::picker::CandidateState;
use crate::config::snapshot::{UpstreamChoice, UpstreamRoute};
use std::sync::Arc;

/// Whether two candidates dial the same address.
pub(super) fn is_same_gateway(a: &UpstreamChoice, b: &UpstreamChoice) -> bool {
    a.cluster == b.cluster && matches!((&a.dial, &b.dial), (Ok(a), Ok(b)) if a.address == b.address)
}

/// Whether the gateway picks the endpoint on this route.
pub(super) fn is_unnamed(choice: &UpstreamChoice) -> bool {
    matches!(choice.via, UpstreamRoute::Gateway | UpstreamRoute::GatewayItself)
}

fn is_discovered(choice: &UpstreamChoice) -> bool {
    choice.health.gateway().is_some() && choice.dial.is_ok()
}

/// Adjusts the candidates of the next attempt to the routes that were tried:
///
/// - If a gateway failed, its other routes are left out, and the same endpoint is tried through another gateway.
/// - If `max_endpoints` of a cluster's endpoints failed, its gateways pick the endpoint. They know which ones respond.
pub(super) fn restrict(
    choices: &[Arc<UpstreamChoice>],
    states: &mut [CandidateState],
    max_endpoints: usize,
    now: u64,
) {
    let tried = choices.iter().zip(&*states).filter(|(choice, state)| state.tried && is_discovered(choice));
    let (failed_gateways, failed_endpoints): (Vec<_>, Vec<_>) =
        tried.map(|(choice, _)| choice).partition(|choice| {
            choice.health.gateway().is_some_and(|gateway| gateway.state(now) == EjectionState::Ejected)
        });
    if failed_gateways.is_empty() && failed_endpoints.is_empty() {
        return;
    }
    for (choice, state) in choices.iter().zip(&mut *states) {
        let is_gateway_down = failed_gateways.iter().any(|failed| is_same_gateway(failed, choice));
        let is_exhausted = failed_endpoints.iter().filter(|failed| failed.cluster == choice.cluster).count()
            >= max_endpoints;
        if is_discovered(choice) {
            state.tried |= is_gateway_down || is_exhausted;
        } else if is_unnamed(choice) && is_gateway_down {
            state.state = EjectionState::Ejected;
        } else if is_unnamed(choice) && is_exhausted {
            let is_untried = |other: &UpstreamChoice| {
                !failed_endpoints.iter().any(|failed| std::ptr::eq(&***failed, other))
            };
            let mut named =
                choices.iter().filter(|other| is_discovered(other) && is_same_gateway(other, choice));
            let usable =
                named.find(|other| is_untried(other) && other.health.state(now) != EjectionState::Ejected);
            state.priority = usable.map_or(state.priority, |other| other.order());
        }
    }
    let is_other_route = |choice: &UpstreamChoice, state: &CandidateState| {
        !state.tried
            && state.state != EjectionState::Ejected
            && failed_gateways
                .iter()
                .any(|failed| failed.cluster == choice.cluster && failed.via == choice.via)
    };
    if choices.iter().zip(&*states).any(|(choice, state)| is_other_route(choice, state)) {
        for (choice, state) in choices.iter().zip(states) {
            state.tried = !is_other_route(choice, state);
        }
    }
}
