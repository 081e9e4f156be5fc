//! Which callers of the importing clusters a travelling route misses. Importers report it in their summaries, and the servers
//! pass it on to the exporter, for its conditions.

use super::summary::ClusterHealthSummary;
use crate::compute::compute_item;
use crate::identity::ClusterId;
use crate::name::{ClusterName, ServiceKey};
use crate::state::State;
use crate::text::name_list;
use crate::view::{ViewItem, ViewKey};
use std::collections::{BTreeMap, BTreeSet};

/// The most services in one report to an exporter.
pub const MAX_COVERED_SERVICES: usize = 1_000;

/// Why the objects of an export miss callers in an importing cluster. Later variants are worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RouteGap {
    /// Pods without a sidecar reach endpoints without crossing a gateway that has the objects.
    CallersWithoutProxy,
    /// The cluster refuses the objects, or has its own.
    Overridden,
    /// The cluster has not reported on them.
    NotReported,
    /// An object is invalid there, lacks a backend, or an agent before 0.5 has suspended it.
    NotApplied,
    /// Some proxies are too old for routes.
    OutdatedProxies,
    /// The agent is too old for routes.
    OutdatedAgent,
}

impl RouteGap {
    fn describe(self, clusters: &str) -> String {
        match self {
            RouteGap::CallersWithoutProxy => {
                format!("In {clusters}, calls of pods without a sidecar may cross no proxy")
            }
            RouteGap::Overridden => {
                format!("In {clusters}, local objects or a namespace label override objects of this export")
            }
            RouteGap::NotReported => format!("No report from {clusters}"),
            RouteGap::NotApplied => {
                format!("In {clusters}, objects of this export do not apply: see `sealane status`")
            }
            RouteGap::OutdatedProxies => format!("In {clusters}, some proxies are too old for routes"),
            RouteGap::OutdatedAgent => format!("In {clusters}, the agent is too old for routes"),
        }
    }
}

/// An importer's report on the objects that it received with one import.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteCoverage {
    /// The import.
    pub service: ServiceKey,
    /// Empty if the objects apply to all callers.
    pub gaps: BTreeSet<RouteGap>,
}

/// The reports of all importers on the objects of one export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImporterCoverage {
    /// The export.
    pub service: ServiceKey,
    /// The worst gap of any importer.
    pub worst: Option<RouteGap>,
    /// Names the clusters for each gap.
    pub message: String,
}

/// The services whose routes or policies the importers get from `exporter`.
pub fn services_with_routes(state: &State, exporter: ClusterId) -> impl Iterator<Item = &ServiceKey> {
    let sends = move |service: &&ServiceKey| {
        let (config, own) = (state.service_config(service), state.exporter(service, exporter));
        config.objects().any(|object| own.is_some_and(|own| own.copy_of(object).is_some()))
    };
    state.service_index.routed_by(exporter).filter(sends).take(MAX_COVERED_SERVICES)
}

/// The coverage of each export of `exporter` that has routes or a policy.
pub fn importer_coverage<'a>(
    state: &State,
    exporter: ClusterId,
    summary_of: impl Fn(ClusterId) -> Option<&'a ClusterHealthSummary>,
) -> Vec<ImporterCoverage> {
    let of_service = |service: &ServiceKey| {
        let ViewItem::Export(status) = compute_item(state, exporter, &ViewKey::Export(service.clone()))?
        else {
            return None;
        };
        let mut clusters: BTreeMap<RouteGap, Vec<&ClusterName>> = BTreeMap::new();
        for importer in &status.importers {
            let summary = state.cluster_named(importer).and_then(|cluster| summary_of(cluster.id));
            gaps_of(summary, service)
                .into_iter()
                .for_each(|gap| clusters.entry(gap).or_default().push(importer));
        }
        let sentence = |(gap, names): (&RouteGap, &Vec<&ClusterName>)| {
            gap.describe(&name_list(names.iter().map(|name| name.as_str())))
        };
        let message = match clusters.is_empty() {
            true => "Applies to the callers of every importing cluster".to_owned(),
            false => clusters.iter().rev().map(sentence).collect::<Vec<_>>().join(". "),
        };
        Some(ImporterCoverage {
            service: service.clone(),
            worst: clusters.keys().next_back().copied(),
            message,
        })
    };
    services_with_routes(state, exporter).filter_map(of_service).collect()
}

fn gaps_of(summary: Option<&ClusterHealthSummary>, service: &ServiceKey) -> BTreeSet<RouteGap> {
    let Some(summary) = summary else { return [RouteGap::NotReported].into() };
    let Some(reports) = &summary.route_coverage else { return [RouteGap::OutdatedAgent].into() };
    let mut reports = reports.iter().filter(|report| report.service == *service).peekable();
    match reports.peek() {
        Some(_) => reports.flat_map(|report| report.gaps.iter().copied()).collect(),
        None => [RouteGap::NotReported].into(),
    }
}
