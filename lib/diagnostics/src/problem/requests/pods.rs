//! Pods that fail requests, also while retries or ejection hide that from their callers.

use super::callers::total;
use super::finding::{
    ErrorShare, Finding, Symptom, SymptomKind, describe_statuses, error_rate_severity, outlier_severity,
    percent,
};
use super::index::{BackendRequests, ClusterRequests, IndexedPod, sum};
use super::response_class::{client_errors, is_client_error};
use crate::problem::calls::FailureIndex;
use crate::problem::context::DiagnosisContext;
use crate::problem::formatting::{list, quote_untrusted};
use crate::problem::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::requests::{
    EjectedTarget, Ejection, ProxyErrorCause, RequestCounts, RequestOutcome,
};
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// A shorter ejection is no problem: pods are ejected while they restart.
const MIN_EJECTION_PERIOD_MS: u64 = 20_000;
const MINUTE_MS: u64 = 60_000;
/// A failure happens up to this long before its proxy reports it.
const REPORT_INTERVAL_MS: u64 = 5_000;

/// One finding for each cluster whose pods fail requests.
pub(super) fn find<'a>(
    context: &DiagnosisContext<'_>,
    backend: &BackendRequests<'a>,
    calls: &mut FailureIndex<'_>,
) -> Vec<Finding<'a>> {
    let mut findings = Vec::new();
    for (&cluster, requests) in backend.clusters.iter().filter(|(_, own)| own.at_pods.minute.failures > 0) {
        let severity = severity(context, backend.service, cluster, requests);
        let Some(finding) = severity.and_then(|own| failing_pods(context, backend, (cluster, requests), own))
        else {
            continue;
        };
        calls.take_of(backend.service, |call| {
            call.failure.reason == CallFailureReason::Broken
                && call.called() == Some(cluster)
                && (finding.is_ongoing || !call.ongoing)
        });
        findings.push(finding);
    }
    findings
}

/// The clusters whose pods fail too few requests for a problem. These can still be why their callers fail.
pub(super) fn find_suspects<'a>(
    context: &DiagnosisContext<'_>,
    backend: &BackendRequests<'a>,
) -> Vec<Finding<'a>> {
    let clusters = backend.clusters.iter().filter(|(cluster, requests)| {
        requests.at_pods.minute.failures > 0
            && severity(context, backend.service, cluster, requests).is_none()
    });
    let findings = clusters.filter_map(|(&cluster, requests)| {
        failing_pods(context, backend, (cluster, requests), ProblemSeverity::Notice)
    });
    findings.map(|finding| Finding { is_suspect: true, ..finding }).collect()
}

/// The severity of the failures of a cluster's pods, if callers saw them all.
fn severity(
    context: &DiagnosisContext<'_>,
    service: &ServiceKey,
    cluster: &ClusterName,
    requests: &ClusterRequests<'_>,
) -> Option<ProblemSeverity> {
    let at_pods = &requests.at_pods.minute;
    let failing = requests.pods.iter().filter(|pod| pod.counts.minute.failures > 0);
    let outlier = failing
        .filter(|pod| !is_removed(context, service, cluster, pod.address))
        .flat_map(|pod| [pod.failures(), (pod.counts.minute.failures, pod.counts.minute.finished())])
        .filter_map(|(failures, finished)| outlier_severity(failures, finished))
        .max();
    let has_new_failures = || {
        let usual = || context.traffic_history.baseline(service, Some(cluster));
        requests.at_pods.recent.failures > 0 && usual().is_some_and(|usual| usual.has_new_failures(at_pods))
    };
    let own = error_rate_severity(at_pods.failures, at_pods.finished()).or(outlier);
    own.or_else(|| has_new_failures().then_some(ProblemSeverity::Notice))
}

