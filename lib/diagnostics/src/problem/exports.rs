//! Problems with exports: a missing Service, no ready endpoints, or conflicts between clusters.

use super::calls::{FailureIndex, ReportedFailure};
use super::context::{DiagnosisContext, is_served};
use super::foreign::has_report;
use super::formatting::{join_nonempty, list, pluralize};
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::foreign::ForeignKind;
use sealane_core::diagnostics::summary::{CallFailureReason, ConnectionSide};
use sealane_core::identity::ClusterId;
use sealane_core::model::service::{ExportSpec, InvalidExportReason};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Cluster, Shard, State};
use sealane_core::text::{is_likely_typo, one_line};
use sealane_core::view::ConflictField;
use std::collections::{BTreeMap, BTreeSet};

/// One export of a service.
type ExportRef<'a> = (&'a ServiceKey, ClusterId, &'a Shard);

/// The invalid exports, services without endpoints and differing exports.
pub(super) struct ExportSurvey<'a> {
    /// Exports without an exportable Service.
    invalid: BTreeMap<(&'a ServiceKey, ClusterId), InvalidExportReason>,
    /// Services with no serving endpoint, with their exporters.
    without_endpoints: BTreeMap<&'a ServiceKey, Vec<&'a Cluster>>,
    /// Services whose exports differ.
    differing: Vec<&'a ServiceKey>,
}

impl<'a> ExportSurvey<'a> {
    pub(super) fn of(context: &DiagnosisContext<'a>) -> Self {
        let mut survey = ExportSurvey {
            invalid: BTreeMap::new(),
            without_endpoints: BTreeMap::new(),
            differing: Vec::new(),
        };
        let state = context.facts.state;
        for &service in &context.irregular_services {
            let exports: Vec<ExportRef<'a>> =
                state.shards_of(service).map(|(id, shard)| (service, id, &**shard)).collect();
            survey.add(context, &exports);
        }
        survey
    }

    /// Checks all exports of one service, and records invalid exports, differences between them, and a lack of endpoints.
    fn add(&mut self, context: &DiagnosisContext<'a>, exports: &[ExportRef<'a>]) {
        let mut first: Option<(&'a ServiceKey, &'a ExportSpec)> = None;
        let (mut differ, mut exporters) = (false, Vec::new());
        for &(service, id, shard) in exports {
            match &shard.export.spec {
                Err(reason) => {
                    self.invalid.insert((service, id), *reason);
                }
                Ok(spec) => {
                    differ |= first.is_some_and(|(_, first)| !has_equal_properties(first, spec));
                    first = first.or(Some((service, spec)));
                    exporters.extend(context.cluster(id));
                }
            }
        }
        let Some((service, _)) = first else { return };
        if differ {
            self.differing.push(service);
        }
        // Skip clusters with silent agents, because their current endpoints are unknown.
        exporters.retain(|cluster| context.is_connected(cluster));
        if !exporters.is_empty() && !exports.iter().any(|(_, _, shard)| is_served(shard)) {
            self.without_endpoints.insert(service, exporters);
        }
    }

    /// Removes a service's invalid-export and no-endpoint findings, because an error in its objects explains them. Returns
    /// whether there were any.
    pub(super) fn explains(&mut self, service: &ServiceKey, cluster: ClusterId) -> bool {
        let idle = self.without_endpoints.remove(service).is_some();
        let known = self.invalid.keys().find(|(other, id)| *other == service && *id == cluster).copied();
        let invalid = known.and_then(|key| self.invalid.remove(&key)).is_some();
        idle || invalid
    }
}

/// Whether two exports give their import the same properties. Routes and policies may differ without a conflict.
fn has_equal_properties(one: &ExportSpec, other: &ExportSpec) -> bool {
    let ExportSpec {
        service_type,
        ports,
        session_affinity,
        session_affinity_timeout_s,
        internal_traffic_policy,
        traffic_distribution,
        ip_families,
        labels,
        annotations,
        routing: _,
        protection: _,
    } = one;
    *service_type == other.service_type
        && *ports == other.ports
        && *session_affinity == other.session_affinity
        && *session_affinity_timeout_s == other.session_affinity_timeout_s
        && *internal_traffic_policy == other.internal_traffic_policy
        && *traffic_distribution == other.traffic_distribution
        && *ip_families == other.ip_families
        && *labels == other.labels
        && *annotations == other.annotations
}

