//! `POST /explain`: which rule takes a request, and why the others do not. The calling cluster's agent answers, because only
//! it knows that cluster's own routes.

use super::cluster::find_cluster;
use super::routes::{ask_agents, json_body, limited};
use super::service::{ImporterQuery, key};
use super::{ApiErrorResponse, ApiJson, ReadContext};
use crate::context::ServerContext;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{Path, Query, State};
use axum::http::Uri;
use sealane_api as api;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_api::routes::{ExplainedRequest, RequestExplanation};

/// Matches a request against the routes that a cluster has for a service. No request is sent.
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
    let request: ExplainedRequest = json_body(body)?;
    if !request.path.starts_with('/') {
        return Err(ApiErrorResponse::invalid("path: must start with /"));
    }
    let query = limited(RouteQuery::Explain { service: key(&path)?.to_string(), request })?;
    let (caller, freshness) = {
        let reading = ReadContext::begin(&serving, &uri).await?;
        (find_cluster(&reading, from.cluster()?)?, reading.freshness)
    };
    let answers = ask_agents(&serving, vec![(caller.id, query)]).await?.remove(&caller.id);
    let failed = |why: &str| ApiErrorResponse::not_found(format!("cluster {}: {why}", caller.name));
    match answers.transpose().map_err(|why| failed(&why))?.and_then(|mut answers| answers.pop()) {
        Some(RouteAnswer::Explain(routes)) => {
            Ok(ApiJson(RequestExplanation { freshness, from: caller.name.to_string(), routes }))
        }
        _ => Err(failed("its agent sent a response to another query")),
    }
}
