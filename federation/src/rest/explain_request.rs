//! `POST /explain`: which rule takes a request, and why the others do not. The calling cluster's agent answers, because only
//! it knows that cluster's own routes. The agents of the called clusters then check their AccessPolicies.

use super::callers::{CallerEjections, access_queries, checked_caller, invalid_caller, join_access};
use super::cluster::find_cluster;
use super::routes::{AgentError, ask_each, ask_one, json_body, limited};
use super::service::{ImporterQuery, key};
use super::{ApiErrorResponse, ApiJson, ReadContext};
use crate::context::ServerContext;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{Path, Query, State};
use axum::http::Uri;
use sealane_api as api;
use sealane_api::access::CheckedCaller;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_api::routes::{BackendShare, ExplainedRequest, MatchedRoutes, RequestExplanation};
use sealane_core::diagnostics::requests::flows;
use sealane_core::identity::SpiffeId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most callers that are checked if the request names none.
const MAX_SEEN_CALLERS: usize = 20;

/// Matches a request against the routes that a cluster has for a service, and against the AccessPolicies of the called pods. No request is sent.
#[utoipa::path(post, path = "/api/v1/explain/{namespace}/{name}", tag = "explain", request_body = ExplainedRequest,
    params(("namespace" = String, Path, description = "The service's namespace"),
           ("name" = String, Path, description = "The service's name"), ImporterQuery, super::openapi::ConsistentParam),
    responses((status = 200, body = RequestExplanation), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn explain_request(
    State(serving): State<ServerContext>,
    uri: Uri,
    Path(path): Path<(String, String)>,
    Query(from): Query<ImporterQuery>,
    body: Result<Bytes, BytesRejection>,
) -> Result<ApiJson<RequestExplanation>, ApiErrorResponse> {
    let mut request: ExplainedRequest = json_body(body)?;
    if !request.path.starts_with('/') {
        return Err(ApiErrorResponse::invalid("path: must start with /"));
    }
    let service = key(&path)?;
    let (cluster, state, freshness) = {
        let reading = ReadContext::begin(&serving, &uri).await?;
        (find_cluster(&reading, from.cluster()?)?, reading.state, reading.freshness)
    };
    // Released agents refuse a request that has this field.
    let named = request
        .caller
        .take()
        .map(|name| checked_caller(&cluster, &name).ok_or_else(|| invalid_caller(&cluster)))
        .transpose()?;
    request.caller_namespace = request.caller_namespace.or_else(|| namespace_of(named.as_ref()?));
    let collected = serving.summaries.collect().await;
    let ejections = CallerEjections::of(&state, &collected, &cluster.name);
    let query = RouteQuery::Explain {
        service: service.to_string(),
        request: request.clone(),
        ejections: ejections.counts(),
    };
    let answer = ask_one(&serving, &cluster.name, Arc::unwrap_or_clone(limited(query)?)).await;
    let Ok(RouteAnswer::Explain(mut routes)) = answer else {
        return Err(answer.err().unwrap_or(AgentError::OtherQuery).response(&cluster.name));
    };
    let callers = named.map(|caller| vec![caller]).unwrap_or_else(|| {
        let flows = flows(collected.requests(&state));
        let own = flows
            .iter()
            .filter(|flow| flow.from_cluster == Some(&cluster.name) && flow.edge.service == service);
        select_callers(
            own.filter_map(|flow| checked_caller(&cluster, flow.from_workload)).collect(),
            &request,
            &mut routes,
        )
    });
    let queries = access_queries(backends(&routes), &request.method, &request.path, &callers);
    let access = join_access(ask_each(&serving, queries).await);
    routes.notes.extend(access.notes);
    if lacks_targets(&routes) {
        routes.notes.push(format!(
            "AccessPolicies and ejections were not checked: upgrade the agent of {}",
            cluster.name
        ));
    }
    let ejections = ejections
        .rows(&backends(&routes).filter_map(|it| Some(it.target.as_ref()?.service.as_str())).collect());
    Ok(ApiJson(RequestExplanation {
        freshness,
        from: cluster.name.to_string(),
        routes,
        access: access.checks,
        ejections,
    }))
}

fn namespace_of(caller: &CheckedCaller) -> Option<String> {
    Some(SpiffeId::parse(&caller.spiffe_id).ok()?.caller()?.0.to_string())
}

fn backends(routes: &MatchedRoutes) -> impl Iterator<Item = &BackendShare> {
    routes.ports.iter().chain(&routes.unrouted_ports).flat_map(|port| &port.backends)
}

/// Whether the answer is that of a released agent, which does not name the services that get the request.
fn lacks_targets(routes: &MatchedRoutes) -> bool {
    routes.ports.is_empty() && routes.unrouted_ports.is_empty()
        || backends(routes).any(|backend| backend.target.is_none() && backend.response.is_none())
}

/// The seen callers to which the explained routes apply. The notes of `routes` say who is left out.
fn select_callers(
    seen: BTreeSet<CheckedCaller>,
    request: &ExplainedRequest,
    routes: &mut MatchedRoutes,
) -> Vec<CheckedCaller> {
    let consumers = &routes.consumer_namespaces;
    let applies = |caller: &CheckedCaller| match &request.caller_namespace {
        Some(_) => namespace_of(caller) == request.caller_namespace,
        None => namespace_of(caller).is_none_or(|namespace| !consumers.contains(&namespace)),
    };
    let mut callers: Vec<_> = seen.into_iter().filter(applies).collect();
    let more = callers.split_off(callers.len().min(MAX_SEEN_CALLERS)).len();
    routes
        .notes
        .extend((more > 0).then(|| format!("{more} more callers were not checked: name one with --caller")));
    if request.caller_namespace.is_none() && !consumers.is_empty() {
        let names = consumers.join(", ");
        routes
            .notes
            .push(format!("callers in {names} have routes of their own: see them with --caller-namespace"));
    }
    callers
}
