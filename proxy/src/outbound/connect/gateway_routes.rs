//! Retries among the routes to discovered endpoints. A gateway has one route for each pod, and these must not use up the retry
//! limit before another gateway or cluster is tried.

use crate::config::snapshot::UpstreamChoice;
use sealane_balance::EjectionState;
use sealane_balance::connection_picker::CandidateState;
use std::collections::BTreeSet;
use std::sync::Arc;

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
        let is_gateway_down = failed_gateways.iter().any(|failed| failed.is_same_gateway(choice));
        let failed = || failed_endpoints.iter().filter(|failed| failed.cluster == choice.cluster);
        let is_exhausted =
            failed().map(|failed| failed.via.endpoint()).collect::<BTreeSet<_>>().len() >= max_endpoints;
        if is_discovered(choice) {
            // An endpoint that has failed through two gateways is itself at fault.
            state.tried |= is_gateway_down
                || is_exhausted
                || failed().filter(|failed| failed.via == choice.via).count() >= 2;
        } else if choice.is_unnamed() && is_gateway_down {
            state.state = EjectionState::Ejected;
        } else if choice.is_unnamed() && is_exhausted {
            let is_untried = |other: &UpstreamChoice| {
                !failed_endpoints.iter().any(|failed| std::ptr::eq(&***failed, other))
            };
            let mut named =
                choices.iter().filter(|other| is_discovered(other) && other.is_same_gateway(choice));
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
