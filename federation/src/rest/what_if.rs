//! `/what-if`: simulates which callers would move or lose a service under given assumptions. It changes nothing.

mod objects;
mod outages;
mod parse;
mod route_shares;
mod warnings;

pub(super) use parse::parse_documents;

use super::observed::{WindowQuery, preview};
use super::{ApiErrorResponse, ApiJson, ReadContext, count};
use crate::context::ServerContext;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{self, Query};
use axum::http::Uri;
use objects::WhatIfObjects;
use sealane_api as api;
use sealane_api::CallersMoved;
use sealane_api::agent_routes::AssumedOutage;
use sealane_api::drain_effects::SupposedDrain;
use sealane_core::model::drain::DrainSpec;
use sealane_core::name::ClusterName;
use sealane_core::state::{Cluster, State};
use sealane_core::text::encoding::decode_strict;
use sealane_diagnostics::what_if::{
    AddressSelector, TrafficShift, WhatIfAssumption, WhatIfDiff, WhatIfError, WhatIfState, compare,
};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of imports that one what-if simulation compares. One cluster's exports may be imported 500,000 times.
const MAX_COMPARED_IMPORTS: usize = 10_000;
/// The keyword that selects every gateway or endpoint.
const ALL_ADDRESSES: &str = "all";

/// The clusters assumed to be down.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ClusterDownQuery {
    /// Clusters assumed to be down, separated by commas.
    cluster_down: Option<String>,
}

/// The cluster that the objects in the body belong to.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ObjectClusterQuery {
    /// The cluster assumed to have the Kubernetes objects of the body.
    cluster: Option<String>,
}

