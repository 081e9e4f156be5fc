//! The result of a test call, and its text.

use super::callers::{CallerRequests, CallerTcpCalls, CallerVerdict};
use super::failure::TestCallStep;
use crate::commands::check::report::CheckOutcome;
use crate::commands::explain;
use crate::commands::flows::displacement_line;
use sealane_api::Problem;
use sealane_api::ask::{Hop, TestCallPath};
use sealane_core::text::one_line;
use sealane_trust::clock;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Debug, Default, Serialize)]
pub(super) struct TestCallReport {
    /// Whether every step passed, and the cluster's callers are not known to fail.
    pub(super) ok: bool,
    pub(super) service: String,
    pub(super) from: String,
    /// The identity of the proxy that made the test call.
    pub(super) proxy: String,
    /// The steps of the test call. The list ends at the first failed step after the name.
    pub(super) hops: Vec<Hop>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) path: Option<Box<TestCallPath>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) hint: Option<String>,
    #[serde(flatten)]
    pub(super) verdict: CallerVerdict,
    /// Why the callers' traffic or its problems could not be read. The verdict may then miss failures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) callers_error: Option<String>,
    /// What this check could not test.
    pub(super) notes: Vec<String>,
}

fn has_step(hops: &[Hop], step: TestCallStep) -> bool {
    hops.iter().any(|hop| TestCallStep::of(hop) == step)
}

