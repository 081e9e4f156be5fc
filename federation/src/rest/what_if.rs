//! `/what-if`: simulates which callers would move or lose a service under given assumptions. It changes nothing.

mod objects;
mod parse;

use super::{Json, Reading, Refused, count};
use crate::context::Serving;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{self, Query};
use axum::http::Uri;
use objects::Objects;
use sealane_api as api;
use sealane_api::CallersMoved;
use sealane_core::diagnostics::what_if::{Difference, Fact, Shift, Supposed, Unfit, Which, compare};
use sealane_core::name::ClusterName;
use sealane_core::state::State;
use sealane_core::text::encoding::decode_strict;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of imports compared. One cluster's exports may be imported 500,000 times.
const MOST: usize = 10_000;
/// The keyword that selects every gateway or endpoint.
const ALL: &str = "all";

/// The clusters assumed to be down.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Asked {
    /// Clusters assumed to be down, separated by commas.
    cluster_down: Option<String>,
}

/// The cluster that the objects in the body belong to.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Where {
    /// The cluster assumed to have the Services and ServiceExports, if the body has only such objects.
    cluster: Option<String>,
}

/// Simulates routing with the given clusters down.
#[utoipa::path(get, path = "/api/v1/what-if", params(Asked, super::openapi::Consistent),
    responses((status = 200, body = api::WhatIf), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn down(reading: Reading, Query(asked): Query<Asked>) -> Result<Json<api::WhatIf>, Refused> {
    let down = down_of(&asked)?;
    if down.is_empty() {
        let message = "cluster_down: name the clusters to assume down, as in ?cluster_down=west,north";
        return Err(Refused::invalid(message));
    }
    answer(reading, Wanted { down, ..Wanted::default() }).await
}

/// What would happen under the assumptions in the body, given as YAML or JSON.
#[utoipa::path(post, path = "/api/v1/what-if", params(Asked, Where, super::openapi::Consistent),
    request_body(content = api::Supposition, content_type = "application/yaml",
                 description = "The assumptions, or Services and ServiceExports of the cluster that the parameter names"),
    responses((status = 200, body = api::WhatIf), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn suppose(
    extract::State(serving): extract::State<Serving>,
    uri: Uri,
    Query(asked): Query<Asked>,
    Query(place): Query<Where>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Json<api::WhatIf>, Refused> {
    let body = body.map_err(|rejection| Refused::invalid(rejection.body_text()))?;
    let body = decode_strict(&body).map_err(|error| Refused::invalid(error.to_string()))?;
    let cluster = place.cluster.map(|name| name.parse::<ClusterName>()).transpose();
    let cluster = cluster.map_err(|error| Refused::invalid(format!("cluster: {error}")))?;
    let mut wanted = parse::wanted(&body, cluster.as_ref()).map_err(Refused::invalid)?;
    wanted.down.extend(down_of(&asked)?);
    if wanted.is_empty() {
        return Err(Refused::invalid(
            "nothing to simulate: the body names no cluster, Service or ServiceExport",
        ));
    }
    answer(Reading::begin(&serving, &uri).await?, wanted).await
}

/// The parsed assumptions of a request.
#[derive(Debug, Default, PartialEq)]
struct Wanted {
    down: BTreeSet<ClusterName>,
    facts: Vec<(ClusterName, Fact)>,
    objects: BTreeMap<ClusterName, Objects>,
}

impl Wanted {
    fn is_empty(&self) -> bool {
        self.down.is_empty() && self.facts.is_empty() && self.objects.values().all(Objects::is_empty)
    }

    /// Applies the assumptions and compares the result with the real state.
    fn compare(&self, state: &State) -> Result<Difference, Refused> {
        let mut supposed = Supposed::new(state);
        for (cluster, fact) in &self.facts {
            supposed.suppose(cluster, fact).map_err(refused)?;
        }
        for (cluster, objects) in &self.objects {
            for fact in objects.facts(state, cluster).map_err(Refused::invalid)? {
                supposed.suppose(cluster, &fact).map_err(refused)?;
            }
        }
        supposed.take_down(&self.down).map_err(refused)?;
        Ok(compare(state, &supposed, MOST))
    }
}

fn refused(unfit: Unfit) -> Refused {
    let message = unfit.to_string();
    match unfit {
        Unfit::NoCluster(_) | Unfit::NotExported { .. } | Unfit::NoPlace { .. } => {
            Refused::not_found(message)
        }
        Unfit::NeverConnected(_) | Unfit::Refused { .. } => Refused::invalid(message),
    }
}

fn down_of(asked: &Asked) -> Result<BTreeSet<ClusterName>, Refused> {
    let names = asked.cluster_down.iter().flat_map(|names| names.split(','));
    let names = names.map(str::trim).filter(|name| !name.is_empty());
    names
        .map(|name| {
            ClusterName::parse(name).map_err(|error| Refused::invalid(format!("cluster_down: {error}")))
        })
        .collect()
}

async fn answer(reading: Reading, wanted: Wanted) -> Result<Json<api::WhatIf>, Refused> {
    let (difference, freshness) = reading.compute(move |reading| wanted.compare(&reading.facts)).await?;
    let Difference { shifts, left } = difference?;
    let changes = shifts.iter().map(moved).collect();
    Ok(Json(api::WhatIf { changes, left_out: count(left), freshness }))
}

fn moved(shift: &Shift) -> CallersMoved {
    let names = |clusters: &BTreeSet<ClusterName>| clusters.iter().map(ToString::to_string).collect();
    CallersMoved {
        importer: shift.importer.to_string(),
        service: shift.service.to_string(),
        before: names(&shift.before),
        after: names(&shift.after),
        loses: shift.loses(),
    }
}

fn which(addresses: Vec<String>) -> Which {
    if addresses.iter().any(|address| address == ALL) {
        Which::All
    } else {
        Which::At(addresses.into_iter().collect())
    }
}

#[cfg(test)]
mod tests;
