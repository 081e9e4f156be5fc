//! Problems with services that programs request but their cluster does not import, because it lacks the namespace or the
//! permission.

use super::calls::{FailureImpact, FailureIndex};
use super::context::DiagnosisContext;
use super::formatting::{join_nonempty, list};
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::compute::report::NotImportedReason;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_core::state::Cluster;
use std::collections::{BTreeMap, BTreeSet};

/// A cluster, a namespace, and the problem code that explains why the cluster imports nothing from that namespace.
type ImportBlockKey<'a> = (ClusterId, &'a Namespace, Code);

pub(super) fn find<'a>(context: &DiagnosisContext<'a>, calls: &mut FailureIndex<'a>) -> Vec<Problem> {
    let mut blocked: BTreeMap<ImportBlockKey<'a>, BTreeSet<&'a ServiceKey>> = BTreeMap::new();
    let mut unadmitted: BTreeMap<&'a ServiceKey, BTreeSet<&'a ClusterName>> = BTreeMap::new();
    for (importer, service) in calls.requested_services(context) {
        match context.computation.not_imported(importer.id, service) {
            Some(NotImportedReason::NoNamespace) => {
                let bar = (importer.id, &service.namespace, Code::NamespaceMissing);
                blocked.entry(bar).or_default().insert(service);
            }
            Some(NotImportedReason::NotGranted) => {
                let bar = (importer.id, &service.namespace, Code::ImporterNotAllowed);
                blocked.entry(bar).or_default().insert(service);
            }
            Some(NotImportedReason::NoExport) if !exporters(context, service).is_empty() => {
                unadmitted.entry(service).or_default().insert(&importer.name);
            }
            Some(NotImportedReason::NoExport) | None => {}
        }
    }
    let mut problems = Vec::new();
    for ((importer, namespace, code), services) in blocked {
        let Some(importer) = context.cluster(importer) else { continue };
        let mut impact = FailureImpact::default();
        for service in &services {
            impact = impact.merge(take(calls, service, &importer.name));
        }
        problems.push(namespace_problem(importer, namespace, code, &services, &impact));
    }
    for (service, importers) in unadmitted {
        let mut impact = FailureImpact::default();
        for importer in &importers {
            impact = impact.merge(take(calls, service, importer));
        }
        problems.push(not_admitted(context, service, &importers, &impact));
    }
    problems
}

/// The clusters with a valid export of a service.
fn exporters<'a>(context: &DiagnosisContext<'a>, service: &ServiceKey) -> Vec<&'a Cluster> {
    let valid = context.facts.state.shards_of(service).filter(|(_, shard)| shard.export.spec.is_ok());
    valid.filter_map(|(id, _)| context.cluster(id)).collect()
}

fn take<'a>(calls: &mut FailureIndex<'a>, service: &ServiceKey, importer: &ClusterName) -> FailureImpact<'a> {
    calls.take_of(service, |call| call.reporter == importer && call.failure.side == ConnectionSide::Calling)
}

/// The severity for a requested service that is not imported: a warning if there were only DNS lookups, which may be
/// harmless, and an error if calls failed.
fn severity(impact: &FailureImpact<'_>) -> ProblemSeverity {
    if impact.is_empty() { ProblemSeverity::Warning } else { ProblemSeverity::Error }
}

fn namespace_problem(
    importer: &Cluster,
    namespace: &Namespace,
    code: Code,
    services: &BTreeSet<&ServiceKey>,
    impact: &FailureImpact<'_>,
) -> Problem {
    let (name, services) = (&importer.name, list(services));
    let (message, next_step) = if code == Code::ImporterNotAllowed {
        (
            format!(
                "{name} may not import into the namespace {namespace}: its import grant is \"{}\"",
                importer.imports
            ),
            format!(
                "to allow it, run `sealane cluster remove {name}`, and let it join again with a grant that \
                 covers the namespace (`--imports` of `sealane token create`)"
            ),
        )
    } else {
        let create = match importer.uid {
            Some(_) => format!("run `kubectl create namespace {namespace}` in {name}"),
            None => format!("add a Namespace {namespace} to the manifests of {name}"),
        };
        (
            format!(
                "{name} does not import into the namespace {namespace}, because it has none or its labels exclude it"
            ),
            format!(
                "{create}. If it exists, check its label sealane.dev/import and the agent's --interest-selector"
            ),
        )
    };
    Problem {
        code,
        severity: severity(impact),
        subject: AffectedObject::Cluster(name.clone()),
        since: impact.since,
        affected_services: impact.services(),
        affects: join_nonempty([
            impact.describe(),
            format!("programs in {name} request {services} and cannot reach it"),
        ]),
        message,
        next_step,
    }
}

fn not_admitted(
    context: &DiagnosisContext<'_>,
    service: &ServiceKey,
    importers: &BTreeSet<&ClusterName>,
    impact: &FailureImpact<'_>,
) -> Problem {
    let callers = list(importers);
    let exporters = list(exporters(context, service).into_iter().map(|exporter| &exporter.name));
    Problem {
        code: Code::ImporterNotAllowed,
        severity: severity(impact),
        subject: AffectedObject::Service(service.clone(), None),
        since: impact.since,
        affected_services: impact.services(),
        affects: join_nonempty([
            impact.describe(),
            format!("programs in {callers} request {service} and cannot reach it"),
        ]),
        message: format!(
            "{service} is exported by {exporters} only to certain clusters, and not to {callers}"
        ),
        next_step: format!(
            "to allow these connections, add {callers} to the annotation sealane.dev/importers of the \
             ServiceExport in {exporters}"
        ),
    }
}
