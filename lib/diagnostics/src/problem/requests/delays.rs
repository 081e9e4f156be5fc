//! Requests that spent most of their time in their caller's proxy: in a queue, an injected delay or a backoff.
//!
//! Invariant: a delay alone is no problem. It replaces the findings that would blame the service for its effects.

use super::finding::{Finding, Symptom, SymptomKind, describe_caller, error_rate_severity};
use super::index::{BackendRequests, IndexedError, sum};
use super::response_class::unanswered;
use crate::problem::formatting::{list, quote_untrusted};
use crate::problem::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::requests::ProxyErrorCause;
use std::collections::BTreeSet;

/// Corrects the `findings` of one backend.
pub(super) fn attribute<'a>(backend: &BackendRequests<'a>, findings: &mut Vec<Finding<'a>>) {
    let delays = backend.errors.iter().filter(|one| one.error.cause.is_delay());
    let Some(top) = delays.max_by_key(|one| one.error.count) else { return };
    let with_cause = |cause| backend.errors.iter().filter(move |one| one.error.cause == cause);
    let [delayed, timeouts] = [top.error.cause, ProxyErrorCause::Timeout]
        .map(|cause| sum(with_cause(cause).map(|one| one.error.count)));
    let (all, lost) = (backend.total.minute.requests, sum([unanswered(&backend.total.minute), timeouts]));
    if error_rate_severity(delayed, all).is_none() || delayed < lost / 2 {
        return;
    }
    let is_effect = |finding: &mut Finding<'_>| match finding.problem.code {
        Code::ApplicationHangs | Code::RequestTimeout => true,
        Code::HighLatency => finding.symptom.is_none(),
        _ => false,
    };
    let effects = findings.extract_if(.., is_effect).map(|effect| effect.problem.severity).max();
    let Some(severity) = effects.max(error_rate_severity(lost, all)) else { return };

    let group: Vec<_> = with_cause(top.error.cause).collect();
    let mut problem = problem(top, &group, severity);
    problem.affects = format!(
        "{delayed} of {} requests waited for {}, and {lost} timed out or were cancelled",
        all.max(delayed),
        quote_untrusted(&top.error.object)
    );
    // A queue also grows when the service, or one of its dependencies, becomes slower.
    let symptom = (top.error.cause == ProxyErrorCause::Queued).then(|| Symptom {
        service: backend.service,
        clusters: backend.clusters.keys().copied().collect(),
        kind: SymptomKind::Slow,
        requests: delayed,
    });
    let is_ongoing = group.iter().any(|one| one.is_ongoing);
    let finding = Finding { symptom, failures: timeouts, ..Finding::counted(problem, is_ongoing) };
    let root_cause = match top.error.cause {
        ProxyErrorCause::Queued => Code::HighLatency,
        ProxyErrorCause::RetryBackoff => Code::HighErrorRate,
        _ => Code::FaultInjected,
    };
    match findings.iter_mut().find(|known| [root_cause, finding.problem.code].contains(&known.problem.code)) {
        Some(known) => known.absorb(finding),
        None => findings.push(finding),
    }
}

fn problem(top: &IndexedError<'_>, group: &[&IndexedError<'_>], severity: ProblemSeverity) -> Problem {
    let service = &top.error.edge.backend;
    let (code, place, next_step) = match top.error.cause {
        ProxyErrorCause::Queued => (
            Code::CircuitBreakerOpen,
            "the circuit breaker's queue",
            format!(
                "if `sealane stat {service}` shows more requests than usual, raise the policy's `circuitBreaker.maxRequests`. Otherwise check whether the pods are slow or hang"
            ),
        ),
        ProxyErrorCause::RetryBackoff => (
            Code::HighLatency,
            "the retry backoff",
            format!("run `sealane tap {service}` to see why requests are retried, or shorten the backoff"),
        ),
        _ => (
            Code::FaultInjected,
            "the injected delay",
            "remove the fault from the policy when the test is over".to_owned(),
        ),
    };
    let callers: BTreeSet<_> =
        group.iter().map(|one| describe_caller(one.error.edge.ends(one.reporter)[0])).collect();
    Problem {
        code,
        severity,
        subject: AffectedObject::Service(service.clone(), None),
        since: None,
        affects: String::new(),
        affected_services: group.iter().map(|one| one.error.edge.service.clone()).collect(),
        message: format!(
            "requests of {} spend most of their time in {place} of {}, before they are sent to {service}",
            list(callers),
            quote_untrusted(&top.error.object)
        ),
        next_step,
    }
}
