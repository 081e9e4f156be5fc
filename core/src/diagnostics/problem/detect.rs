//! Runs all problem checks. Pure.
//!
//! Invariant: root causes are checked first and take the failed calls that they explain. Expensive checks run only where an
//! agent, a lane or an expired lease points to a problem.

use super::calls::Calls;
use super::context::Scene;
use super::exports::Survey;
use super::{Code, Facts, Problem, Severity, Subject};
use super::{
    applications, certificates, clusters, exports, gateways, imports, manifests, networks, servers, sidecars,
    unexplained_calls,
};
use crate::time::Millis;
use std::cmp::Reverse;

/// Returns all problems, worst first, then oldest first. One cause yields one problem.
#[must_use]
pub fn find(facts: &Facts<'_>) -> Vec<Problem> {
    let scene = Scene::new(facts);
    let mut calls = Calls::of(&scene);
    let mut problems = servers::find(&scene);
    problems.extend(clusters::find(&scene, &mut calls));
    problems.extend(networks::find(&scene, &mut calls));
    problems.extend(gateways::find(&scene, &mut calls));
    let (unreached, pods) = sidecars::find(&scene, &mut calls);
    problems.extend(unreached);
    problems.extend(sidecars::find_faults(&scene, &pods));
    problems.extend(certificates::find(&scene, &mut calls, &pods));
    problems.extend(applications::find(&scene, &mut calls));
    let mut survey = Survey::of(&scene);
    problems.extend(manifests::find(&scene, &mut calls, &mut survey));
    problems.extend(exports::find(&scene, &mut calls, survey));
    problems.extend(imports::find(&scene, &mut calls));
    problems.extend(unexplained_calls::find(&scene, &calls));
    problems.iter_mut().for_each(Problem::resolve_quoted_backticks);
    problems.sort_by(|one, other| rank(one).cmp(&rank(other)));
    problems
}

/// The sort key for problems. At equal severity, federation-wide problems come first. A problem without a start time counts
/// as newest.
fn rank(problem: &Problem) -> (Reverse<Severity>, bool, Millis, &Subject, Code, &str) {
    let since = problem.since.unwrap_or(Millis(u64::MAX));
    let is_of_a_part = problem.subject != Subject::Federation;
    (Reverse(problem.severity), is_of_a_part, since, &problem.subject, problem.code, &problem.message)
}
