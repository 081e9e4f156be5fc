//! What the handlers about routes share: the documents of routes and TrafficPolicies, and queries to agents.

use super::ApiErrorResponse;
use crate::context::ServerContext;
use crate::summaries::ReplicaAnswers;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::http::StatusCode;
use sealane_api::ErrorCode;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery, RoutingDocument};
use sealane_api::config_objects::ReportedFinding;
use sealane_core::compute::compute_item;
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_core::state::{Cluster, State};
use sealane_core::view::{ViewItem, ViewKey};
use sealane_diagnostics::problem::confirm_finding;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{SCOPE_ANNOTATION, is_mesh_parent};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most routes and policies in one request.
const MAX_DOCUMENTS: usize = 64;
/// The size limit of a query to an agent.
const MAX_QUERY_BYTES: usize = 512 * 1024;

pub(super) fn json_body<T: DeserializeOwned>(
    body: Result<Bytes, BytesRejection>,
) -> Result<T, ApiErrorResponse> {
    let body = body.map_err(|rejection| ApiErrorResponse::invalid(rejection.body_text()))?;
    serde_json::from_slice(&body).map_err(|error| ApiErrorResponse::invalid(format!("invalid body: {error}")))
}

/// Reads a route or a TrafficPolicy; `None` for an object of another kind or API group.
pub(super) fn document(object: &Value) -> Result<Option<RoutingDocument>, String> {
    let Some(kind) = object["kind"].as_str().and_then(ObjectKind::parse) else { return Ok(None) };
    let group = if kind == ObjectKind::TrafficPolicy { "sealane.dev/" } else { "gateway.networking.k8s.io/" };
    if object["apiVersion"].as_str().is_some_and(|version| !version.starts_with(group)) {
        return Ok(None);
    }
    document_of_kind(object, kind.as_str(), &object["spec"]).map(Some)
}

/// Reads an object of this kind, with `spec` as its content.
pub(super) fn document_of_kind(object: &Value, kind: &str, spec: &Value) -> Result<RoutingDocument, String> {
    let metadata = &object["metadata"];
    let name = metadata["name"].as_str().ok_or_else(|| format!("a {kind} has no metadata.name"))?;
    let namespace = Namespace::parse(metadata["namespace"].as_str().unwrap_or("default"));
    Ok(RoutingDocument {
        kind: kind.to_owned(),
        namespace: namespace.map_err(|error| format!("{kind} {name}: {error}"))?.to_string(),
        name: name.to_owned(),
        scope: metadata["annotations"][SCOPE_ANNOTATION].as_str().map(str::to_owned),
        annotations: BTreeMap::new(),
        spec: Some(spec.is_object().then(|| spec.clone()).ok_or(format!("{kind} {name} has no spec"))?),
    })
}

/// False for a route whose parents are all of other kinds than Service and ServiceImport.
pub(super) fn concerns_mesh(document: &RoutingDocument) -> bool {
    let parents = document.spec.as_ref().and_then(|spec| spec["parentRefs"].as_array());
    parents.is_none_or(|parents| parents.iter().any(is_mesh_parent))
}

/// The other clusters that an export admits, and that import into its namespace.
pub(super) fn importers<'a>(state: &'a State, service: &ServiceKey, exporter: ClusterId) -> Vec<&'a Cluster> {
    let Some(ViewItem::Export(status)) = compute_item(state, exporter, &ViewKey::Export(service.clone()))
    else {
        return Vec::new();
    };
    status.importers.iter().filter_map(|name| Some(&**state.cluster_named(name)?)).collect()
}

/// Checks a query against the limits.
pub(super) fn limited(query: RouteQuery) -> Result<Arc<RouteQuery>, ApiErrorResponse> {
    let count = match &query {
        // A file may have any number of routes for other controllers.
        RouteQuery::Rollout { objects, .. } => objects.iter().filter(|object| concerns_mesh(object)).count(),
        RouteQuery::Simulate { objects, .. } => objects.len(),
        _ => 0,
    };
    if count > MAX_DOCUMENTS || serde_json::to_vec(&query).map_or(true, |bytes| bytes.len() > MAX_QUERY_BYTES)
    {
        return Err(ApiErrorResponse::invalid(format!(
            "a request may have at most {MAX_DOCUMENTS} routes and policies, and {} KiB",
            MAX_QUERY_BYTES / 1024
        )));
    }
    Ok(Arc::new(query))
}

/// Sends each cluster's agent its query. Do not hold a read permit meanwhile, because an agent may be slow.
pub(super) async fn ask_agents(
    serving: &ServerContext,
    queries: Vec<(ClusterId, Arc<RouteQuery>)>,
) -> Result<BTreeMap<ClusterId, ReplicaAnswers>, ApiErrorResponse> {
    let answers = serving.summaries.ask_routes(queries).await;
    answers
        .map_err(|busy| ApiErrorResponse(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, busy.to_string()))
}

/// Why there is no answer from a cluster's agent.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum AgentError {
    #[error("the server has too many open queries to agents: try again")]
    Busy,
    /// The agent is not connected, is silent, or refused with this text.
    #[error("{0}")]
    Unanswered(String),
    #[error("its agent sent a response to another query")]
    OtherQuery,
    #[error("its agent is older than 0.5")]
    Outdated,
    #[error("it has left the federation")]
    NoCluster,
}

impl AgentError {
    /// The response of a request that cannot do without the answer.
    pub(super) fn response(&self, cluster: &ClusterName) -> ApiErrorResponse {
        match self {
            AgentError::Busy => {
                ApiErrorResponse(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, self.to_string())
            }
            _ => ApiErrorResponse::not_found(format!("cluster {cluster}: {self}")),
        }
    }
}

/// The answer of one of an agent's replicas.
pub(super) type AgentAnswer = Result<RouteAnswer, AgentError>;

/// Like [`ask_agents`], for queries that every replica answers alike.
pub(super) async fn ask_each(
    serving: &ServerContext,
    queries: Vec<(ClusterName, RouteQuery)>,
) -> BTreeMap<ClusterName, AgentAnswer> {
    let (state, mut names, mut asked) = (serving.state(), Vec::new(), Vec::new());
    for (name, query) in queries {
        let id = state.cluster_named(&name).map(|cluster| cluster.id);
        asked.extend(id.map(|id| (id, Arc::new(query))));
        names.push((name, id));
    }
    let mut answers =
        if asked.is_empty() { Ok(BTreeMap::new()) } else { serving.summaries.ask_routes(asked).await };
    let mut answer = |id: Option<ClusterId>| {
        let answers = answers.as_mut().map_err(|_| AgentError::Busy)?;
        let replicas = id.and_then(|id| answers.remove(&id)).ok_or(AgentError::NoCluster)?;
        replicas.map_err(AgentError::Unanswered)?.pop().ok_or(AgentError::OtherQuery)
    };
    names.into_iter().map(|(name, id)| (name, answer(id))).collect()
}

pub(super) async fn ask_one(
    serving: &ServerContext,
    cluster: &ClusterName,
    query: RouteQuery,
) -> AgentAnswer {
    ask_each(serving, vec![(cluster.clone(), query)])
        .await
        .remove(cluster)
        .unwrap_or(Err(AgentError::NoCluster))
}

/// The sentences of an agent's findings, without those that the federation's state refutes.
pub(super) fn confirmed(state: &State, findings: &[ReportedFinding]) -> Vec<String> {
    findings
        .iter()
        .filter_map(|finding| Some(confirm_finding(state, finding.parse()?)?.to_string()))
        .collect()
}