pub(super) fn find<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    survey: ExportSurvey<'a>,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let requested =
        if survey.invalid.is_empty() { BTreeMap::new() } else { requested_unexported(context, calls) };
    for ((service, id), reason) in survey.invalid {
        if let Some(cluster) = context.cluster(id).filter(|cluster| context.is_connected(cluster)) {
            if cluster.drain.is_some() && context.is_served_elsewhere(service, id) {
                problems.push(invalid_while_drained(service, cluster));
                continue;
            }
            let mut problem = refused(calls, service, cluster, reason, &requested);
            if has_report(context, &cluster.name, ForeignKind::Service, service) {
                problem.next_step = format!(
                    "correct the ForeignService {service}: only an accepted one of the type External can be exported"
                );
            }
            problems.push(problem);
        }
    }
    for (service, exporters) in survey.without_endpoints {
        problems.push(no_endpoints(context, calls, service, &exporters));
    }
    problems.extend(survey.differing.into_iter().filter_map(|service| conflict(context, calls, service)));
    problems
}

/// The services that clients request but no cluster exports, with the requesting clusters.
fn requested_unexported<'a>(
    context: &DiagnosisContext<'a>,
    calls: &FailureIndex<'a>,
) -> BTreeMap<&'a ServiceKey, BTreeSet<&'a ClusterName>> {
    let mut requested: BTreeMap<&'a ServiceKey, BTreeSet<&'a ClusterName>> = BTreeMap::new();
    for (cluster, service) in calls.requested_services(context) {
        if context.facts.state.shards_of(service).next().is_none() {
            requested.entry(service).or_default().insert(&cluster.name);
        }
    }
    requested
}

fn refused(
    calls: &mut FailureIndex<'_>,
    service: &ServiceKey,
    cluster: &Cluster,
    reason: InvalidExportReason,
    requested: &BTreeMap<&ServiceKey, BTreeSet<&ClusterName>>,
) -> Problem {
    let name = &cluster.name;
    let meant = requested.iter().find(|(other, _)| may_be_typo_of((service, reason), other));
    let is_lost = |call: &ReportedFailure<'_>| {
        call.failure.side == ConnectionSide::Calling
            && matches!(
                call.failure.reason,
                CallFailureReason::NoHealthyUpstream | CallFailureReason::PeerRefused
            )
    };
    let mut impact = calls.take_of(service, is_lost);
    if let Some((other, _)) = meant {
        impact = impact.merge(calls.take_of(other, is_lost));
    }
    let asks = meant.map_or_else(String::new, |(other, from)| {
        format!("programs in {} ask for {other}, which no cluster exports", list(from))
    });
    let (message, next_step) = match (reason, meant) {
        (InvalidExportReason::NoService, Some((other, _))) => (
            format!("{name} exports {service}, but it has no Service of that name"),
            format!("if {other} is meant, rename the ServiceExport in {name}"),
        ),
        (InvalidExportReason::NoService, None) => (
            format!("{name} exports {service}, but it has no Service of that name"),
            format!("correct the name of the ServiceExport in {name}, or create the Service"),
        ),
        (InvalidExportReason::InvalidServiceType, _) => (
            format!(
                "{name} exports {service}, but this Service has the type ExternalName, which cannot be exported"
            ),
            format!("change the type of the Service in {name}, or delete its ServiceExport"),
        ),
    };
    let affects_callers = !impact.is_empty() || meant.is_some();
    let nobody =
        if affects_callers { String::new() } else { "no client has requested it recently".to_owned() };
    Problem {
        code: Code::ExportRefused,
        severity: if affects_callers { ProblemSeverity::Error } else { ProblemSeverity::Warning },
        subject: AffectedObject::Service(service.clone(), Some(name.clone())),
        since: impact.since,
        affected_services: impact.services(),
        affects: join_nonempty([impact.describe(), asks, nobody]),
        message,
        next_step,
    }
}

/// A drained cluster's Services come and go while its applications are replaced, and calls do not depend on them.
fn invalid_while_drained(service: &ServiceKey, cluster: &Cluster) -> Problem {
    let name = &cluster.name;
    Problem {
        code: Code::ExportRefused,
        severity: ProblemSeverity::Notice,
        subject: AffectedObject::Service(service.clone(), Some(name.clone())),
        since: None,
        affected_services: BTreeSet::new(),
        affects: format!("no caller: {name} is drained, and other clusters serve {service}"),
        message: format!("{name} exports {service}, but it has no Service of that name that can be exported"),
        next_step: format!(
            "create or correct the Service in {name} before you run `sealane cluster undrain {name}`"
        ),
    }
}

/// Whether an export that has no matching Service may be a misspelling of the name of `service`.
fn may_be_typo_of((export, reason): (&ServiceKey, InvalidExportReason), service: &ServiceKey) -> bool {
    reason == InvalidExportReason::NoService
        && export.namespace == service.namespace
        && is_likely_typo(export.name.as_str(), service.name.as_str())
}

