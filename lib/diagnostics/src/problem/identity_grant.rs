//! Problems for callers and exports whose namespace is outside their cluster's identity grant (`--identities`).
//!
//! Other clusters refuse such identities in the handshake, before any AccessPolicy applies.

use super::calls::{FailureIndex, ReportedFailure};
use super::context::DiagnosisContext;
use super::formatting::{join_nonempty, list};
use super::{AffectedObject, Code, Problem, ProblemSeverity, limit};
use sealane_core::diagnostics::requests::EdgeEnd;
use sealane_core::diagnostics::summary::{CallFailureReason, ConnectionSide};
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_core::state::{Cluster, State};
use std::collections::{BTreeMap, BTreeSet};

/// A namespace that the identity grant of a cluster does not cover.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UngrantedNamespace {
    cluster: ClusterName,
    namespace: Namespace,
}

impl UngrantedNamespace {
    fn of(cluster: &Cluster, namespace: Namespace) -> Option<Self> {
        (!cluster.identities.covers(&namespace)).then(|| Self { cluster: cluster.name.clone(), namespace })
    }

    /// The caller's namespace, if the called cluster refuses it. A cluster accepts all of its own identities.
    pub(super) fn of_caller(state: &State, [caller, called]: [EdgeEnd<'_>; 2]) -> Option<Self> {
        let cluster = state.cluster_named(caller.cluster.filter(|own| Some(*own) != called.cluster)?)?;
        Self::of(cluster, Namespace::parse(caller.workload.split_once('/')?.0).ok()?)
    }

    /// The same for a refused connection. Only the report's message has the caller's identity.
    fn of_refusal(state: &State, call: &ReportedFailure<'_>) -> Option<Self> {
        let failure = call.failure;
        if (failure.side, failure.reason) != (ConnectionSide::Called, CallFailureReason::NotAllowed) {
            return None;
        }
        let id: SpiffeId = failure.message.split([' ', ',']).find_map(|word| word.parse().ok())?;
        let cluster = state.clusters.values().find(|cluster| cluster.trust_domain == *id.trust_domain())?;
        Self::of(cluster, id.caller()?.0).filter(|caller| caller.cluster != *call.reporter)
    }

    fn describe(&self) -> String {
        format!(
            "the namespace {} is outside the identity grant (--identities) of {}",
            self.namespace, self.cluster
        )
    }

    fn how_to_grant(&self) -> String {
        format!(
            "remove {} from the federation, and join it again with {} in `--identities`",
            self.cluster, self.namespace
        )
    }

    /// The message for refused callers of this namespace.
    pub(super) fn message(&self, refusing: &str, callers: &str) -> String {
        format!("{callers} are refused in {refusing}: {}", self.describe())
    }

    /// The next step for refused callers of this namespace.
    pub(super) fn next_step(&self) -> String {
        format!(
            "if these calls should pass, move the callers to a granted namespace (`sealane clusters` shows the grant), or {}. No AccessPolicy can admit them",
            self.how_to_grant()
        )
    }
}

/// One problem for each service and namespace of refused callers. Marks their failed calls as explained.
pub(super) fn refused_callers<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
) -> Vec<(UngrantedNamespace, Problem)> {
    let state = context.facts.state;
    let mut groups: BTreeMap<_, BTreeSet<&ClusterName>> = BTreeMap::new();
    for call in calls.unexplained() {
        if let Some(caller) = UngrantedNamespace::of_refusal(state, &call) {
            groups.entry((&call.failure.service, caller)).or_default().insert(call.reporter);
        }
    }
    let mut problems = Vec::new();
    for ((service, caller), refusing) in groups {
        let names_cause = |call: &ReportedFailure<'_>, cluster: &ClusterName| {
            call.reporter == cluster && UngrantedNamespace::of_refusal(state, call).as_ref() == Some(&caller)
        };
        let impacts = refusing
            .iter()
            .map(|cluster| calls.take_caused(service, cluster, |call| names_cause(call, cluster)));
        let impact = impacts.reduce(|sum, impact| sum.merge(impact)).unwrap_or_default();
        let only = refusing.first().filter(|_| refusing.len() == 1).map(|cluster| (*cluster).clone());
        let problem = Problem {
            code: Code::CallerNotAllowed,
            severity: ProblemSeverity::Warning,
            subject: AffectedObject::Service(service.clone(), only),
            since: impact.since,
            affected_services: BTreeSet::new(),
            affects: impact.describe(),
            message: caller.message(&list(&refusing), &format!("callers of {service}")),
            next_step: caller.next_step(),
        };
        problems.push((caller, problem));
    }
    problems
}

/// One problem for each valid export whose pods the importers refuse.
pub(super) fn refused_exports(context: &DiagnosisContext<'_>, calls: &mut FailureIndex<'_>) -> Vec<Problem> {
    let (state, mut problems) = (context.facts.state, Vec::new());
    for cluster in context.clusters().filter(|cluster| !cluster.identities.is_all()) {
        for service in state.services_of(cluster.id) {
            let Some(ungranted) = UngrantedNamespace::of(cluster, service.namespace.clone()) else {
                continue;
            };
            let has_importer = state.interested_in(&service.namespace).any(|other| other.id != cluster.id);
            if has_importer && state.exporter(service, cluster.id).is_some() {
                problems.push(refused_export(context, calls, (service, cluster), &ungranted));
            }
        }
    }
    limit::worst(problems)
}

fn refused_export(
    context: &DiagnosisContext<'_>,
    calls: &mut FailureIndex<'_>,
    (service, cluster): (&ServiceKey, &Cluster),
    ungranted: &UngrantedNamespace,
) -> Problem {
    let (name, is_only_exporter) = (&cluster.name, !context.is_served_elsewhere(service, cluster.id));
    let impact = calls.take_of(service, |call| {
        is_only_exporter
            && call.reporter != name
            && call.failure.reason == CallFailureReason::NoHealthyUpstream
    });
    Problem {
        code: Code::ExportRefused,
        severity: if impact.is_empty() { ProblemSeverity::Warning } else { ProblemSeverity::Error },
        subject: AffectedObject::Service(service.clone(), Some(name.clone())),
        since: impact.since,
        affected_services: BTreeSet::new(),
        affects: join_nonempty([
            impact.describe(),
            format!("other clusters send no calls to {service} in {name}"),
        ]),
        message: format!(
            "{name} exports {service}, but other clusters refuse its pods: {}",
            ungranted.describe()
        ),
        next_step: format!("delete the ServiceExport in {name}, or {}", ungranted.how_to_grant()),
    }
}
