//! Problems for exporters that refuse callers whom another exporter admits. Either side may be the mistake.

use super::access_differences::{AccessComparison, enforcement_advice, is_intended};
use super::context::DiagnosisContext;
use super::formatting::{list, quote_untrusted};
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::name::{ClusterName, ServiceKey};
use std::collections::BTreeSet;

/// One cluster-wide policy can affect every export.
const MAX_PROBLEMS: usize = 20;

/// An exporter that refuses callers which another exporter of the service admits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedFailover {
    /// The service.
    pub service: ServiceKey,
    /// The exporter that refuses.
    pub cluster: ClusterName,
    /// Its policy and its reason to refuse the first caller.
    pub reason: String,
    /// The callers.
    pub callers: BTreeSet<String>,
    /// The exporters that admit them today.
    pub admitted_by: BTreeSet<ClusterName>,
}

/// Adds to the problems about refused callers that other exporters serve them.
pub(super) fn note_bypasses(
    context: &DiagnosisContext<'_>,
    access: &AccessComparison<'_>,
    problems: &mut [Problem],
) {
    for problem in problems.iter_mut().filter(|problem| problem.code == Code::CallerNotAllowed) {
        let AffectedObject::Service(service, Some(cluster)) = &problem.subject else { continue };
        let mut others = access.laxer_than(service, cluster);
        let observed = context
            .facts
            .refused_failovers
            .iter()
            .filter(|it| it.service == *service && it.cluster == *cluster);
        others.extend(observed.filter(|it| is_unintended(context, it)).flat_map(|it| &it.admitted_by));
        if !others.is_empty() {
            let others = list(others);
            problem.message +=
                &format!(". The pods in {others} have other rules, and may serve the same callers");
            let advice = enforcement_advice(context, service, &others);
            problem.next_step += &format!(". If the refusal is right, {advice}");
        }
    }
}

/// Whether the difference is unintended, and both sides get calls.
fn is_unintended(context: &DiagnosisContext<'_>, refused: &RefusedFailover) -> bool {
    let (state, service) = (context.facts.state, &refused.service);
    let is_left_out = |name: &ClusterName| {
        state.cluster_named(name).is_some_and(|cluster| context.lacks_required_policy(service, cluster.id))
    };
    !is_left_out(&refused.cluster)
        && !refused.admitted_by.iter().all(is_left_out)
        && !state.cluster_named(&refused.cluster).is_some_and(|strict| is_intended(context, service, strict))
}

/// Leaves out the services whose callers are already reported as refused.
pub(super) fn find(context: &DiagnosisContext<'_>, known: &[Problem]) -> Vec<Problem> {
    let is_reported = |refused: &RefusedFailover| {
        known.iter().filter(|problem| problem.code == Code::CallerNotAllowed).any(|problem| {
            matches!(&problem.subject, AffectedObject::Service(service, cluster)
                if *service == refused.service && cluster.as_ref().is_none_or(|it| *it == refused.cluster))
        })
    };
    context
        .facts
        .refused_failovers
        .iter()
        .filter(|it| !is_reported(it) && is_unintended(context, it))
        .take(MAX_PROBLEMS)
        .map(|it| problem(context, it))
        .collect()
}

fn problem(context: &DiagnosisContext<'_>, refused: &RefusedFailover) -> Problem {
    let RefusedFailover { service, cluster, reason, callers, admitted_by } = refused;
    let (callers, others) = (list(callers.iter().map(|name| quote_untrusted(name))), list(admitted_by));
    Problem {
        code: Code::FailoverRefused,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
        since: None,
        affected_services: BTreeSet::new(),
        affects: format!(
            "after a failover to {cluster}, the connections of {callers} would be refused. Until then, {others} serves them"
        ),
        message: format!(
            "{cluster} refuses callers that are admitted in {others} ({})",
            quote_untrusted(reason)
        ),
        next_step: format!(
            "if these callers must be refused, {}. If they should pass, admit them in {cluster}; \
             `sealane access suggest {} --cluster {cluster}` writes the rules",
            enforcement_advice(context, service, &others),
            service.namespace
        ),
    }
}
