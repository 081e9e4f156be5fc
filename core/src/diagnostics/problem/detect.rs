//! Runs all problem checks. Pure.
//!
//! Invariant: root causes are checked first and mark the failed calls that they explain, so that later checks skip them.
//! Expensive checks run only where an agent, a lane or an expired lease points to a problem.

use super::calls::FailureIndex;
use super::context::DiagnosisContext;
use super::exports::ExportSurvey;
use super::{AffectedObject, Code, DiagnosisInput, Problem, ProblemSeverity};
use super::{
    applications, certificates, clusters, error_rates, exports, gateways, imports, manifests, networks,
    root_causes, servers, sidecars, undeclared_http, unexplained_calls,
};
use crate::time::Millis;
use std::cmp::Reverse;

/// Returns all problems, worst first, then oldest first. One cause yields one problem.
#[must_use]
pub fn find(facts: &DiagnosisInput<'_>) -> Vec<Problem> {
    let context = DiagnosisContext::new(facts);
    let mut calls = FailureIndex::of(&context);
    let causes = root_causes::find(&context);
    let mut problems = servers::find(&context);
    problems.extend(clusters::find(&context, &mut calls));
    problems.extend(networks::find(&context, &mut calls));
    problems.extend(gateways::find(&context, &mut calls, &causes));
    let (unreached, pods) = sidecars::find(&context, &mut calls);
    problems.extend(unreached);
    problems.extend(sidecars::find_faults(&context, &pods));
    problems.extend(certificates::find(&context, &mut calls, &pods));
    problems.extend(applications::find(&context, &mut calls));
    let mut survey = ExportSurvey::of(&context);
    problems.extend(manifests::find(&context, &mut calls, &mut survey));
    problems.extend(exports::find(&context, &mut calls, survey));
    problems.extend(imports::find(&context, &mut calls));
    problems.extend(unexplained_calls::find(&context, &calls));
    root_causes::absorb(&context, causes, &mut problems);
    problems.extend(error_rates::find(&context, &calls, &problems));
    problems.extend(undeclared_http::find(&context));
    problems.iter_mut().for_each(Problem::resolve_quoted_backticks);
    problems.sort_by(|one, other| rank(one).cmp(&rank(other)));
    problems
}

/// The sort key for problems. At equal severity, federation-wide problems come first. A problem without a start time counts
/// as newest.
fn rank(problem: &Problem) -> (Reverse<ProblemSeverity>, bool, Millis, &AffectedObject, Code, &str) {
    let since = problem.since.unwrap_or(Millis(u64::MAX));
    let is_of_a_part = problem.subject != AffectedObject::Federation;
    (Reverse(problem.severity), is_of_a_part, since, &problem.subject, problem.code, &problem.message)
}
