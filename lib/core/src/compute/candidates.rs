//! Candidate selection: evaluates every endpoint and gateway of a service's exporters for one importer.

use super::import_relation::{ExportExclusion, check_export_visible, imports_namespace, is_unusable_address};
use super::{ViewComputation, endpoints, imports, routing};
use crate::compute::liveness;
use crate::compute::reachability::{ImportDataplane, ReachContext, access, reach};
use crate::compute::report::{
    ExportReport, NO_NAMESPACE_ADVICE, NotImportedReason, RejectionReason, SelectionOutcome, ServiceReport,
};
use crate::model::endpoint::Locality;
use crate::model::service::{ExportSpec, ServiceType, TrafficPolicy};
use crate::name::{ClusterName, ServiceKey, TopologyName};
use crate::state::{Cluster, ServiceConfig, Shard, State};
use crate::view::{Candidate, HeadlessEndpoints, Import, UnreachableReason};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One cluster that exports the service, with its export and whether the importer may use it.
pub(super) struct ServiceExporter<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) shard: &'a Shard,
    pub(super) counted: Result<(), ExportExclusion>,
    /// Whether it lacks a required AccessPolicy. Its export still counts for the import's properties, so that the import stays.
    pub(super) lacks_policy: bool,
    /// Whether the importer's proxies would refuse its endpoints, because its identity grant does not cover the service.
    pub(super) is_outside_grant: bool,
}

struct ServiceEvaluation<'a> {
    config: ServiceConfig<'a>,
    not_imported: Option<NotImportedReason>,
    merged: Option<imports::MergedExport>,
    exporters: Vec<ServiceExporter<'a>>,
    targets: Vec<endpoints::TargetOutcome<'a>>,
}

/// Computes the import, or `None` if the cluster does not import the service.
pub(super) fn import(
    computation: &ViewComputation<'_>,
    importer: &Cluster,
    service: &ServiceKey,
) -> Option<Import> {
    // Exit early: most clusters do not import most services.
    if !imports_namespace(importer, &service.namespace) {
        return None;
    }
    let evaluation = evaluate_service(computation, importer, service);
    let mut merged = evaluation.merged.filter(|_| evaluation.not_imported.is_none())?;
    let mut unreached = unreached(&evaluation.targets);
    for exporter in evaluation.exporters.iter().filter(|e| e.counted.is_ok()) {
        let name = &exporter.cluster.name;
        if exporter.lacks_policy {
            merged.clusters.remove(name);
            unreached.insert(name.clone(), UnreachableReason::MissingPolicy);
        } else if exporter.is_outside_grant {
            unreached.insert(name.clone(), UnreachableReason::OutsideIdentityGrant);
        }
    }
    let routing = routing::for_importer(evaluation.config, &evaluation.exporters);
    let candidates = chosen(evaluation.targets);
    let spec = merged.spec;
    let headless = headless_endpoints(computation, importer, &evaluation.exporters, &spec);
    Some(Import {
        service: service.clone(),
        service_type: spec.service_type,
        ports: spec.ports,
        session_affinity: spec.session_affinity,
        session_affinity_timeout_s: spec.session_affinity_timeout_s,
        internal_traffic_policy: spec.internal_traffic_policy,
        traffic_distribution: spec.traffic_distribution,
        ip_families: spec.ip_families,
        labels: spec.labels,
        annotations: spec.annotations,
        clusters: merged.clusters,
        candidates,
        unreached,
        routing: routing.map(Arc::new),
        headless: headless.map(Arc::new),
    })
}