fn failing_pods<'a>(
    context: &DiagnosisContext<'_>,
    backend: &BackendRequests<'a>,
    (cluster, requests): (&'a ClusterName, &ClusterRequests<'a>),
    own: ProblemSeverity,
) -> Option<Finding<'a>> {
    let (service, at_pods, seen) = (backend.service, &requests.at_pods.minute, &backend.total.minute);
    // The caller counts for a pod without a sidecar, and includes its own timeouts. They have a problem of their own.
    let timed_out =
        sum(at_pods.statuses.iter().filter(|(status, _)| status.http == 504).map(|(_, count)| *count));
    if timed_out.min(backend.error_count(cluster, ProxyErrorCause::Timeout)) >= at_pods.failures {
        return None;
    }
    let failing: Vec<&IndexedPod<'_>> =
        requests.pods.iter().filter(|pod| pod.counts.minute.failures > 0).collect();
    // Retries, and the pods of other clusters, can hide the errors from the callers.
    let windows = if seen.requests == 0 { &requests.at_pods } else { &backend.total };
    let seen = &windows.minute;
    let of_callers = error_rate_severity(seen.failures, seen.finished());
    let mut statuses = describe_statuses(at_pods, |status| status.outcome == RequestOutcome::Failure);
    if statuses.is_empty() {
        statuses.push_str("a server error or a closed connection");
    }
    let broken = backend
        .errors
        .iter()
        .find(|one| one.error.cause == ProxyErrorCause::BadResponse && one.called_cluster() == Some(cluster));
    let broken = broken.map(|one| format!("; a proxy reports: {}", quote_untrusted(&one.error.message)));
    let pods = failing.iter().map(|pod| {
        let (failures, finished) = pod.failures();
        let period = if finished < pod.counts.minute.finished() { " since it began to fail" } else { "" };
        format!("{} ({failures} of {finished}{period})", quote_untrusted(pod.name))
    });
    let is_ejected = requests.ejections.iter().any(|(_, ejection)| is_in_effect(context, ejection));
    let hidden = match of_callers {
        None if is_ejected => "callers have ejected the failing pods, and",
        None if seen.retries > 0 => "callers retry, and",
        _ => "its callers",
    };
    let is_ongoing = is_ejected || requests.at_pods.recent.failures > 0;
    let ErrorShare { errors, all, window } = ErrorShare::since_start(windows, is_ongoing, |_, counts| {
        // A retry can end at a rate limit.
        let refused = if seen.retries > 0 { counts.refused } else { 0 };
        (sum([counts.failures, refused]), sum([counts.finished(), refused]))
    });
    let problem = Problem {
        code: Code::HighErrorRate,
        severity: of_callers.map_or(own.min(ProblemSeverity::Warning), |_| own),
        subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
        since: ejected_since(context, requests),
        affects: format!("{hidden} got an error for {errors} of {all} requests"),
        affected_services: BTreeSet::new(),
        message: format!(
            "{service} in {cluster} fails {} with {statuses}: {}{}",
            describe_failing_share(&requests.pods),
            list(pods),
            broken.unwrap_or_default()
        ),
        next_step: format!(
            "read the log of these pods. `sealane tap {service} --failures` shows the requests"
        ),
    };
    let symptom = Symptom {
        service,
        clusters: [cluster].into(),
        kind: SymptomKind::Failing,
        requests: at_pods.failures,
    };
    let finding = window.finding(problem, is_ongoing);
    Some(Finding { symptom: Some(symptom), failures: at_pods.failures, ..finding })
}

/// The share of a cluster's requests that has failed since its pods began to fail.
fn describe_failing_share(pods: &[IndexedPod<'_>]) -> String {
    let onsets = pods.iter().filter_map(|pod| pod.onset);
    let period_ms = onsets.map(|onset| onset.age_ms.saturating_add(REPORT_INTERVAL_MS).min(MINUTE_MS)).max();
    let since_onset = |pod: &IndexedPod<'_>| match period_ms.filter(|_| pod.onset.is_none()) {
        // The requests of a healthy pod are taken to be even over the minute.
        Some(period_ms) => (0, pod.counts.minute.successes().saturating_mul(period_ms) / MINUTE_MS),
        None => pod.failures(),
    };
    let (failures, finished): (Vec<u64>, Vec<u64>) = pods.iter().map(since_onset).unzip();
    match percent(sum(failures), sum(finished)) {
        100 => "all requests".to_owned(),
        percent => format!("{}% of its requests", percent.max(1)),
    }
}

/// When callers first ejected the pods. Few requests fail after that, so the problem may be found much later.
fn ejected_since(context: &DiagnosisContext<'_>, requests: &ClusterRequests<'_>) -> Option<Millis> {
    requests
        .ejections
        .iter()
        .filter_map(|(_, ejection)| context.traffic_history.ejected_since(ejection))
        .min()
}

/// Whether a pod is no longer a ready endpoint. The servers know that only of exported services.
fn is_removed(
    context: &DiagnosisContext<'_>,
    service: &ServiceKey,
    cluster: &ClusterName,
    address: Option<IpAddr>,
) -> bool {
    let mut endpoints = context.endpoints(service, cluster).peekable();
    endpoints.peek().is_some()
        && address
            .is_some_and(|address| !endpoints.any(|endpoint| endpoint.ready && endpoint.address == address))
}

/// Whether the target would get requests without the ejection.
fn is_in_effect(context: &DiagnosisContext<'_>, ejection: &Ejection) -> bool {
    let Ejection { service, cluster, target, .. } = ejection;
    match target {
        EjectedTarget::Cluster => true,
        EjectedTarget::Address(address) => !is_removed(context, service, cluster, Some(*address)),
        EjectedTarget::Endpoint(id) => {
            context.endpoints(service, cluster).any(|one| one.ready && one.id == *id)
        }
    }
}

