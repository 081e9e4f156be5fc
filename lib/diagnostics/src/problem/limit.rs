//! Limits the problems of one check. One cluster-wide mistake can affect every service.

use super::Problem;
use super::formatting::pluralize;
use std::cmp::Reverse;

const MAX_PROBLEMS_PER_CHECK: usize = 20;

/// Keeps the worst problems. The last one counts the others, and takes over their services.
pub(super) fn worst(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.sort_by_key(|problem| Reverse(problem.severity));
    let rest = problems.split_off(problems.len().min(MAX_PROBLEMS_PER_CHECK));
    if let Some(last) = problems.last_mut().filter(|_| !rest.is_empty()) {
        last.affected_services.extend(rest.iter().flat_map(Problem::services).cloned());
        last.affects +=
            &format!("; not listed: {} of this kind", pluralize(rest.len() as u64, "more problem"));
    }
    problems
}
