//! `/rollout`: whether routes, policies or a revision are in force in every cluster and proxy. `sealane wait` polls it.

mod verdict;

use super::routes::{ask_agents, concerns_mesh, document, importers, json_body, limited};
use super::what_if::parse_documents;
use super::{ApiErrorResponse, ApiJson, ReadContext};
use crate::context::ServerContext;
use crate::summaries::ReplicaAnswers;
use axum::body::Bytes;
use axum::extract::{State, rejection::BytesRejection};
use axum::http::Uri;
use sealane_api as api;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery, RoutingDocument};
use sealane_api::routes::{LaggingProxies, Rollout, RolloutRequest, RolloutState};
use sealane_core::compute::routing_owner;
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_core::time::Revision;
use sealane_route::kind::ObjectKind;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use verdict::{ClusterReport, RolloutFacts};

/// Checks whether routes, TrafficPolicies or a revision are in force. It asks the agents, and changes nothing.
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
    let wanted = checked_documents(&documents, &answers);
    let facts = RolloutFacts {
        silent_exporters: silent_exporters(&state, &answers),
        reports: answers.into_iter().filter_map(report).collect(),
        receivers,
        source,
        generation: request.generation,
        stores_routes: serving.supports_routes(),
    };
    let mut checks: Vec<_> = wanted.into_iter().flat_map(|(at, d)| facts.check_object(at, d)).collect();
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

/// The documents to check, with their positions. No agent reports the route of another controller's Gateway, so it is skipped.
/// If that leaves nothing, their Gateway may be new, and all are checked.
fn checked_documents<'a>(
    documents: &'a [RoutingDocument],
    answers: &BTreeMap<ClusterId, ReplicaAnswers>,
) -> Vec<(usize, &'a RoutingDocument)> {
    let has_gateway = |at: usize| {
        answers.values().flatten().flatten().any(|answer| {
            matches!(answer, RouteAnswer::Rollout(replica) if replica.objects.get(at).is_some_and(|object| object.has_gateway))
        })
    };
    let all = documents.iter().enumerate();
    let own =
        Vec::from_iter(all.clone().filter(|(at, document)| concerns_mesh(document) || has_gateway(*at)));
    if own.is_empty() { all.collect() } else { own }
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
        let found = items.filter_map(|object| document(object).transpose()).collect::<Result<Vec<_>, _>>()?;
        if found.is_empty() {
            return Err("the file has no route and no TrafficPolicy".to_owned());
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
    let invalid = || {
        let kinds = ObjectKind::ALL.map(|kind| kind.as_str().to_lowercase()).join(", ");
        format!("{text:?} is not KIND/NAMESPACE/NAME, where KIND is one of {kinds}")
    };
    let [kind, namespace, name] = text.split('/').collect::<Vec<_>>()[..] else { return Err(invalid()) };
    let kind = ObjectKind::ALL.into_iter().find(|known| known.as_str().eq_ignore_ascii_case(kind));
    Ok(RoutingDocument {
        kind: kind.filter(|_| !name.is_empty()).ok_or_else(invalid)?.as_str().to_owned(),
        namespace: Namespace::parse(namespace).map_err(|error| error.to_string())?.to_string(),
        name: name.to_owned(),
        scope: None,
        spec: None,
    })
}

#[cfg(test)]
mod tests;
