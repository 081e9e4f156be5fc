//! Requests that a proxy answered itself because of a route or a policy. Each cause and object gives one problem.

mod access;
mod describe;

use super::finding::{
    ERROR_PERCENT, ErrorShare, Finding, MIN_FAILED_REQUESTS, Symptom, SymptomKind, WARNING_PERCENT,
    error_rate_severity, outlier_severity, percent, unanimous,
};
use super::index::{BackendRequests, IndexedError, Window, sum};
use super::outside_clients::is_client_fault;
use crate::problem::calls::FailureIndex;
use crate::problem::context::DiagnosisContext;
use crate::problem::formatting::{list, pluralize};
use crate::problem::identity_grant::UngrantedNamespace;
use crate::problem::{AffectedObject, Code, Problem, ProblemSeverity};
use access::AccessReason;
use sealane_core::diagnostics::requests::{ProxyErrorCause, ProxyErrorCount};
use sealane_core::diagnostics::summary::{CallFailureReason, ConnectionSide};
use sealane_core::name::ClusterName;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Refusals may be intended, so they are an error only from this share of a service's requests.
const REFUSAL_ERROR_PERCENT: u64 = 50;

/// `None` if the error only follows from a failure of a connection, a pod or the proxy.
fn code(error: &ProxyErrorCount) -> Option<Code> {
    Some(match error.cause {
        ProxyErrorCause::Unavailable
        | ProxyErrorCause::BadResponse
        | ProxyErrorCause::Queued
        | ProxyErrorCause::InjectedDelay
        | ProxyErrorCause::RetryBackoff => return None,
        ProxyErrorCause::Limit if error.object.is_empty() => return None,
        ProxyErrorCause::Limit => Code::CircuitBreakerOpen,
        ProxyErrorCause::BadRequest => Code::ClientErrors,
        ProxyErrorCause::Denied | ProxyErrorCause::Unauthenticated => Code::CallerNotAllowed,
        ProxyErrorCause::AuthorizationUnavailable => Code::AccessCheckUnavailable,
        ProxyErrorCause::NoRoute => Code::NoRouteMatches,
        ProxyErrorCause::InvalidRoute | ProxyErrorCause::RedirectLoop => Code::RouteFailsRequests,
        ProxyErrorCause::Timeout => Code::RequestTimeout,
        ProxyErrorCause::RateLimited => Code::RateLimited,
        ProxyErrorCause::Injected => Code::FaultInjected,
    })
}

/// Whether a caller answered a request with 403, because the called proxy denied its connection.
fn is_relayed_denial(error: &ProxyErrorCount) -> bool {
    error.cause == ProxyErrorCause::Denied
        && error.edge.side == ConnectionSide::Calling
        && error.object.is_empty()
}

/// Whether a caller's report can be about the connections of a denial. An unknown cluster or workload matches all.
fn relays(relayed: &IndexedError<'_>, denial: &IndexedError<'_>) -> bool {
    let (edge, caller) = (&denial.error.edge, &relayed.error.edge.workload);
    denial.error.is_denied_connection()
        && edge.is_encrypted
        && edge.peer_cluster.as_ref().is_none_or(|cluster| cluster == relayed.reporter)
        && (edge.peer_workload.is_empty() || caller.is_empty() || edge.peer_workload == *caller)
        && relayed.called_cluster().is_none_or(|called| called == denial.reporter)
}

