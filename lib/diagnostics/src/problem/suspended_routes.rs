//! Problems for agents before 0.5, which suspend federation-wide objects while the cluster that sends them is lost.

use super::context::DiagnosisContext;
use super::copies::full_name;
use super::formatting::{list, quote_untrusted};
use super::{AffectedObject, Code, Problem, ProblemSeverity, limit};
use sealane_core::diagnostics::route_coverage::RouteGap;
use sealane_core::model::routing::FederatedRouting;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Cluster, LaneVerdict};
use sealane_core::view::{ViewItem, ViewKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the loss of one sender suspends.
#[derive(Default)]
struct Suspension<'a> {
    importers: BTreeSet<&'a ClusterName>,
    services: BTreeMap<&'a ServiceKey, Arc<FederatedRouting>>,
}

pub(super) fn find(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let state = context.facts.state;
    // One importer's view stands for all, so that the cost does not grow with their number.
    let mut received = BTreeMap::new();
    let mut by_sender: BTreeMap<&ClusterName, Suspension<'_>> = BTreeMap::new();
    for (importer, summary, _) in context.summaries().filter(|(_, summary, _)| summary.capabilities.is_none())
    {
        let reports = summary.route_coverage.iter().flatten();
        for report in reports.filter(|report| report.gaps.contains(&RouteGap::NotApplied)) {
            let service = &report.service;
            if !state.exporters(service).any(|exporter| is_lost(context, importer, exporter.cluster)) {
                continue;
            }
            let routing = received.entry(service).or_insert_with(|| routing_of(context, importer, service));
            let Some(routing) = routing else { continue };
            if let Some(sender) =
                state.cluster_named(&routing.cluster).filter(|sender| is_lost(context, importer, sender))
            {
                let suspension = by_sender.entry(&sender.name).or_default();
                suspension.importers.insert(&importer.name);
                suspension.services.insert(service, Arc::clone(routing));
            }
        }
    }
    limit::worst(by_sender.iter().map(|(sender, suspension)| problem(sender, suspension)).collect())
}

fn routing_of(
    context: &DiagnosisContext<'_>,
    importer: &Cluster,
    service: &ServiceKey,
) -> Option<Arc<FederatedRouting>> {
    match context.computation.item(importer.id, &ViewKey::Import(service.clone()))? {
        ViewItem::Import(import) => import.routing.clone(),
        _ => None,
    }
}

fn is_lost(context: &DiagnosisContext<'_>, importer: &Cluster, sender: &Cluster) -> bool {
    let is_lane_down = importer.lanes.get(&sender.id).is_some_and(|lane| lane.verdict == LaneVerdict::Down);
    let lacks_gateway =
        sender.network != importer.network && !sender.gateways.iter().any(|gateway| gateway.ready);
    importer.id != sender.id && (is_lane_down || lacks_gateway || !context.is_usable(sender.id))
}

fn problem(sender: &ClusterName, suspension: &Suspension<'_>) -> Problem {
    let importers = list(&suspension.importers);
    let objects = suspension.services.iter().flat_map(|(service, routing)| {
        routing.objects.iter().map(move |object| quote_untrusted(&full_name(service, object)))
    });
    Problem {
        code: Code::RoutesSuspended,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(sender.clone()),
        since: None,
        affected_services: suspension.services.keys().copied().cloned().collect(),
        affects: format!(
            "in {importers}: calls to {} go without their federation-wide routes and policies",
            list(suspension.services.keys())
        ),
        message: format!(
            "the agent of {importers} is older than 0.5, and suspends {} while {sender} is unreachable",
            list(BTreeSet::from_iter(objects))
        ),
        next_step: format!(
            "upgrade the agent of {importers}, or restore {sender}. If another exporter has equal copies, \
             `sealane cluster transfer {sender} OTHER` makes it the sender"
        ),
    }
}