/// Lasting ejections that no `known` problem explains. An ejected pod gets too few requests for an error rate.
pub(super) fn find_ejected<'a>(
    context: &DiagnosisContext<'_>,
    backend: &BackendRequests<'a>,
    known: &[Finding<'_>],
) -> Vec<Finding<'a>> {
    let is_explained = |cluster: &ClusterName| {
        known.iter().map(|known| &known.problem).any(|problem| {
            let is_there = match &problem.subject {
                AffectedObject::Cluster(name) => name == cluster,
                AffectedObject::Service(service, name) => {
                    service == backend.service && name.as_ref().is_none_or(|name| name == cluster)
                }
                _ => false,
            };
            // These causes eject no pod.
            let is_unrelated = matches!(
                problem.code,
                Code::HighLatency
                    | Code::NoRouteMatches
                    | Code::RouteFailsRequests
                    | Code::FaultInjected
                    | Code::CircuitBreakerOpen
            );
            is_there
                && !is_unrelated
                && problem.affects_traffic()
                && problem.severity > ProblemSeverity::Notice
        })
    };
    let clusters = backend
        .clusters
        .iter()
        .filter(|(cluster, requests)| !requests.ejections.is_empty() && !is_explained(cluster));
    clusters.filter_map(|(cluster, requests)| ejected(context, backend, cluster, requests)).collect()
}

/// The requests that can eject a pod. Client errors do only if they are most of its responses.
fn unserved(counts: &RequestCounts) -> u64 {
    let rejected = Some(client_errors(counts)).filter(|count| *count > counts.requests / 2);
    sum([counts.failures, counts.unanswered, rejected.unwrap_or(0)])
}

fn ejected<'a>(
    context: &DiagnosisContext<'_>,
    backend: &BackendRequests<'a>,
    cluster: &'a ClusterName,
    requests: &ClusterRequests<'a>,
) -> Option<Finding<'a>> {
    let (service, seen) = (backend.service, &backend.total.minute);
    let summary = context
        .summaries()
        .find(|(called, ..)| called.name == *cluster)
        .map(|(_, summary, _)| &summary.requests);
    let (mut callers, mut targets, mut bad) = (BTreeSet::new(), BTreeSet::new(), 0);
    for &(caller, ejection) in &requests.ejections {
        let since = context.traffic_history.ejected_since(ejection);
        let name = ejection.pod(context.facts.state, summary);
        let pods = || requests.pods.iter().filter(|pod| name.as_ref().is_none_or(|name| name == pod.name));
        let failed = sum(pods().map(|pod| unserved(&pod.counts.minute)));
        let attempts = sum(pods().map(|pod| pod.counts.minute.requests));
        // Only a request ends an ejection, so that of an idle caller outlasts the failure.
        let is_calling = backend.flows.iter().any(|one| one.flow.from_cluster == Some(caller));
        let is_lasting = since.is_some_and(|since| context.facts.now.since(since) >= MIN_EJECTION_PERIOD_MS);
        // Callers avoid a pod after one failure until their next probe, so that failure alone proves nothing.
        let is_confirmed = failed > 1 || failed == attempts;
        if is_lasting && is_calling && is_confirmed && is_in_effect(context, ejection) {
            let evidence = match attempts {
                0 => "no request arrived in the last minute".to_owned(),
                _ => {
                    let before_onset =
                        sum(pods().map(|pod| pod.counts.minute.finished().saturating_sub(pod.failures().1)));
                    let attempts = attempts.saturating_sub(before_onset).max(failed);
                    let counts = total(pods().map(|pod| &pod.counts.minute));
                    let how = match describe_statuses(&counts, |status| {
                        status.outcome == RequestOutcome::Failure
                            || (counts.failures == 0 && is_client_error(status))
                    }) {
                        statuses if statuses.is_empty() || counts.unanswered > 0 => {
                            "or got no response".to_owned()
                        }
                        statuses => format!("with {statuses}"),
                    };
                    format!("{failed} of {attempts} requests in the last minute failed {how}")
                }
            };
            callers.insert(caller);
            targets.insert(format!(
                "{} ({evidence})",
                name.as_deref().map_or("all pods".to_owned(), quote_untrusted)
            ));
            bad = bad.max(failed);
        }
    }
    let from = *callers.first()?;
    let problem = Problem {
        code: Code::HighErrorRate,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
        since: ejected_since(context, requests),
        affects: format!(
            "callers use the other endpoints, and got an error for {} of {} requests",
            seen.failures,
            seen.finished()
        ),
        affected_services: BTreeSet::new(),
        message: format!(
            "{service} in {cluster} keeps failing, so callers in {} have ejected {}",
            list(callers),
            list(targets)
        ),
        next_step: format!(
            "read the logs of these pods and their sidecars. `sealane endpoints {service} --from {from}` lists the others"
        ),
    };
    let symptom = (bad > 0).then(|| Symptom {
        service,
        clusters: [cluster].into(),
        kind: SymptomKind::Failing,
        requests: bad,
    });
    Some(Finding { symptom, ..Finding::counted(problem, true) })
}
