//! Problems for exporters whose AccessPolicies would refuse a failover.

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
        .filter(|it| !is_reported(it))
        .take(MAX_PROBLEMS)
        .map(problem)
        .collect()
}

fn problem(refused: &RefusedFailover) -> Problem {
    let RefusedFailover { service, cluster, reason, callers, admitted_by } = refused;
    let (callers, others) = (list(callers.iter().map(|name| quote_untrusted(name))), list(admitted_by));
    Problem {
        code: Code::FailoverRefused,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
        since: None,
        affected_services: BTreeSet::new(),
        affects: format!("after a failover to {cluster}, the connections of {callers} would be refused"),
        message: format!(
            "{cluster} refuses callers that are admitted in {others} ({})",
            quote_untrusted(reason)
        ),
        next_step: format!(
            "admit these callers in {cluster}; `sealane access suggest {} --cluster {cluster}` writes the rules",
            service.namespace
        ),
    }
}
