//! Names the last change that concerns a problem's services.

use crate::history::ChangeHistory;
use crate::rest::history::entry;
use sealane_api::Problem;
use sealane_core::time::Millis;

/// How many of a problem's affected services are looked up.
const MAX_AFFECTED_SERVICES: usize = 20;

/// Sets the problem's last change: that of its subject or of an affected service, whichever is later.
///
/// A change after `since`, the problem's start, is named only if there is no earlier one.
pub(super) fn with_last_change(history: &ChangeHistory, problem: Problem, since: Option<Millis>) -> Problem {
    let subject = (problem.subject.kind == "service").then_some(&problem.subject.name);
    let services = problem.affected_services.iter().take(MAX_AFFECTED_SERVICES).chain(subject);
    let latest = since.into_iter().chain([Millis(u64::MAX)]).find_map(|until| {
        services
            .clone()
            .filter_map(|service| history.last_change(service, until))
            .max_by_key(|change| change.at)
    });
    Problem { last_change: latest.map(entry), ..problem }
}
