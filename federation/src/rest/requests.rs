//! `/requests`: the golden metrics of HTTP and gRPC requests, from the agents' summaries.

use super::cluster::find_cluster;
use super::pagination::{QueryParams, ValueFilter};
use super::{ApiErrorResponse, ApiJson, ReadContext, count};
use crate::context::ServerContext;
use crate::summaries::CollectedObservations;
use axum::extract::Path;
use sealane_api as api;
use sealane_api::requests::{
    AttachedObject, PodRequestCount, RequestGrouping, RequestLabels, RequestRow, Requests, ServiceRequests,
};
use sealane_core::diagnostics::requests::{RequestFlow, RequestRate, flows};
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_core::state::State;
use sealane_runtime::monotonic_clock::now_ms;
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::PoisonError;

const DEFAULT_ROWS: usize = 1_000;
const MAX_ROWS: usize = 20_000;
/// The most pods, and the most routing objects, of one service in a response.
const MAX_DETAILS: usize = 500;

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RequestsQuery {
    /// What a row is. Default: `service`.
    #[param(inline)]
    by: Option<RequestGrouping>,
    /// Only requests for this service or backend, as NAMESPACE/NAME.
    service: Option<String>,
    /// Only requests from or to these namespaces, separated by commas.
    namespace: Option<String>,
    /// Only requests from or to this cluster or foreign mesh.
    cluster: Option<String>,
    /// The most rows, from 1 to 20,000. Default: 1,000.
    limit: Option<usize>,
}

/// Success rates, request rates and latencies for the last minute.
#[utoipa::path(get, path = "/api/v1/requests", tag = "traffic", params(RequestsQuery, super::openapi::ConsistentParam),
    responses((status = 200, body = Requests), (status = "4XX", body = api::ApiError), (status = 503, body = api::ApiError)))]
pub(super) async fn requests(
    reading: ReadContext,
    QueryParams(query): QueryParams<RequestsQuery>,
) -> Result<ApiJson<Requests>, ApiErrorResponse> {
    let service = query.service.as_deref().map(ServiceKey::parse).transpose();
    let service = service.map_err(|error| ApiErrorResponse::invalid(format!("service: {error}")))?;
    let namespaces = ValueFilter::<Namespace>::of("namespace", query.namespace.as_deref())?;
    let limit = Some(query.limit.unwrap_or(DEFAULT_ROWS)).filter(|limit| (1..=MAX_ROWS).contains(limit));
    let limit =
        limit.ok_or_else(|| ApiErrorResponse::invalid(format!("limit: must be from 1 to {MAX_ROWS}")))?;
    let collected = reading.serving.summaries.collect().await;
    let cluster_or_mesh = |name: String| {
        let mut meshes =
            super::foreign::reports(&reading, &collected).filter_map(|(_, report)| report.mesh.as_ref());
        let mesh = meshes.find(|mesh| mesh.as_str() == name).cloned();
        mesh.map_or_else(|| find_cluster(&reading, &name).map(|cluster| cluster.name.clone()), Ok)
    };
    let cluster = query.cluster.map(cluster_or_mesh).transpose()?;
    let unanswered = super::problems::unanswered(&collected);
    let computed = reading.compute(move |reading| {
        let mut all = flows(collected.requests(&reading.state));
        all.retain(|flow| {
            let caller =
                || flow.from_workload.split_once('/').and_then(|(name, _)| Namespace::parse(name).ok());
            service.as_ref().is_none_or(|wanted| flow.services().any(|service| service == wanted))
                && cluster
                    .as_ref()
                    .is_none_or(|wanted| [flow.from_cluster, flow.to_cluster].contains(&Some(wanted)))
                && (flow.services().any(|service| namespaces.admits(|| service.namespace.clone()))
                    || caller().is_some_and(|namespace| namespaces.admits(|| namespace)))
        });
        let omitted = collected
            .requests(&reading.state)
            .map(|(_, summary)| summary.omitted)
            .fold(0, u64::saturating_add);
        (rows(&all, query.by.unwrap_or_default(), limit), omitted)
    });
    let (((rows, more), omitted), freshness) = computed.await?;
    Ok(ApiJson(Requests { freshness, unanswered, rows, more, omitted }))
}