pub(super) fn find<'a>(
    context: &DiagnosisContext<'_>,
    backend: &BackendRequests<'a>,
    calls: &mut FailureIndex<'_>,
) -> Vec<Finding<'a>> {
    // Both ends report a denied connection as a failed one too. Only this report names the policy.
    let denials = Vec::from_iter(backend.errors.iter().filter(|one| one.error.is_denied_connection()));
    for cluster in BTreeSet::from_iter(denials.iter().map(|one| one.reporter)) {
        calls.take_caused(backend.service, cluster, |call| {
            call.reporter == cluster && call.failure.reason == CallFailureReason::NotAllowed
        });
    }
    let mut groups: BTreeMap<_, Vec<&IndexedError<'a>>> = BTreeMap::new();
    // The callers' reports of the connections that policies denied.
    let mut relayed = Vec::new();
    for one in &backend.errors {
        let is_relayed = is_relayed_denial(one.error);
        let ends = is_relayed.then(|| one.error.edge.ends(one.reporter));
        let ungranted = ends.and_then(|ends| UngrantedNamespace::of_caller(context.facts.state, ends));
        if is_relayed && ungranted.is_none() && denials.iter().any(|denial| relays(one, denial)) {
            relayed.push(one);
        } else {
            let key = (one.error.cause, &one.error.object, AccessReason::of(one.error), ungranted);
            groups.entry(key).or_default().push(one);
        }
    }
    let mut findings = Vec::new();
    for ((.., ungranted), mut errors) in groups {
        errors.sort_by_key(|one| Reverse((one.is_ongoing, one.error.count)));
        let Some(&example) = errors.first() else { continue };
        // One request may try several connections, so the callers' count is the better one.
        let of_callers = relayed.iter().filter(|one| errors.iter().any(|denial| relays(one, denial)));
        let of_callers = Vec::from_iter(of_callers.copied());
        let counts_connections = of_callers.is_empty() && example.error.is_denied_connection();
        let counted = if of_callers.is_empty() { &errors } else { &of_callers };
        let count = sum(counted.iter().map(|one| one.error.count));
        let recent_count = sum(counted.iter().map(|one| one.recent_count));
        let is_ongoing = example.is_ongoing || counted.iter().any(|one| one.is_ongoing);
        let errors = &errors;
        let group = ErrorGroup {
            backend,
            errors,
            example,
            count,
            recent_count,
            counts_connections,
            is_ongoing,
            ungranted,
        };
        findings.extend(group.finding(context));
    }
    findings
}

/// An authorizer refuses a request with a client error. Removes the problem about those, if the protected service has one.
pub(super) fn remove_authorizer_refusals(findings: &mut Vec<Finding<'_>>) {
    let refusals = findings.iter().filter(|one| one.problem.code == Code::CallerNotAllowed);
    let authorizers: BTreeSet<_> = refusals.filter_map(|one| one.authorizer).collect();
    findings.retain(|one| {
        one.problem.code != Code::ClientErrors
            || one.symptom.as_ref().is_none_or(|symptom| !authorizers.contains(symptom.service))
    });
}

/// The errors of one backend with the same cause, object and access reason.
struct ErrorGroup<'a, 'b> {
    backend: &'b BackendRequests<'a>,
    errors: &'b [&'b IndexedError<'a>],
    /// The most frequent of the ongoing errors, or else of all.
    example: &'b IndexedError<'a>,
    count: u64,
    recent_count: u64,
    /// Whether the counts are of connections that carried no counted request.
    counts_connections: bool,
    /// Whether the errors in `count` continue.
    is_ongoing: bool,
    /// The callers' namespace, if an identity grant is the cause.
    ungranted: Option<UngrantedNamespace>,
}