fn headless_endpoints(
    computation: &ViewComputation<'_>,
    importer: &Cluster,
    exporters: &[ServiceExporter<'_>],
    merged: &ExportSpec,
) -> Option<HeadlessEndpoints> {
    let mut all = HeadlessEndpoints::default();
    for exporter in exporters.iter().filter(|_| merged.service_type == ServiceType::Headless) {
        endpoints::add_headless_endpoints(computation, importer, exporter, merged, &mut all);
    }
    all.remote.sort();
    all.unready.sort();
    (all != HeadlessEndpoints::default()).then_some(all)
}

/// The exporting clusters that contribute no candidate although their endpoints are, or may be, ready, each with the reason.
fn unreached(targets: &[endpoints::TargetOutcome<'_>]) -> BTreeMap<ClusterName, UnreachableReason> {
    let mut unreached: BTreeMap<ClusterName, UnreachableReason> = BTreeMap::new();
    for target in targets {
        let why = match target.outcome {
            SelectionOutcome::Rejected(RejectionReason::NoGateway) => UnreachableReason::NoGateway,
            SelectionOutcome::Rejected(RejectionReason::NoPort) => UnreachableReason::NoPort,
            SelectionOutcome::Rejected(RejectionReason::ClusterWithdrawn) => {
                UnreachableReason::ClusterWithdrawn
            }
            SelectionOutcome::Rejected(RejectionReason::NotCarried) => UnreachableReason::NotTcp,
            SelectionOutcome::Rejected(RejectionReason::NoBundle) => UnreachableReason::NoBundle,
            SelectionOutcome::Rejected(RejectionReason::Stray | RejectionReason::OwnMachine) => {
                UnreachableReason::NotAllowed
            }
            _ => continue,
        };
        // Of several reasons why a cluster is unreachable, prefer `NoGateway`: it means that some endpoint has the right
        // port and lacks only a gateway.
        unreached
            .entry(target.cluster().clone())
            .and_modify(|current| *current = why.min(*current))
            .or_insert(why);
    }
    if !unreached.is_empty() {
        for target in targets.iter().filter(|target| matches!(target.outcome, SelectionOutcome::Chosen(_))) {
            unreached.remove(target.cluster());
        }
    }
    unreached
}

fn chosen(targets: Vec<endpoints::TargetOutcome<'_>>) -> Vec<Candidate> {
    let mut candidates: Vec<Candidate> =
        targets.into_iter().filter_map(endpoints::TargetOutcome::into_candidate).collect();
    candidates.sort();
    candidates
}

/// Computes the `explain` report of one service for one importing cluster.
pub(super) fn report(
    computation: &ViewComputation<'_>,
    importer: &Cluster,
    service: &ServiceKey,
) -> ServiceReport {
    let state = computation.state();
    let evaluation = evaluate_service(computation, importer, service);
    let bar = evaluation.not_imported.as_ref().and_then(|why| not_imported_message(why, importer, service));
    let export = |exporter: &ServiceExporter<'_>| ExportReport {
        cluster: exporter.cluster.name.clone(),
        observed: exporter.shard.observed,
        counted: match (&bar, &exporter.counted) {
            (Some(sentence), _) => Err(sentence.clone()),
            (None, Err(why)) => Err(why.message(&exporter.cluster.name, &importer.name)),
            (None, Ok(())) => Ok(()),
        },
        liveness: liveness::verdict(state, exporter.cluster.id),
    };
    let import = import(computation, importer, service);
    let grounded = import.as_ref().map(|import| (import, reach_context(state, importer, import)));
    let decision = |target: endpoints::TargetOutcome<'_>| {
        let access = match (&grounded, &target.outcome) {
            (Some((import, ground)), SelectionOutcome::Chosen(candidate)) => {
                Some(access(import, candidate, ground))
            }
            _ => None,
        };
        target.decision(access)
    };
    ServiceReport {
        service: service.clone(),
        importer: importer.name.clone(),
        revision: state.meta.revision,
        exports: evaluation.exporters.iter().map(export).collect(),
        not_imported: evaluation.not_imported,
        conflicts: evaluation.merged.map(|merged| merged.conflicts).unwrap_or_default(),
        traffic: import.as_ref().and_then(|import| TrafficPolicy::from_annotations(&import.annotations)),
        headless: import.as_ref().is_some_and(|import| import.service_type == ServiceType::Headless),
        front: front(importer),
        reach: grounded.as_ref().map(|(import, ground)| reach(import, ground)),
        decisions: evaluation.targets.into_iter().map(decision).collect(),
    }
}

/// How the importing cluster routes calls to imports: kube-proxy, or sidecars only. Only agents in Kubernetes report a
/// cluster UID, so a UID implies kube-proxy.
fn front(importer: &Cluster) -> ImportDataplane {
    if importer.uid.is_some() { ImportDataplane::KubeProxy } else { ImportDataplane::Sidecars }
}