/// [`RequestLabels`], borrowed and in the same order.
type RowKey<'a> =
    ((Option<&'a ServiceKey>, &'a str, Option<&'a ServiceKey>), [(Option<&'a ClusterName>, &'a str); 2]);

fn row_keys<'a>(flow: &RequestFlow<'a>, by: RequestGrouping) -> Vec<RowKey<'a>> {
    let (service, unknown) = (Some(&flow.edge.service), (None, ""));
    let route = (service, flow.edge.route.as_str(), Some(&flow.edge.backend));
    let (from, to) = ((flow.from_cluster, flow.from_workload), (flow.to_cluster, flow.to_workload));
    match by {
        RequestGrouping::Service => {
            flow.services().map(|service| ((Some(service), "", None), [unknown; 2])).collect()
        }
        RequestGrouping::Route => vec![(route, [unknown; 2])],
        RequestGrouping::Caller => vec![((service, "", None), [from, unknown])],
        RequestGrouping::Cluster => vec![((None, "", None), [(from.0, ""), (to.0, "")])],
        RequestGrouping::Edge => vec![(route, [from, to])],
    }
}

/// At most `limit` rows, and the number of the others.
fn rows(flows: &[RequestFlow<'_>], by: RequestGrouping, limit: usize) -> (Vec<RequestRow>, u32) {
    let mut sums: BTreeMap<RowKey<'_>, (RequestRate, bool)> = BTreeMap::new();
    for flow in flows {
        for key in row_keys(flow, by) {
            let (rate, has_plaintext) = sums.entry(key).or_default();
            rate.add(flow);
            *has_plaintext |= !flow.edge.is_encrypted;
        }
    }
    let mut kept: Vec<_> = sums.iter().collect();
    kept.sort_by_key(|(_, (rate, _))| Reverse((rate.counts.failures() > 0, rate.counts.requests)));
    kept.truncate(limit);
    kept.sort_by_key(|(key, _)| *key);
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let row = |(((service, route, backend), [from, to]), (rate, has_plaintext)): (
        &RowKey<'_>,
        &(RequestRate, bool),
    )| RequestRow {
        labels: RequestLabels {
            service: service.map(ToString::to_string),
            route: text(route),
            backend: backend.map(ToString::to_string),
            from_cluster: from.0.map(ToString::to_string),
            from_workload: text(from.1),
            to_cluster: to.0.map(ToString::to_string),
            to_workload: text(to.1),
        },
        requests: rate.counts.requests,
        failures: rate.counts.failures(),
        encrypted: !has_plaintext,
        stats: rate.into(),
    };
    (kept.into_iter().map(row).collect(), count(sums.len().saturating_sub(limit)))
}

/// The last hour of one service's requests, its pods, and its routes and policies. The service need not be exported.
#[utoipa::path(get, path = "/api/v1/requests/{namespace}/{name}", tag = "traffic",
    params(("namespace" = String, Path, description = "The service's namespace"),
           ("name" = String, Path, description = "The service's name"), super::openapi::ConsistentParam),
    responses((status = 200, body = ServiceRequests), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn service_requests(
    reading: ReadContext,
    Path(path): Path<(String, String)>,
) -> Result<ApiJson<ServiceRequests>, ApiErrorResponse> {
    let service = super::service::key(&path)?;
    let collected = reading.serving.summaries.collect().await;
    let (mut pods, mut routing_objects) = (Vec::new(), Vec::new());
    for (cluster, summary) in collected.requests(&reading.state) {
        pods.extend(summary.pods.iter().filter(|pod| pod.service == service).map(|pod| PodRequestCount {
            cluster: cluster.to_string(),
            pod: pod.pod.clone(),
            requests: pod.requests,
            errors: pod.errors,
        }));
        let objects = summary.routing_objects.iter().filter(|object| object.service == service);
        routing_objects.extend(objects.map(|object| AttachedObject {
            cluster: cluster.to_string(),
            object: object.object.clone(),
            summary: object.summary.clone(),
            federated: object.is_federated,
        }));
    }
    pods.sort_by(|one, other| {
        (other.errors, &one.cluster, &one.pod).cmp(&(one.errors, &other.cluster, &other.pod))
    });
    pods.truncate(MAX_DETAILS);
    routing_objects.truncate(MAX_DETAILS);
    let points = reading
        .serving
        .request_history
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .points(&service, now_ms());
    Ok(ApiJson(ServiceRequests { freshness: reading.freshness, points, pods, routing_objects }))
}

/// Adds the current rates to the history of the last hour.
pub(super) fn record_history(serving: &ServerContext, state: &State, collected: &CollectedObservations) {
    let mut history = serving.request_history.lock().unwrap_or_else(PoisonError::into_inner);
    history.record(now_ms(), || flows(collected.requests(state)));
}
