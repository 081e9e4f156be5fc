//! Runs all problem checks. Pure.
//!
//! Invariant: root causes are checked first and mark the failed calls that they explain, so that later checks skip them.
//! Expensive checks run only where an agent, a lane or an expired lease points to a problem.

use super::access_differences::AccessComparison;
use super::calls::FailureIndex;
use super::context::DiagnosisContext;
use super::exports::ExportSurvey;
use super::requests::RequestDiagnosis;
use super::{AffectedObject, Code, DiagnosisInput, Problem, TrafficHistory};
use super::{
    agent_disks, applications, capacity, certificates, clusters, config, copies, dns, egress, exports,
    failovers, foreign, gateways, identity_grant, imports, links, manifests, networks, outdated,
    refused_clients, refused_failovers, refused_peers, required_policy, root_causes, servers, sidecars,
    suspended_routes, undeclared_http, unexplained_calls,
};
use sealane_core::time::Millis;
use std::cmp::Reverse;

/// Returns all problems, worst first, then oldest first. One cause yields one problem.
///
/// It records the current requests and ejections in `history`, and the conditions that are in a grace period.
pub fn find(facts: &DiagnosisInput<'_>, history: &mut TrafficHistory) -> Vec<Problem> {
    let mut grace = std::mem::take(&mut history.grace_periods).advance(facts.now);
    let mut context = DiagnosisContext::new(facts, history);
    let mut calls = FailureIndex::of(&context);
    let requests = RequestDiagnosis::of(&mut context, &mut calls);
    let foreign = foreign::find(&context, &mut calls);
    let causes = root_causes::find(&context);
    let mut problems = servers::find(&context);
    problems.extend(clusters::find(&context, &mut calls));
    problems.extend(networks::find(&context, &mut calls));
    problems.extend(gateways::find(&context, &mut calls, &causes, &mut grace));
    let (unreached, pods) = sidecars::find(&context, &mut calls);
    problems.extend(unreached);
    problems.extend(sidecars::find_faults(&context, &pods));
    problems.extend(certificates::find(&context, &mut calls, &pods));
    problems.extend(required_policy::find(&context, &mut calls, &mut grace));
    problems.extend(applications::find(&context, &mut calls));
    let mut survey = ExportSurvey::of(&context);
    problems.extend(manifests::find(&context, &mut calls, &mut survey));
    problems.extend(config::find(&context, &mut grace));
    problems.extend(exports::find(&context, &mut calls, survey));
    problems.extend(identity_grant::refused_exports(&context, &mut calls));
    problems.extend(imports::find(&context, &mut calls));
    let (degraded, links) = links::find(&mut context, &mut calls, &problems);
    problems.extend(degraded);
    problems.extend(unexplained_calls::find(&context, &calls));
    root_causes::absorb(&context, causes, &mut problems);
    links::consequences::absorb(&context, &calls, &links.subjects, &mut problems);
    problems.extend(foreign);
    problems.extend(refused_peers::find(&context, &problems));
    let surges = requests.load_surges(&context);
    let avoided = requests.avoided_services(&context);
    let mut problems = requests.merge(&context, &calls, &links, problems);
    failovers::add(&context, &links.subjects, &avoided, &mut problems);
    capacity::add(&context, &surges, &mut problems);
    problems.extend(egress::find(&mut context));
    problems.extend(agent_disks::find(&context));
    problems.extend(dns::find(&context));
    problems.extend(undeclared_http::find(&context));
    problems.extend(refused_clients::find(&context, &problems));
    problems.extend(copies::find(&context, &mut grace));
    problems.extend(suspended_routes::find(&context));
    problems.extend(outdated::find(&context));
    let access = AccessComparison::of(&context);
    refused_failovers::note_bypasses(&context, &access, &mut problems);
    problems.extend(refused_failovers::find(&context, &problems));
    problems.extend(access.problems(&context, &mut grace));
    context.traffic_history.grace_periods = grace;
    problems.iter_mut().for_each(Problem::resolve_quoted_backticks);
    problems.sort_by(|one, other| rank(one, &calls).cmp(&rank(other, &calls)));
    problems
}

/// The sort key for problems. At equal severity, federation-wide problems come first, and those whose failures are over come
/// last, with failovers and different access rules, which often follow from another problem. A problem without a start time counts as newest.
fn rank<'a>(problem: &'a Problem, calls: &FailureIndex<'_>) -> impl Ord + use<'a> {
    let Problem { severity, subject, code, message, .. } = problem;
    let since = problem.since.unwrap_or(Millis(u64::MAX));
    let is_of_a_part = *subject != AffectedObject::Federation;
    let is_secondary = calls.has_ended(problem) || matches!(code, Code::FailedOver | Code::AccessDiffers);
    (Reverse(*severity), is_of_a_part, is_secondary, since, subject, code, message)
}