/// Simulates routing with the given clusters down.
#[utoipa::path(get, path = "/api/v1/what-if", params(ClusterDownQuery, super::openapi::ConsistentParam),
    responses((status = 200, body = api::WhatIf), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn down(
    reading: ReadContext,
    Query(query): Query<ClusterDownQuery>,
) -> Result<ApiJson<api::WhatIf>, ApiErrorResponse> {
    let down = parse_down_clusters(&query)?;
    if down.is_empty() {
        let message = "cluster_down: name the clusters to assume down, as in ?cluster_down=west,north";
        return Err(ApiErrorResponse::invalid(message));
    }
    run_what_if(reading, WhatIfRequest { down, ..WhatIfRequest::default() }).await
}

/// Simulates the assumptions in the body, given as YAML or JSON.
#[utoipa::path(post, path = "/api/v1/what-if", params(ClusterDownQuery, ObjectClusterQuery, WindowQuery, super::openapi::ConsistentParam),
    request_body(content = api::Supposition, content_type = "application/yaml",
                 description = "The assumptions, or Services, ServiceExports, routes and policies of the cluster that the parameter names"),
    responses((status = 200, body = api::WhatIf), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn suppose(
    extract::State(serving): extract::State<ServerContext>,
    uri: Uri,
    Query(query): Query<ClusterDownQuery>,
    Query(target): Query<ObjectClusterQuery>,
    Query(window): Query<WindowQuery>,
    body: Result<Bytes, BytesRejection>,
) -> Result<ApiJson<api::WhatIf>, ApiErrorResponse> {
    let body = body.map_err(|rejection| ApiErrorResponse::invalid(rejection.body_text()))?;
    let body = decode_strict(&body).map_err(|error| ApiErrorResponse::invalid(error.to_string()))?;
    let cluster = target.cluster.map(|name| name.parse::<ClusterName>()).transpose();
    let cluster = cluster.map_err(|error| ApiErrorResponse::invalid(format!("cluster: {error}")))?;
    let mut request = parse::parse_body(&body, cluster.as_ref()).map_err(ApiErrorResponse::invalid)?;
    request.down.extend(parse_down_clusters(&query)?);
    request.max_age_ms = window.max_age_ms()?;
    if request.is_empty() {
        return Err(ApiErrorResponse::invalid(
            "nothing to simulate: the body names no cluster, Service, ServiceExport, route, TrafficPolicy, AccessPolicy or EgressPolicy",
        ));
    }
    run_what_if(ReadContext::begin(&serving, &uri).await?, request).await
}

/// The parsed assumptions of a what-if request: clusters that are down, and other simulated changes.
#[derive(Debug, Default, PartialEq)]
struct WhatIfRequest {
    down: BTreeSet<ClusterName>,
    drain: Option<(ClusterName, SupposedDrain)>,
    facts: Vec<(ClusterName, WhatIfAssumption)>,
    objects: BTreeMap<ClusterName, WhatIfObjects>,
    /// Policies are checked only against the calls of this time.
    max_age_ms: Option<u64>,
}

impl WhatIfRequest {
    fn is_empty(&self) -> bool {
        self.drain.is_none() && self.has_no_other_assumption()
    }

    /// The cluster to drain. Fails if the servers would refuse the drain.
    fn checked_drain(
        &self,
        reading: &ReadContext,
    ) -> Result<Option<(Arc<Cluster>, SupposedDrain)>, ApiErrorResponse> {
        let Some((name, drain)) = &self.drain else { return Ok(None) };
        let cluster = super::cluster::find_cluster(reading, name.as_str())?;
        let spec = DrainSpec { keep_percent: drain.keep_percent, ..DrainSpec::default() };
        reading
            .state
            .check_drain(name, &spec)
            .map_err(|refusal| ApiErrorResponse::invalid(refusal.message))?;
        Ok(Some((cluster, *drain)))
    }

    fn has_no_other_assumption(&self) -> bool {
        self.down.is_empty() && self.facts.is_empty() && self.objects.values().all(WhatIfObjects::is_empty)
    }

    /// Applies the what-if assumptions to a simulated state, and compares the result with the real state.
    fn compare(&self, state: &State) -> Result<(WhatIfDiff, Vec<AssumedOutage>), ApiErrorResponse> {
        let mut what_if = WhatIfState::new(state);
        for (cluster, fact) in &self.facts {
            what_if.assume(cluster, fact).map_err(to_api_error)?;
        }
        for (cluster, objects) in &self.objects {
            for fact in objects.facts(state, cluster).map_err(ApiErrorResponse::invalid)? {
                what_if.assume(cluster, &fact).map_err(to_api_error)?;
            }
        }
        what_if.take_down(&self.down).map_err(to_api_error)?;
        Ok((compare(state, &what_if, MAX_COMPARED_IMPORTS), outages::assumed(self, state, what_if.state())))
    }
}

fn to_api_error(error: WhatIfError) -> ApiErrorResponse {
    let message = error.to_string();
    match error {
        WhatIfError::NoCluster(_) | WhatIfError::NotExported { .. } | WhatIfError::UnknownAddress { .. } => {
            ApiErrorResponse::not_found(message)
        }
        WhatIfError::NeverConnected(_) | WhatIfError::Refused { .. } => ApiErrorResponse::invalid(message),
    }
}

fn parse_down_clusters(query: &ClusterDownQuery) -> Result<BTreeSet<ClusterName>, ApiErrorResponse> {
    let names = query.cluster_down.iter().flat_map(|names| names.split(','));
    let names = names.map(str::trim).filter(|name| !name.is_empty());
    names
        .map(|name| {
            ClusterName::parse(name)
                .map_err(|error| ApiErrorResponse::invalid(format!("cluster_down: {error}")))
        })
        .collect()
}

async fn run_what_if(
    reading: ReadContext,
    request: WhatIfRequest,
) -> Result<ApiJson<api::WhatIf>, ApiErrorResponse> {
    let (serving, state) = (reading.serving.clone(), reading.state.clone());
    let mut routes = Vec::new();
    for (cluster, objects) in request.objects.iter().filter(|(_, objects)| !objects.routes.is_empty()) {
        routes.push((super::cluster::find_cluster(&reading, cluster.as_str())?, objects.routes.clone()));
    }
    if routes.len() > 1 {
        return Err(ApiErrorResponse::invalid(
            "routes and TrafficPolicies can be simulated for one cluster at a time",
        ));
    }
    let (mut policies, max_age_ms) = (BTreeMap::new(), request.max_age_ms);
    for (cluster, objects) in request.objects.iter().filter(|(_, objects)| !objects.policies.is_empty()) {
        super::cluster::find_cluster(&reading, cluster.as_str())?;
        policies.insert(cluster.clone(), objects.policies.clone());
    }
    let (drain, is_only_drain) = (request.checked_drain(&reading)?, request.has_no_other_assumption());
    let absent =
        BTreeSet::from_iter(request.down.iter().chain(request.drain.iter().map(|(name, _)| name)).cloned());
    let redefined = request.objects.values().flat_map(WhatIfObjects::redefined).collect();
    let (difference, freshness) = reading.compute(move |reading| request.compare(&reading.state)).await?;
    let (difference, outages) = difference?;
    let (mut warnings, only_copies) = warnings::of(&state, &difference, &absent);
    if drain.is_some() && !is_only_drain {
        warnings.push("the drain and the other assumptions were simulated separately".to_owned());
    }
    let drain = async {
        let Some((cluster, drain)) = &drain else { return Ok((None, Vec::new())) };
        let (preview, warnings) = super::drain::preview(&serving, &state, cluster, *drain).await?;
        Ok::<_, ApiErrorResponse>((Some(preview), warnings))
    };
    if !outages.is_empty() && !routes.is_empty() {
        warnings.push("the assumed routes and the assumed outages were simulated separately".to_owned());
    }
    let routes = async {
        match routes.pop() {
            Some((cluster, objects)) => route_shares::simulate(&serving, &state, &cluster, objects).await,
            None => Ok(route_shares::SimulatedShares::default()),
        }
    };
    let (routes, drain, access, outages) = tokio::join!(
        routes,
        drain,
        preview(&serving, policies, max_age_ms),
        outages::simulate(&serving, &state, outages)
    );
    let (routes, (drain, drain_warnings), access) = (routes?, drain?, access?);
    let mut result = api::WhatIf {
        freshness,
        changes: difference.shifts.iter().map(to_api_shift).collect(),
        left_out: count(difference.skipped),
        shares: routes.changes,
        warnings: [warnings, routes.warnings, access.warnings, drain_warnings].concat(),
        refusals: access.refusals,
        coverage: access.coverage,
        drain,
        only_copies,
    };
    outages.apply(&mut result, &redefined);
    Ok(ApiJson(result))
}

fn to_api_shift(shift: &TrafficShift) -> CallersMoved {
    let names = |clusters: &BTreeSet<ClusterName>| clusters.iter().map(ToString::to_string).collect();
    CallersMoved {
        importer: shift.importer.to_string(),
        service: shift.service.to_string(),
        before: names(&shift.before),
        after: names(&shift.after),
        loses: shift.loses(),
    }
}

fn address_selector(addresses: Vec<String>) -> AddressSelector {
    if addresses.iter().any(|address| address == ALL_ADDRESSES) {
        AddressSelector::All
    } else {
        AddressSelector::At(addresses.into_iter().collect())
    }
}

#[cfg(test)]
mod tests;
