//! Candidate selection: evaluates every endpoint and gateway of a service's exporters for one importer.

use super::import_relation::{Uncounted, counts, shuns, wants};
use super::{Computation, endpoints, imports};
use crate::compute::liveness;
use crate::compute::reachability::{Front, Ground, access, reach};
use crate::compute::report::{ExportReport, NO_NAMESPACE, NotImported, Outcome, Rejection, ServiceReport};
use crate::model::endpoint::Locality;
use crate::model::service::{ServiceType, Traffic};
use crate::name::{ClusterName, ServiceKey, TopologyName};
use crate::state::{Cluster, Shard, State};
use crate::view::{Candidate, Import, Unreached};
use std::collections::BTreeMap;

/// One exporter of the service.
pub(super) struct Exporter<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) shard: &'a Shard,
    pub(super) counted: Result<(), Uncounted>,
}

struct Weighed<'a> {
    not_imported: Option<NotImported>,
    merged: Option<imports::Merged>,
    exporters: Vec<Exporter<'a>>,
    places: Vec<endpoints::Weighed<'a>>,
}

/// Computes the import, or `None` if the cluster does not import the service.
pub(super) fn import(
    computation: &Computation<'_>,
    importer: &Cluster,
    service: &ServiceKey,
) -> Option<Import> {
    // Exit early: most clusters do not import most services.
    if !wants(importer, &service.namespace) {
        return None;
    }
    let weighed = weigh(computation, importer, service);
    let merged = weighed.merged.filter(|_| weighed.not_imported.is_none())?;
    let unreached = unreached(&weighed.places);
    let candidates = chosen(weighed.places);
    let spec = merged.spec;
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
    })
}

/// The exporters that yield no candidate although their endpoints are, or may be, ready.
fn unreached(places: &[endpoints::Weighed<'_>]) -> BTreeMap<ClusterName, Unreached> {
    let mut unreached: BTreeMap<ClusterName, Unreached> = BTreeMap::new();
    for place in places {
        let why = match place.outcome {
            Outcome::Rejected(Rejection::NoGateway) => Unreached::NoGateway,
            Outcome::Rejected(Rejection::NoPort) => Unreached::NoPort,
            Outcome::Rejected(Rejection::ClusterWithdrawn) => Unreached::ClusterWithdrawn,
            Outcome::Rejected(Rejection::NotCarried) => Unreached::NotTcp,
            Outcome::Rejected(Rejection::NoBundle) => Unreached::NoBundle,
            Outcome::Rejected(Rejection::Stray | Rejection::OwnMachine) => Unreached::NotAllowed,
            _ => continue,
        };
        // Prefer `NoGateway`: an endpoint with the right port lacks only a gateway.
        unreached.entry(place.cluster().clone()).and_modify(|known| *known = why.min(*known)).or_insert(why);
    }
    if !unreached.is_empty() {
        for place in places.iter().filter(|place| matches!(place.outcome, Outcome::Chosen(_))) {
            unreached.remove(place.cluster());
        }
    }
    unreached
}

fn chosen(places: Vec<endpoints::Weighed<'_>>) -> Vec<Candidate> {
    let mut candidates: Vec<Candidate> = places
        .into_iter()
        .filter_map(|place| match place.outcome {
            Outcome::Chosen(candidate) => Some(candidate),
            Outcome::BehindGateway | Outcome::Rejected(_) => None,
        })
        .collect();
    candidates.sort();
    candidates
}

/// Computes the report on one service.
pub(super) fn report(
    computation: &Computation<'_>,
    importer: &Cluster,
    service: &ServiceKey,
) -> ServiceReport {
    let state = computation.state();
    let weighed = weigh(computation, importer, service);
    let bar = weighed.not_imported.as_ref().and_then(|why| importers_bar(why, importer, service));
    let export = |exporter: &Exporter<'_>| ExportReport {
        cluster: exporter.cluster.name.clone(),
        observed: exporter.shard.observed,
        counted: match (&bar, &exporter.counted) {
            (Some(sentence), _) => Err(sentence.clone()),
            (None, Err(why)) => Err(why.sentence(&exporter.cluster.name, &importer.name)),
            (None, Ok(())) => Ok(()),
        },
        liveness: liveness::verdict(state, exporter.cluster.id),
    };
    let import = import(computation, importer, service);
    let grounded = import.as_ref().map(|import| (import, ground(state, importer, import)));
    let decision = |place: endpoints::Weighed<'_>| {
        let access = match (&grounded, &place.outcome) {
            (Some((import, ground)), Outcome::Chosen(candidate)) => Some(access(import, candidate, ground)),
            _ => None,
        };
        place.decision(access)
    };
    ServiceReport {
        service: service.clone(),
        importer: importer.name.clone(),
        revision: state.meta.revision,
        exports: weighed.exporters.iter().map(export).collect(),
        not_imported: weighed.not_imported,
        conflicts: weighed.merged.map(|merged| merged.conflicts).unwrap_or_default(),
        traffic: import.as_ref().and_then(|import| Traffic::chosen(&import.annotations)),
        headless: import.as_ref().is_some_and(|import| import.service_type == ServiceType::Headless),
        front: front(importer),
        reach: grounded.as_ref().map(|(import, ground)| reach(import, ground)),
        decisions: weighed.places.into_iter().map(decision).collect(),
    }
}