/// What the test call of this proxy did not test.
pub(super) fn limitations(proxy: &str, hops: &[Hop]) -> Vec<String> {
    let notes = [
        (
            has_step(hops, TestCallStep::Endpoint) && !has_step(hops, TestCallStep::Route),
            "This proxy is of an older version, whose test ignores routes and TrafficPolicies. Callers may go elsewhere: upgrade it.",
        ),
        (
            proxy.contains("/sealane/gateway"),
            "A gateway made the call, which tests no sidecar of a caller. --proxy NAMESPACE/POD chooses a sidecar.",
        ),
        (
            hops.last().is_some_and(|hop| hop.failed.is_none()) && !has_step(hops, TestCallStep::Answer),
            "It opened a connection, and sent no request. --http / also tests that the application responds.",
        ),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect()
}

fn line(result: CheckOutcome, name: &str, text: &str) -> String {
    let line = one_line(format!("{name:<12} {text}"));
    format!("  {} {}\n", result.mark(), line.trim_end())
}

fn detail(text: &str) -> String {
    format!("      {}\n", one_line(text.to_owned()))
}

pub(super) fn text(report: &TestCallReport) -> String {
    let TestCallReport { ok, service, from, proxy, hops, path, hint, notes, .. } = report;
    let mut text = format!("{service} from {from}, called by {}\n", one_line(proxy.clone()));
    let failed = hops.iter().position(|hop| hop.failed.is_some());
    let (until_failure, later) = hops.split_at(failed.map_or(hops.len(), |at| at + 1));
    text.extend(until_failure.iter().map(|hop| step_lines(hop, path.as_deref())));
    text.extend(hint.as_deref().map(detail));
    text.extend(later.iter().map(|hop| step_lines(hop, path.as_deref())));
    text.push_str(&caller_lines(report));
    text.push_str(&cause_lines(report));
    text.extend(notes.iter().map(|note| format!("\n{}", one_line(note.clone()))));
    let has_passed = !hops.is_empty() && hops.iter().all(|hop| hop.failed.is_none());
    text.push_str(match (ok, has_passed, has_step(hops, TestCallStep::Answer)) {
        (true, ..) => "\nthe call succeeded",
        _ if failed.is_some_and(|at| TestCallStep::of(&hops[at]) == TestCallStep::Name) => {
            "\ncalls by the service's name fail"
        }
        (false, true, true) => "\nthe test request passed, but callers of this service fail",
        (false, true, false) => "\nthe test connection passed, but callers of this service fail",
        (false, false, true) => "\nthe request failed",
        (false, false, false) => "\nthe call did not reach the application",
    });
    if let Some(warning) = main_warning(report).filter(|_| *ok) {
        text.push_str(&format!(", but {}", one_line(warning)));
    }
    text
}

/// The most important warning of a check that passed.
fn main_warning(report: &TestCallReport) -> Option<String> {
    let CallerVerdict { displacements, warnings, has_recent_errors, .. } = &report.verdict;
    if report.callers_error.is_some() {
        return Some("it is unknown whether callers of this service fail".to_owned());
    }
    if !displacements.is_empty() {
        let from = BTreeSet::from_iter(displacements.iter().map(|it| it.from.as_str()));
        let to = BTreeSet::from_iter(displacements.iter().flat_map(|it| it.to.keys().map(String::as_str)));
        let [from, to] = [from, to].map(|clusters| Vec::from_iter(clusters).join(", "));
        return Some(format!("traffic has moved from {from} to {to}"));
    }
    let problem =
        warnings.first().map(|Problem { subject, code, .. }| format!("{subject} has the problem {code}"));
    problem.or_else(|| has_recent_errors.then(|| "other calls failed in the last minute".to_owned()))
}

fn step_lines(hop: &Hop, path: Option<&TestCallPath>) -> String {
    let result = if hop.failed.is_some() { CheckOutcome::Failed } else { CheckOutcome::Passed };
    let took = match hop.took_us {
        0..100 => String::new(),
        us => format!(" ({:.1} ms)", Duration::from_micros(us).as_secs_f64() * 1e3),
    };
    let (name, at) = match TestCallStep::of(hop) {
        TestCallStep::Endpoint => ("endpoint", path.and_then(|path| with_pod_name(&hop.at, path))),
        _ => (hop.name.as_str(), None),
    };
    let text = line(result, name, &format!("{}{took}", at.as_ref().unwrap_or(&hop.at)));
    text + &hop.failed.as_deref().map(detail).unwrap_or_default()
}

/// Names the pod in place of the endpoint. The endpoints that were skipped follow it.
fn with_pod_name(at: &str, path: &TestCallPath) -> Option<String> {
    let (_, skipped) = at.split_once(path.endpoint.as_deref()?)?;
    Some(format!("pod {} in {}{skipped}", path.pod.as_ref()?, path.cluster.as_ref()?))
}

fn caller_lines(report: &TestCallReport) -> String {
    let CallerVerdict { callers_fail, callers, tcp_callers, displacements, .. } = &report.verdict;
    let from = &report.from;
    let result = |errors: [u64; 2]| match (callers_fail, errors) {
        (_, [0, 0]) => CheckOutcome::Passed,
        (false, _) => CheckOutcome::Warning,
        (true, _) => CheckOutcome::Failed,
    };
    let mut text = String::new();
    let CallerRequests { requests, failures, refused } = *callers;
    if requests > 0 {
        let counts = format!("{requests} sent, {failures} failed, {refused} refused");
        text += &line(
            result([failures, refused]),
            "callers",
            &format!("requests from {from} in the last minute: {counts}"),
        );
    }
    if let Some(CallerTcpCalls { calls, failures, open, waiting }) = *tcp_callers {
        let counts = format!("{calls} made, {failures} failed; connections: {open} open, {waiting} waiting");
        text += &line(
            result([failures, waiting]),
            "callers",
            &format!("TCP calls from {from} in the last minute: {counts}"),
        );
    }
    if let Some(error) = &report.callers_error {
        text += &line(CheckOutcome::Warning, "callers", &format!("not fully checked: {error}"));
    }
    for displacement in displacements {
        text += &line(CheckOutcome::Warning, "displaced", &displacement_line(displacement, clock::now()));
    }
    text
}

fn cause_lines(report: &TestCallReport) -> String {
    let CallerVerdict { causes, problems, warnings, .. } = &report.verdict;
    let result = if report.ok { CheckOutcome::Warning } else { CheckOutcome::Failed };
    let mut text: String = problems.iter().map(|problem| problem_lines(result, "cause", problem)).collect();
    let is_new = |code: &String| problems.iter().all(|problem| problem.code != *code);
    for [why, next_step] in causes.iter().filter(|cause| is_new(&cause.code)).map(explain::cause) {
        text += &line(result, "cause", &why);
        text += &detail(&next_step);
    }
    text.extend(warnings.iter().map(|problem| problem_lines(CheckOutcome::Warning, "problem", problem)));
    text
}

fn problem_lines(result: CheckOutcome, name: &str, problem: &Problem) -> String {
    let Problem { code, subject, message, next_step, .. } = problem;
    let prefix = if message.starts_with(&subject.name) { String::new() } else { format!("{subject}: ") };
    line(result, name, &format!("{prefix}{message}"))
        + &detail(&format!("next step: {next_step} (more: `sealane problem {code}`)"))
}
