//! Problems with services that programs request but their cluster does not import, because it lacks the namespace or the
//! permission.

use super::calls::{Calls, Hit};
use super::context::Scene;
use super::formatting::{joined, list};
use super::{Code, Problem, Severity, Subject};
use crate::compute::report::NotImported;
use crate::diagnostics::summary::Side;
use crate::identity::ClusterId;
use crate::name::{ClusterName, Namespace, ServiceKey};
use crate::state::Cluster;
use std::collections::{BTreeMap, BTreeSet};

/// A cluster, a namespace, and the problem code that explains why the cluster imports nothing from that namespace.
type Bar<'a> = (ClusterId, &'a Namespace, Code);

pub(super) fn find<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>) -> Vec<Problem> {
    let mut barred: BTreeMap<Bar<'a>, BTreeSet<&'a ServiceKey>> = BTreeMap::new();
    let mut unadmitted: BTreeMap<&'a ServiceKey, BTreeSet<&'a ClusterName>> = BTreeMap::new();
    for (importer, service) in calls.wanted(scene) {
        match scene.computation.not_imported(importer.id, service) {
            Some(NotImported::NoNamespace) => {
                let bar = (importer.id, &service.namespace, Code::NamespaceMissing);
                barred.entry(bar).or_default().insert(service);
            }
            Some(NotImported::NotGranted) => {
                let bar = (importer.id, &service.namespace, Code::ImporterNotAllowed);
                barred.entry(bar).or_default().insert(service);
            }
            Some(NotImported::NoExport) if !exporters(scene, service).is_empty() => {
                unadmitted.entry(service).or_default().insert(&importer.name);
            }
            Some(NotImported::NoExport) | None => {}
        }
    }
    let mut problems = Vec::new();
    for ((importer, namespace, code), services) in barred {
        let Some(importer) = scene.cluster(importer) else { continue };
        let mut hit = Hit::default();
        for service in &services {
            hit = hit.and(take(calls, service, &importer.name));
        }
        problems.push(bar(importer, namespace, code, &services, &hit));
    }
    for (service, importers) in unadmitted {
        let mut hit = Hit::default();
        for importer in &importers {
            hit = hit.and(take(calls, service, importer));
        }
        problems.push(not_admitted(scene, service, &importers, &hit));
    }
    problems
}

/// The clusters with a valid export of a service.
fn exporters<'a>(scene: &Scene<'a>, service: &ServiceKey) -> Vec<&'a Cluster> {
    let valid = scene.facts.state.shards_of(service).filter(|(_, shard)| shard.export.spec.is_ok());
    valid.filter_map(|(id, _)| scene.cluster(id)).collect()
}

fn take<'a>(calls: &mut Calls<'a>, service: &ServiceKey, importer: &ClusterName) -> Hit<'a> {
    calls.take_of(service, |call| call.by == importer && call.failure.side == Side::Calling)
}

/// A name lookup alone may be harmless, so it is a warning. Failed calls are an error.
fn severity(hit: &Hit<'_>) -> Severity {
    if hit.is_empty() { Severity::Warning } else { Severity::Error }
}

fn bar(
    importer: &Cluster,
    namespace: &Namespace,
    code: Code,
    services: &BTreeSet<&ServiceKey>,
    hit: &Hit<'_>,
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
        severity: severity(hit),
        subject: Subject::Cluster(name.clone()),
        since: hit.since,
        affects: joined([
            hit.sentence(),
            format!("programs in {name} request {services} and cannot reach it"),
        ]),
        message,
        next_step,
    }
}

fn not_admitted(
    scene: &Scene<'_>,
    service: &ServiceKey,
    importers: &BTreeSet<&ClusterName>,
    hit: &Hit<'_>,
) -> Problem {
    let callers = list(importers);
    let exporters = list(exporters(scene, service).into_iter().map(|exporter| &exporter.name));
    Problem {
        code: Code::ImporterNotAllowed,
        severity: severity(hit),
        subject: Subject::Service(service.clone(), None),
        since: hit.since,
        affects: joined([
            hit.sentence(),
            format!("programs in {callers} request {service} and cannot reach it"),
        ]),
        message: format!(
            "{service} is exported by {exporters} only to certain clusters, and not to {callers}"
        ),
        next_step: format!(
            "to allow these calls, add {callers} to the annotation sealane.dev/importers of the \
             ServiceExport in {exporters}"
        ),
    }
}