/// The facts that decide whether a cluster's clients can reach the candidates of an import.
pub(super) fn reach_context(state: &State, importer: &Cluster, import: &Import) -> ReachContext {
    let has_gateway =
        |other: &Cluster| other.probes.iter().any(|probe| !is_unusable_address(importer, probe));
    let stands_in = |name: &ClusterName| state.cluster_named(name).is_some_and(|other| has_gateway(other));
    // Clients without a sidecar reach other networks through their own cluster's gateways, so check for a ready one.
    let has_gateway_ports = importer.gateways.iter().any(|gateway| gateway.ready && gateway.weight > 0);
    ReachContext::of(import, front(importer), stands_in).with_gateway_ports(has_gateway_ports)
}

/// Explains why this importer gets no export of the service at all.
fn not_imported_message(why: &NotImportedReason, importer: &Cluster, service: &ServiceKey) -> Option<String> {
    let (name, namespace) = (&importer.name, &service.namespace);
    match why {
        NotImportedReason::NoExport => None,
        NotImportedReason::NoNamespace => Some(format!(
            "cluster {name} does not import into the namespace {namespace}: {NO_NAMESPACE_ADVICE}"
        )),
        NotImportedReason::NotGranted => {
            let grant = &importer.imports;
            Some(format!(
                "the import grant \"{grant}\" of cluster {name} does not cover the namespace {namespace}"
            ))
        }
    }
}

/// The reason why an importer does not import a service, or `None` if it does. `exported` says whether any export is
/// available to this importer.
pub(super) fn not_imported(
    importer: &Cluster,
    service: &ServiceKey,
    exported: bool,
) -> Option<NotImportedReason> {
    if !exported {
        Some(NotImportedReason::NoExport)
    } else if !importer.interest.contains(&service.namespace) {
        Some(NotImportedReason::NoNamespace)
    } else if !importer.imports.covers(&service.namespace) {
        Some(NotImportedReason::NotGranted)
    } else {
        None
    }
}

fn evaluate_service<'a>(
    computation: &ViewComputation<'a>,
    importer: &'a Cluster,
    service: &ServiceKey,
) -> ServiceEvaluation<'a> {
    let state = computation.state();
    let config = state.service_config(service);
    let exporters = exporters(state, importer, service, config.required_policy());
    let merged =
        imports::merge_all(state, service, |id, shard| check_export_visible(shard, id, importer).is_ok());
    let not_imported = not_imported(importer, service, merged.is_some());
    let admitted = merged.as_ref().filter(|_| not_imported.is_none());
    let targets = exporters
        .iter()
        .flat_map(|e| endpoints::evaluate_targets(computation, importer, e, admitted.map(|m| &m.spec)))
        .collect();
    ServiceEvaluation { config, not_imported, merged, exporters, targets }
}

/// Every exporter of a service, oldest export first.
fn exporters<'a>(
    state: &'a State,
    importer: &Cluster,
    service: &ServiceKey,
    required_policy: Option<&str>,
) -> Vec<ServiceExporter<'a>> {
    let mut exporters: Vec<ServiceExporter<'a>> = state
        .shards_of(service)
        .filter_map(|(id, shard)| {
            let cluster = state.clusters.get(&id)?;
            let lacks_policy = shard
                .export
                .spec
                .as_ref()
                .is_ok_and(|spec| spec.protection.missing_policy(required_policy).is_some());
            Some(ServiceExporter {
                cluster,
                shard,
                counted: check_export_visible(shard, id, importer),
                lacks_policy,
                is_outside_grant: id != importer.id && !cluster.may_serve(service),
            })
        })
        .collect();
    exporters.sort_by_key(|e| (e.shard.observed, &e.cluster.name));
    exporters
}

/// Returns the locality of an endpoint or gateway, or else its cluster's default. The two are never mixed, because a zone
/// belongs to its region. An empty name counts as unset: agents of the first version publish one for a node with an empty
/// label.
pub(crate) fn effective_locality(own: &Locality, default: &Locality) -> Locality {
    let named = |name: &Option<TopologyName>| name.clone().filter(|name| !name.as_str().is_empty());
    let normalize = |target: &Locality| Locality { region: named(&target.region), zone: named(&target.zone) };
    Some(normalize(own)).filter(|own| *own != Locality::default()).unwrap_or_else(|| normalize(default))
}
