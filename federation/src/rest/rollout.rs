//! `/rollout`: whether routes, policies or a revision are in force in every cluster and proxy. `sealane wait` polls it.

mod verdict;

use super::routes::{ask_agents, concerns_mesh, document, document_of_kind, importers, json_body, limited};
use super::what_if::parse_documents;
use super::{ApiErrorResponse, ApiJson, ReadContext};
use crate::context::ServerContext;
use crate::summaries::ReplicaAnswers;
use axum::body::Bytes;
use axum::extract::{State, rejection::BytesRejection};
use axum::http::Uri;
use sealane_api as api;
use sealane_api::agent_routes::{GatewayController, RouteAnswer, RouteQuery, RoutingDocument};
use sealane_api::routes::{
    LaggingProxies, ObjectAbsence, Rollout, RolloutCheck, RolloutRequest, RolloutState,
};
use sealane_core::compute::routing_owner;
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_core::time::Revision;
use sealane_route::kind::ObjectKind;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use verdict::{ClusterReport, RolloutFacts};

const NOTHING_TO_CHECK: &str = "the file has no route for a Service, a ServiceImport or a Gateway of Sealane, and no TrafficPolicy or EgressPolicy";
const EGRESS_POLICY_KIND: &str = "EgressPolicy";

/// Checks whether routes, TrafficPolicies, EgressPolicies or a revision are in force. It asks the agents, and changes nothing.
#[utoipa::path(post, path = "/api/v1/rollout", tag = "status", request_body = RolloutRequest,
    params(super::openapi::ConsistentParam),
    responses((status = 200, body = Rollout), (status = "4XX", body = api::ApiError), (status = 503, body = api::ApiError)))]
pub(super) async fn rollout(
    State(serving): State<ServerContext>,
    uri: Uri,
    body: Result<Bytes, BytesRejection>,
) -> Result<ApiJson<Rollout>, ApiErrorResponse> {
    let request: RolloutRequest = json_body(body)?;
    let documents = documents(&request).map_err(ApiErrorResponse::invalid)?;
    let revision = request.revision.as_deref().map(str::parse::<Revision>).transpose();
    let revision = revision.map_err(|error| ApiErrorResponse::invalid(format!("revision: {error}")))?;
    let query =
        limited(RouteQuery::Rollout { objects: documents.clone(), revision: request.revision.clone() })?;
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
        let Some(owner) = routing_owner(&state, &service).map(|owner| owner.cluster) else { continue };
        let names = importers(&state, &service, owner.id).into_iter().map(|cluster| cluster.name.clone());
        let names = names.filter(|name| !ignored.contains(name)).collect();
        receivers.insert(service.to_string(), (owner.name.clone(), names));
    }
    let needed: BTreeSet<&ClusterName> = receivers.values().flat_map(|(_, names)| names).collect();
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
        Some((
            state.clusters.get(&id)?.name.clone(),
            ClusterReport::new(answers, documents.len(), disconnected),
        ))
    };
    let controllers = Vec::from_iter((0..documents.len()).map(|at| gateway_controller(&answers, at)));
    let facts = RolloutFacts {
        silent_exporters: silent_exporters(&state, &answers),
        reports: answers.into_iter().filter_map(report).collect(),
        receivers,
        source,
        generation: request.generation,
        stores_routes: serving.supports_routes(),
    };
    let mut checks = check_documents(&facts, &documents, &controllers)?;
    checks.extend(revision.into_iter().flat_map(|revision| facts.check_revision(revision)));
    let worst = checks.iter().map(|check| check.state).fold(RolloutState::InForce, Ord::max);
    Ok(ApiJson(Rollout { freshness, state: worst, checks }))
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
        RouteAnswer::Rollout(replica) => Some(replica.objects.get(at)?.gateway),
        _ => None,
    });
    let silent = answers.values().any(Result::is_err).then_some(GatewayController::Unknown);
    reported.chain(silent).max().unwrap_or_default()
}

/// The positions of the documents to check: Sealane's, or without any, the routes whose Gateway may still become Sealane's.
fn checked_positions(documents: &[RoutingDocument], controllers: &[GatewayController]) -> Vec<usize> {
    use GatewayController::{Missing, Sealane, Unknown};
    let all = 0..documents.len();
    let own =
        Vec::from_iter(all.clone().filter(|&at| concerns_mesh(&documents[at]) || controllers[at] == Sealane));
    if own.is_empty() {
        all.filter(|&at| matches!(controllers[at], Missing | Unknown)).collect()
    } else {
        own
    }
}

fn check_documents(
    facts: &RolloutFacts,
    documents: &[RoutingDocument],
    controllers: &[GatewayController],
) -> Result<Vec<RolloutCheck>, ApiErrorResponse> {
    let positions = checked_positions(documents, controllers);
    if positions.is_empty() && !documents.is_empty() {
        return Err(ApiErrorResponse::invalid(format!(
            "{NOTHING_TO_CHECK}. Its routes belong to another controller"
        )));
    }
    let checks = positions.into_iter().flat_map(|at| {
        let lacks_gateway = !concerns_mesh(&documents[at]) && controllers[at] == GatewayController::Missing;
        let absence = lacks_gateway.then_some(ObjectAbsence::GatewayNotFound);
        let checks = facts.check_object(at, &documents[at]).into_iter();
        checks.map(move |check| RolloutCheck { absence: absence.or(check.absence), ..check })
    });
    Ok(checks.collect())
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

/// The objects that a request names or contains.
fn documents(request: &RolloutRequest) -> Result<Vec<RoutingDocument>, String> {
    let mut documents = request.objects.iter().map(|name| named(name)).collect::<Result<Vec<_>, _>>()?;
    if let Some(text) = &request.manifests {
        let objects = parse_documents(text)?;
        let items = objects.iter().flat_map(|object| match &object["items"] {
            Value::Array(items) => items.as_slice(),
            _ => std::slice::from_ref(object),
        });
        let read = |object: &Value| match object["kind"].as_str() {
            Some(EGRESS_POLICY_KIND) => document_of_kind(object, "sealane.dev/", EGRESS_POLICY_KIND),
            _ => document(object),
        };
        let found = items.filter_map(|object| read(object).transpose()).collect::<Result<Vec<_>, _>>()?;
        if found.is_empty() {
            return Err(NOTHING_TO_CHECK.to_owned());
        }
        documents.extend(found);
    }
    if documents.is_empty() && request.revision.is_none() {
        return Err("nothing to check: give objects, manifests or a revision".to_owned());
    }
    Ok(documents)
}

/// Parses `KIND/NAMESPACE/NAME`. The kind may be in any case.
fn named(text: &str) -> Result<RoutingDocument, String> {
    let kinds =
        Vec::from_iter(ObjectKind::ALL.into_iter().map(ObjectKind::as_str).chain([EGRESS_POLICY_KIND]));
    let invalid = || {
        let kinds = kinds.join(", ").to_lowercase();
        format!("{text:?} is not KIND/NAMESPACE/NAME, where KIND is one of {kinds}")
    };
    let [kind, namespace, name] = text.split('/').collect::<Vec<_>>()[..] else { return Err(invalid()) };
    let kind = kinds.iter().copied().find(|known| known.eq_ignore_ascii_case(kind));
    Ok(RoutingDocument {
        kind: kind.filter(|_| !name.is_empty()).ok_or_else(invalid)?.to_owned(),
        namespace: Namespace::parse(namespace).map_err(|error| error.to_string())?.to_string(),
        name: name.to_owned(),
        scope: None,
        spec: None,
    })
}

#[cfg(test)]
mod tests;