impl<'a> ErrorGroup<'a, '_> {
    fn finding(&self, context: &DiagnosisContext<'_>) -> Option<Finding<'a>> {
        let (service, code, count) = (self.backend.service, code(self.example.error)?, self.count);
        let cluster = unanimous(self.errors.iter().map(|one| one.called_cluster())).flatten();
        let verb = if self.refusal_warning_percent().is_some() { "were refused" } else { "failed" };
        let (message, next_step) = match &self.ungranted {
            Some(caller) => {
                let refusing: BTreeSet<_> =
                    self.errors.iter().filter_map(|one| one.called_cluster()).collect();
                let refusing = if refusing.is_empty() { "other clusters".to_owned() } else { list(refusing) };
                (caller.message(&refusing, &self.requests()), caller.next_step())
            }
            None => (self.message(context, cluster), self.next_step()),
        };
        let is_of_requests = self.is_ongoing && !self.counts_connections;
        let share = ErrorShare::since_start(&self.backend.total, is_of_requests, |window, counts| {
            (if window == Window::Recent { self.recent_count } else { count }, counts.requests)
        });
        let problem = Problem {
            code,
            severity: self.severity()?,
            subject: AffectedObject::Service(service.clone(), cluster.cloned()),
            since: None,
            affects: match self.counts_connections {
                true => format!("{service} refused {}", pluralize(count, "connection")),
                false => format!("{} of {} requests to {service} {verb}", share.errors, share.all),
            },
            affected_services: self.errors.iter().map(|one| one.error.edge.service.clone()).collect(),
            message,
            next_step,
        };
        let authorizer = self.access_reason().and_then(AccessReason::authorizer);
        let kind = match code {
            Code::CircuitBreakerOpen => Some(SymptomKind::Slow),
            Code::RequestTimeout if self.was_sent() => Some(SymptomKind::Slow),
            Code::AccessCheckUnavailable if authorizer.is_some() => Some(SymptomKind::Failing),
            _ => None,
        };
        let symptom = kind.map(|kind| Symptom {
            service,
            clusters: cluster
                .map_or_else(|| self.backend.clusters.keys().copied().collect(), |one| [one].into()),
            kind,
            requests: count,
        });
        let failures = if self.refusal_warning_percent().is_some() { 0 } else { count };
        let ungranted = self.ungranted.clone();
        Some(Finding {
            symptom,
            failures,
            authorizer,
            ungranted,
            seen_from: self.seen_from(cluster),
            ..share.window.finding(problem, self.is_ongoing)
        })
    }

    /// The calling clusters of requests that timed out, although the pods did not get them or answered them.
    fn seen_from(&self, cluster: Option<&ClusterName>) -> BTreeSet<&'a ClusterName> {
        let at_pods =
            cluster.and_then(|cluster| self.backend.clusters.get(cluster)).map(|it| &it.at_pods.minute);
        let is_outside = self.example.error.cause == ProxyErrorCause::Timeout
            && at_pods.is_some_and(|counts| sum([counts.cancelled, counts.failures]) < self.count / 2);
        self.errors.iter().filter(|_| is_outside).map(|one| one.reporter).collect()
    }

    fn access_reason(&self) -> Option<AccessReason<'a>> {
        AccessReason::of(self.example.error)
    }

    /// Whether an endpoint was being tried. A request that expired in its caller's proxy says nothing about the application.
    fn was_sent(&self) -> bool {
        self.errors.iter().any(|one| one.called_cluster().is_some())
    }

    /// For a refusal, the share of its callers' requests from which it is a warning. `None` for a failure.
    fn refusal_warning_percent(&self) -> Option<u64> {
        match self.example.error.cause {
            ProxyErrorCause::Denied | ProxyErrorCause::NoRoute => Some(WARNING_PERCENT),
            // Bursts, expired tokens and broken clients are part of normal traffic.
            ProxyErrorCause::RateLimited | ProxyErrorCause::Unauthenticated | ProxyErrorCause::BadRequest => {
                Some(ERROR_PERCENT)
            }
            _ => None,
        }
    }

    fn severity(&self) -> Option<ProblemSeverity> {
        let (count, all) = (self.count, self.backend.total.minute.requests);
        let callers: BTreeSet<_> =
            self.errors.iter().map(|one| one.error.edge.ends(one.reporter)[0]).collect();
        let route =
            unanimous(self.errors.iter().map(|one| &one.error.edge.route)).filter(|route| !route.is_empty());
        let flows = self.backend.flows.iter().map(|one| &one.flow).filter(|flow| {
            callers
                .iter()
                .any(|caller| (caller.cluster, caller.workload) == (flow.from_cluster, flow.from_workload))
                && route.is_none_or(|route| *route == flow.edge.route)
        });
        let of_callers = sum(flows.map(|flow| flow.counts.requests));
        let is_frequent = count >= MIN_FAILED_REQUESTS;
        let severity = match self.refusal_warning_percent() {
            None => error_rate_severity(count, all).or(outlier_severity(count, of_callers)),
            Some(_) if !is_frequent => None,
            Some(_) if self.counts_connections => Some(ProblemSeverity::Warning),
            Some(_) if percent(count, all) >= REFUSAL_ERROR_PERCENT => Some(ProblemSeverity::Error),
            Some(limit) => (percent(count, of_callers) >= limit).then_some(ProblemSeverity::Warning),
        };
        let is_notable =
            self.example.error.cause == ProxyErrorCause::Denied || (is_frequent && percent(count, all) > 0);
        // Outside clients can imitate such a fault: they send valid requests for a while, and then others.
        let highest = if is_client_fault(self.example.error) {
            ProblemSeverity::Warning
        } else {
            ProblemSeverity::Error
        };
        severity.min(Some(highest)).or(is_notable.then_some(ProblemSeverity::Notice))
    }
}