/// Describes an export that may be a misspelling of this service, if no cluster exports the service itself.
#[must_use]
pub fn misspelling(state: &State, service: &ServiceKey) -> Option<String> {
    if state.shards_of(service).next().is_some() {
        return None;
    }
    let irregular = state.service_index.irregular().into_iter();
    let mut exports = irregular.flat_map(|export| state.shards_of(export).map(move |shard| (export, shard)));
    let (export, (id, _)) = exports.find(|(export, (_, shard))| {
        shard.export.spec.as_ref().is_err_and(|reason| may_be_typo_of((export, *reason), service))
    })?;
    let cluster = &state.clusters.get(&id)?.name;
    Some(format!(
        "{cluster} exports {export}, but it has no Service of that name: if {service} is meant, correct the ServiceExport"
    ))
}

fn no_endpoints<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    service: &ServiceKey,
    exporters: &[&Cluster],
) -> Problem {
    let impact = calls.take_of(service, |_| true);
    let shards = exporters.iter().filter_map(|cluster| context.facts.state.shard(service, cluster.id));
    let unready: usize = shards.map(|shard| shard.endpoints.len()).sum();
    let names = list(exporters.iter().map(|cluster| &cluster.name));
    let on_kubernetes = exporters.iter().any(|cluster| cluster.uid.is_some());
    let (namespace, own, endpoints) =
        (&service.namespace, &service.name, pluralize(unready as u64, "endpoint"));
    let (message, next_step) = match (unready, on_kubernetes) {
        (0, true) => (
            format!("{service} has no endpoint in {names}: no pod is running, or its selector matches none"),
            format!(
                "compare the selector of the Service with `kubectl -n {namespace} get pods --show-labels`, and start the pods"
            ),
        ),
        (0, false) => (
            format!("{service} has no endpoint in {names}: no EndpointSlice of it lists one"),
            format!(
                "start its pods, and list them in an EndpointSlice with the label `kubernetes.io/service-name: {own}`"
            ),
        ),
        (_, true) => (
            format!("{service} has {endpoints} in {names}, and none is ready"),
            format!("run `kubectl -n {namespace} get pods` there to see which pods are not ready"),
        ),
        (_, false) => (
            format!("{service} has {endpoints} in {names}, and none is ready"),
            "start the application, and set `ready: true` in the conditions of its EndpointSlice".to_owned(),
        ),
    };
    let drained = match exporters.iter().all(|cluster| cluster.drain.is_some()) {
        true => format!("the drain of {names} cannot move its calls, because no other cluster serves it"),
        false => String::new(),
    };
    let nobody = if impact.is_empty() { "no client has called it in the last minute" } else { "" };
    Problem {
        code: Code::NoEndpoints,
        severity: if impact.is_empty() { ProblemSeverity::Warning } else { ProblemSeverity::Error },
        subject: AffectedObject::Service(service.clone(), None),
        since: impact.since,
        affected_services: impact.services(),
        affects: join_nonempty([impact.describe(), nobody.to_owned(), drained]),
        message,
        next_step,
    }
}

fn conflict<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    service: &ServiceKey,
) -> Option<Problem> {
    let merged = context.computation.merged(service)?;
    let is_grave = |field: ConflictField| matches!(field, ConflictField::Port | ConflictField::Type);
    let has_grave = merged.conflicts.iter().any(|conflict| is_grave(conflict.field));
    let messages: Vec<&str> = merged.conflicts.iter().map(|conflict| conflict.message.as_str()).collect();
    if messages.is_empty() {
        return None;
    }
    let impact = calls
        .take_of(service, |call| has_grave && call.failure.reason == CallFailureReason::NoHealthyUpstream);
    let severity = match (has_grave, impact.is_empty()) {
        (_, false) => ProblemSeverity::Error,
        (true, true) => ProblemSeverity::Warning,
        (false, true) => ProblemSeverity::Notice,
    };
    Some(Problem {
        code: Code::ExportConflict,
        severity,
        subject: AffectedObject::Service(service.clone(), None),
        since: impact.since,
        affected_services: impact.services(),
        affects: join_nonempty([
            impact.describe(),
            format!("all importers: the export of {} takes precedence", merged.oldest),
        ]),
        message: format!(
            "{} export {service} differently. {}",
            list(&merged.clusters),
            one_line(messages.join(" ").trim_end_matches('.').to_owned())
        ),
        next_step: format!("make the exports match: `sealane services {service}` shows the differences"),
    })
}

#[cfg(test)]
mod tests {
    use super::is_likely_typo;

    #[test]
    fn a_mistyped_name_is_near_to_the_one_that_was_meant() {
        for (one, other) in [("crat", "cart"), ("checkuot", "checkout"), ("cart", "carts"), ("api", "app")] {
            assert!(is_likely_typo(one, other) && is_likely_typo(other, one), "{one} {other}");
        }
        for (one, other) in [("web", "wat"), ("cart", "till"), ("a", "b"), ("cart", "cartographer")] {
            assert!(!is_likely_typo(one, other) && !is_likely_typo(other, one), "{one} {other}");
        }
    }
}