/// Only agents in Kubernetes state a cluster UID, so a UID implies kube-proxy.
fn front(importer: &Cluster) -> Front {
    if importer.uid.is_some() { Front::KubeProxy } else { Front::Sidecars }
}

/// The facts that decide whether a cluster's clients can reach the candidates of an import.
pub(super) fn ground(state: &State, importer: &Cluster, import: &Import) -> Ground {
    let has_gateway = |other: &Cluster| other.probes.iter().any(|probe| !shuns(importer, probe));
    let stands_in = |name: &ClusterName| state.cluster_named(name).is_some_and(|other| has_gateway(other));
    // The importer's own gateways call other networks for its clients without a sidecar.
    let doors = importer.gateways.iter().any(|gateway| gateway.ready && gateway.weight > 0);
    Ground::of(import, front(importer), stands_in).with_doors(doors)
}

/// Explains why this importer gets no export of the service at all.
fn importers_bar(why: &NotImported, importer: &Cluster, service: &ServiceKey) -> Option<String> {
    let (name, namespace) = (&importer.name, &service.namespace);
    match why {
        NotImported::NoExport => None,
        NotImported::NoNamespace => {
            Some(format!("cluster {name} does not import into the namespace {namespace}: {NO_NAMESPACE}"))
        }
        NotImported::NotGranted => {
            let grant = &importer.imports;
            Some(format!(
                "the import grant \"{grant}\" of cluster {name} does not cover the namespace {namespace}"
            ))
        }
    }
}

/// The reason why an importer does not import a service, or `None` if it does. `exported` says whether any export is
/// available to this importer.
pub(super) fn not_imported(importer: &Cluster, service: &ServiceKey, exported: bool) -> Option<NotImported> {
    if !exported {
        Some(NotImported::NoExport)
    } else if !importer.interest.contains(&service.namespace) {
        Some(NotImported::NoNamespace)
    } else if !importer.imports.covers(&service.namespace) {
        Some(NotImported::NotGranted)
    } else {
        None
    }
}

fn weigh<'a>(computation: &Computation<'a>, importer: &'a Cluster, service: &ServiceKey) -> Weighed<'a> {
    let state = computation.state();
    let exporters = exporters(computation, importer, service);
    let merged = imports::merge_all(state, service, |id, shard| counts(shard, id, importer).is_ok());
    let not_imported = not_imported(importer, service, merged.is_some());
    let admitted = merged.as_ref().filter(|_| not_imported.is_none());
    let places = exporters
        .iter()
        .flat_map(|e| endpoints::weigh(computation, importer, e, admitted.map(|m| &m.spec)))
        .collect();
    Weighed { not_imported, merged, exporters, places }
}

/// Every exporter of a service, oldest export first.
fn exporters<'a>(
    computation: &Computation<'a>,
    importer: &Cluster,
    service: &ServiceKey,
) -> Vec<Exporter<'a>> {
    let state = computation.state();
    let mut exporters: Vec<Exporter<'a>> = state
        .shards_of(service)
        .filter_map(|(id, shard)| {
            let cluster = state.clusters.get(&id)?;
            Some(Exporter { cluster, shard, counted: counts(shard, id, importer) })
        })
        .collect();
    exporters.sort_by_key(|e| (e.shard.observed, &e.cluster.name));
    exporters
}

/// Returns a target's own locality, or else its cluster's default. The two are never mixed, because a zone belongs to its
/// region. An empty name counts as unset: agents of the first version publish one for a node with an empty label.
pub(crate) fn effective(own: &Locality, default: &Locality) -> Locality {
    let named = |name: &Option<TopologyName>| name.clone().filter(|name| !name.as_str().is_empty());
    let known = |place: &Locality| Locality { region: named(&place.region), zone: named(&place.zone) };
    Some(known(own)).filter(|own| *own != Locality::default()).unwrap_or_else(|| known(default))
}
