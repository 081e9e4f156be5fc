//! Services whose HTTP or gRPC requests fail although connections work.

use super::calls::FailureIndex;
use super::context::DiagnosisContext;
use super::formatting::{list, quote_untrusted};
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::requests::{PodRequests, RequestCounts, flows};
use sealane_core::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};

/// Fewer failed requests in a minute are no problem, whatever their share.
const MIN_FAILED_REQUESTS: u64 = 5;
const WARNING_PERCENT: u64 = 5;
const ERROR_PERCENT: u64 = 20;
/// Clients cancel requests for many reasons, so only this share of unanswered requests counts as failure.
const UNANSWERED_PERCENT: u64 = 50;

fn percent(part: u64, all: u64) -> u64 {
    (part.saturating_mul(100) / all.max(1)).min(100)
}

/// The severity of so many failed requests in a minute; `None` if they are no problem.
#[must_use]
pub fn error_rate_severity(failed: u64, all: u64) -> Option<ProblemSeverity> {
    match percent(failed, all) {
        _ if failed < MIN_FAILED_REQUESTS => None,
        ERROR_PERCENT.. => Some(ProblemSeverity::Error),
        WARNING_PERCENT.. => Some(ProblemSeverity::Warning),
        _ => None,
    }
}

fn failed(counts: &RequestCounts) -> u64 {
    let hangs = percent(counts.unanswered, counts.requests) >= UNANSWERED_PERCENT;
    if hangs { counts.failures.saturating_add(counts.unanswered) } else { counts.failures }
}

/// `known` are the other problems. The requests that one of them explains get no second problem.
pub(super) fn find(
    context: &DiagnosisContext<'_>,
    calls: &FailureIndex<'_>,
    known: &[Problem],
) -> Vec<Problem> {
    let all = flows(context.summaries().map(|(cluster, summary, _)| (&cluster.name, &summary.requests)));
    let mut by_backend: BTreeMap<&ServiceKey, (RequestCounts, BTreeSet<&ClusterName>)> = BTreeMap::new();
    for flow in &all {
        let (counts, callers) = by_backend.entry(&flow.edge.backend).or_default();
        counts.add(flow.counts);
        callers.extend(flow.from_cluster.filter(|_| flow.counts.failures > 0));
    }
    let mut problems = Vec::new();
    for (cluster, summary, _) in context.summaries() {
        let mut pods: BTreeMap<&ServiceKey, Vec<&PodRequests>> = BTreeMap::new();
        summary.requests.pods.iter().for_each(|pod| pods.entry(&pod.service).or_default().push(pod));
        for (service, pods) in pods {
            let callers = by_backend.get(service).map(|(counts, _)| counts);
            problems.extend(of_pods((service, &cluster.name), &pods, callers));
        }
    }
    let errors = known.iter().filter(|problem| problem.severity == ProblemSeverity::Error).chain(&problems);
    let explained: BTreeSet<ServiceKey> = errors
        .filter_map(|problem| match &problem.subject {
            AffectedObject::Service(service, _) => Some(service.clone()),
            _ => None,
        })
        .collect();
    // A proxy answers 503 for a connection that fails. Other checks know why it failed.
    by_backend.retain(|service, (counts, _)| {
        !explained.contains(*service) && !calls.account_for(service, failed(counts))
    });
    problems.extend(
        by_backend.iter().filter_map(|(service, (counts, callers))| of_callers(service, counts, callers)),
    );
    problems
}

/// The errors that the pods of one cluster responded with.
fn of_pods(
    (service, cluster): (&ServiceKey, &ClusterName),
    pods: &[&PodRequests],
    callers: Option<&RequestCounts>,
) -> Option<Problem> {
    let sum = |of: fn(&PodRequests) -> u64| pods.iter().map(|pod| of(pod)).fold(0, u64::saturating_add);
    let (errors, requests) = (sum(|pod| pod.counts.failures), sum(|pod| pod.counts.requests));
    // Proxies eject a failing pod, so its errors are a small share of the service's requests.
    let is_failing = |pod: &&PodRequests| {
        error_rate_severity(pod.counts.failures, pod.counts.requests) == Some(ProblemSeverity::Error)
    };
    let own = error_rate_severity(errors, requests)
        .or(pods.iter().any(is_failing).then_some(ProblemSeverity::Warning))?;
    let failing = pods.iter().filter(|pod| pod.counts.failures > 0);
    let named = failing.map(|pod| {
        format!("{} ({} of {})", quote_untrusted(&pod.pod), pod.counts.failures, pod.counts.requests)
    });
    let seen = callers.map(|counts| (failed(counts), counts.requests));
    // Retries, and the pods of other clusters, can hide the errors from the callers.
    let is_hidden = seen.is_some_and(|(errors, requests)| error_rate_severity(errors, requests).is_none());
    let (seen_errors, seen_requests) = seen.unwrap_or((errors, requests));
    Some(Problem {
        code: Code::HighErrorRate,
        severity: if is_hidden { ProblemSeverity::Warning } else { own },
        subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
        since: None,
        affects: format!(
            "its callers got an error for {seen_errors} of {seen_requests} requests in the last minute"
        ),
        message: format!(
            "the application of {service} in {cluster} responded to {}% of requests with a server error or a closed connection: {}",
            percent(errors, requests),
            list(named)
        ),
        next_step: format!(
            "read the log of these pods. `sealane tap {service} --failures` shows the requests"
        ),
    })
}

/// The failures that no pod reports.
fn of_callers(
    service: &ServiceKey,
    counts: &RequestCounts,
    callers: &BTreeSet<&ClusterName>,
) -> Option<Problem> {
    let (failed, requests) = (failed(counts), counts.requests);
    let guess = match failed > counts.failures.saturating_mul(2) {
        true => {
            "they got no response; the application may hang, close its connections, or be slower than its callers wait"
        }
        false => {
            "no pod reports such errors; a timeout, a response that breaks, a circuit breaker, an injected fault or an \
             invalid route may cause them"
        }
    };
    let from = if callers.is_empty() { String::new() } else { format!(" from {}", list(callers)) };
    Some(Problem {
        code: Code::HighErrorRate,
        severity: error_rate_severity(failed, requests)?,
        subject: AffectedObject::Service(service.clone(), None),
        since: None,
        affects: format!("{failed} of {requests} requests{from} failed in the last minute"),
        message: format!("{}% of the requests to {service} failed: {guess}", percent(failed, requests)),
        next_step: format!(
            "run `sealane stat {service} --by route`, and `sealane tap {service} --failures` for the reasons"
        ),
    })
}
