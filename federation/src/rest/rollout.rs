//! `/rollout`: whether objects or a revision are in force in every cluster and proxy. `sealane wait` polls it.
//!
//! Invariant: every object of a request has a check, or is listed as skipped.

mod documents;
mod exports;
mod verdict;

use super::routes::{ask_agents, importers, json_body, limited};
use super::{ApiErrorResponse, ApiJson, ReadContext};
use crate::context::ServerContext;
use crate::summaries::ReplicaAnswers;
use axum::body::Bytes;
use axum::extract::{State, rejection::BytesRejection};
use axum::http::Uri;
use documents::{RequestedObjects, is_always_sealanes, nothing_to_check};
use sealane_api as api;
use sealane_api::agent_routes::{GatewayController, RouteAnswer, RoutingDocument};
use sealane_api::routes::{
    LaggingProxies, ObjectAbsence, Rollout, RolloutCheck, RolloutRequest, RolloutState, SkipReason,
    SkippedSubject,
};
use sealane_core::command::ROUTES_VERSION;
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Revision;
use std::collections::{BTreeMap, BTreeSet};
use verdict::{ClusterReport, RolloutFacts};

/// Checks whether objects or a revision are in force. It asks the agents, and changes nothing.
#[utoipa::path(post, path = "/api/v1/rollout", tag = "status", request_body = RolloutRequest,
    params(super::openapi::ConsistentParam),
    responses((status = 200, body = Rollout), (status = "4XX", body = api::ApiError), (status = 503, body = api::ApiError)))]
pub(super) async fn rollout(
    State(serving): State<ServerContext>,
    uri: Uri,
    body: Result<Bytes, BytesRejection>,
) -> Result<ApiJson<Rollout>, ApiErrorResponse> {
    let request: RolloutRequest = json_body(body)?;
    let requested = RequestedObjects::of(&request).map_err(ApiErrorResponse::invalid)?;
    let revision = request.revision.as_deref().map(str::parse::<Revision>).transpose();
    let revision = revision.map_err(|error| ApiErrorResponse::invalid(format!("revision: {error}")))?;
    let query = limited(requested.query(request.revision.clone()))?;
    let counts = requested.counts();
    let RequestedObjects { documents, mut skipped } = requested;
    let (state, freshness, source, ignored) = {
        let reading = ReadContext::begin(&serving, &uri).await?;
        let find =
            |name: &String| super::cluster::find_cluster(&reading, name).map(|cluster| cluster.name.clone());
        let source = request.cluster.as_ref().map(find).transpose()?;
        let ignored: BTreeSet<ClusterName> =
            request.ignore_clusters.iter().map(find).collect::<Result<_, _>>()?;
        (reading.state, reading.freshness, source, ignored)
    };
    let checked = || state.clusters.values().filter(|cluster| !ignored.contains(&cluster.name));
    let first =
        checked().filter(|c| revision.is_some() || source.as_ref().is_none_or(|source| *source == c.name));
    let mut answers =
        ask_agents(&serving, first.map(|cluster| (cluster.id, query.clone())).collect()).await?;
    let mut receivers: BTreeMap<String, (ClusterName, Vec<ClusterName>)> = BTreeMap::new();
    for service in travelling_services(&answers) {
        let Some(owner) = state.service_config(&service).owner.map(|owner| owner.cluster) else { continue };
        let names = importers(&state, &service, owner.id).into_iter().map(|cluster| cluster.name.clone());
        let names = names.filter(|name| !ignored.contains(name)).collect();
        receivers.insert(service.to_string(), (owner.name.clone(), names));
    }
    let exporters = checked().filter(|cluster| source.as_ref().is_none_or(|source| *source == cluster.name));
    let exports = exports::stored_exports(
        &state,
        &documents,
        &exporters.map(AsRef::as_ref).collect::<Vec<_>>(),
        &ignored,
    );
    let mut needed: BTreeSet<&ClusterName> = receivers.values().flat_map(|(_, names)| names).collect();
    needed.extend(exports.values().flat_map(|export| export.imports.keys()));
    let rest =
        checked().filter(|cluster| needed.contains(&cluster.name) && !answers.contains_key(&cluster.id));
    let rest = rest.map(|cluster| (cluster.id, query.clone())).collect();
    answers.extend(ask_agents(&serving, rest).await?);
    let collected = serving.summaries.collect().await;
    let report = |(id, answers): (ClusterId, ReplicaAnswers)| {
        let summary = collected.clusters.get(&id).and_then(|cluster| cluster.summary.as_ref());
        let mut disconnected = LaggingProxies::default();
        for proxy in
            summary.iter().flat_map(|(summary, _)| &summary.proxies).filter(|p| p.disconnected_ms.is_some())
        {
            disconnected.push(proxy.pod.clone(), "it is not connected to its agent".to_owned());
        }
        Some((state.clusters.get(&id)?.name.clone(), ClusterReport::new(answers, counts, disconnected)))
    };
    let controllers = Vec::from_iter((0..documents.len()).map(|at| gateway_controller(&answers, at)));
    let facts = RolloutFacts {
        silent_exporters: silent_exporters(&state, &answers),
        reports: answers.into_iter().filter_map(report).collect(),
        receivers,
        exports,
        source,
        generation: request.generation,
        stores_routes: serving.supports(ROUTES_VERSION),
    };
    let mut checks =
        check_documents(&facts, &documents, &controllers, &mut skipped).map_err(ApiErrorResponse::invalid)?;
    checks.extend(revision.into_iter().flat_map(|revision| facts.check_revision(revision)));
    skipped.extend(facts.unchecked_clusters(&checks));
    let worst = checks.iter().map(|check| check.state).fold(RolloutState::InForce, Ord::max);
    Ok(ApiJson(Rollout { freshness, state: worst, checks, skipped: Some(skipped) }))
}

