//! Property: the state and all its views satisfy the domain's invariants.

use super::{Observation, Property};
use sealane_core::compute::compute;
use sealane_core::diagnostics::invariants::{check, check_view};
use sealane_core::state::State;

/// Checks the domain invariants of states and views.
#[derive(Debug)]
pub(super) struct StateIsSound;

fn first_violation(state: &State) -> Option<String> {
    let views = state.clusters.keys().flat_map(|cluster| {
        let (view, report) = compute(state, *cluster);
        check_view(state, *cluster, &view, &report)
    });
    check(state).into_iter().chain(views).next().map(|note| note.to_string())
}

impl Property for StateIsSound {
    fn name(&self) -> &'static str {
        "state-is-sound"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), String> {
        let flaw = match seen {
            Observation::Applied { noted, .. } => noted.violations.first().cloned(),
            Observation::End { finals, .. } => finals.iter().find_map(|f| first_violation(f.state.1.state())),
            _ => None,
        };
        flaw.map_or(Ok(()), Err)
    }
}