fn silent_exporters(
    state: &sealane_core::state::State,
    answers: &BTreeMap<ClusterId, ReplicaAnswers>,
) -> BTreeMap<ClusterName, BTreeSet<String>> {
    let namespaces = |id: &ClusterId| {
        let all = state.services_of(*id).map(|service| service.namespace.to_string());
        Some((state.clusters.get(id)?.name.clone(), all.collect()))
    };
    answers.iter().filter(|(_, answer)| answer.is_err()).filter_map(|(id, _)| namespaces(id)).collect()
}

/// Who controls the Gateways of the document at position `at`, by the answers of all clusters.
fn gateway_controller(answers: &BTreeMap<ClusterId, ReplicaAnswers>, at: usize) -> GatewayController {
    let reported = answers.values().flatten().flatten().filter_map(|answer| match answer {
        RouteAnswer::Rollout(replica) => {
            Some(replica.objects.get(at).map_or(GatewayController::Unknown, |it| it.gateway))
        }
        _ => None,
    });
    let silent = answers.values().any(Result::is_err).then_some(GatewayController::Unknown);
    reported.chain(silent).max().unwrap_or_default()
}

/// Checks Sealane's documents, or without any, those whose Gateway may still become Sealane's. Adds the others to `skipped`.
fn check_documents(
    facts: &RolloutFacts,
    documents: &[RoutingDocument],
    controllers: &[GatewayController],
    skipped: &mut Vec<SkippedSubject>,
) -> Result<Vec<RolloutCheck>, String> {
    let skip_reason = |(document, controller): (&RoutingDocument, &GatewayController)| match controller {
        _ if is_always_sealanes(document) => None,
        GatewayController::Sealane => None,
        GatewayController::Missing => Some(SkipReason::GatewayNotFound),
        GatewayController::Unknown => Some(SkipReason::ControllerUnknown),
        GatewayController::Other => Some(SkipReason::OtherController),
        GatewayController::NotApplicable => Some(SkipReason::Unused),
    };
    let reasons = Vec::from_iter(documents.iter().zip(controllers).map(skip_reason));
    let (has_own, mut checks) = (reasons.contains(&None), Vec::new());
    for (at, (document, reason)) in documents.iter().zip(reasons).enumerate() {
        let absence = match reason {
            None => None,
            Some(SkipReason::ControllerUnknown) if !has_own => None,
            Some(SkipReason::GatewayNotFound) if !has_own => Some(ObjectAbsence::GatewayNotFound),
            Some(reason) => {
                skipped.push(SkippedSubject { subject: document.to_string(), reason });
                continue;
            }
        };
        let found = facts.check_object(at, document).into_iter();
        checks.extend(found.map(|check| RolloutCheck { absence: absence.or(check.absence), ..check }));
    }
    if checks.is_empty() && !documents.is_empty() { Err(nothing_to_check(skipped)) } else { Ok(checks) }
}

/// The services with whose exports the reported objects travel.
fn travelling_services(answers: &BTreeMap<ClusterId, ReplicaAnswers>) -> BTreeSet<ServiceKey> {
    let objects = answers.values().flatten().flatten().flat_map(|answer| match answer {
        RouteAnswer::Rollout(replica) => replica.objects.as_slice(),
        _ => &[],
    });
    let services = objects.flat_map(|object| &object.own).flat_map(|own| &own.travels_with);
    services.filter_map(|service| ServiceKey::parse(service).ok()).collect()
}

#[cfg(test)]
mod tests;
