//! `/connections`: the open connections and the latest requests, from the agents' summaries.

use super::cluster::find_cluster;
use super::pagination::{QueryParams, ValueFilter};
use super::requests::row_limit;
use super::{ApiErrorResponse, ApiJson, ReadContext};
use sealane_api as api;
use sealane_api::connections::{
    ConnectionGrouping, ConnectionRow, Connections, UnreportedCluster, UnreportedReason,
};
use sealane_core::diagnostics::open_connections::{ConnectionFlow, OpenCounts, connection_flows};
use sealane_core::diagnostics::summary::ClusterHealthSummary;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ConnectionsQuery {
    /// What a row is. Default: `edge`.
    #[param(inline)]
    by: Option<ConnectionGrouping>,
    /// Only calls to these services, as NAMESPACE/NAME, separated by commas.
    service: Option<String>,
    /// Only calls to the services of these namespaces, separated by commas.
    namespace: Option<String>,
    /// Only calls from or to this cluster or foreign mesh.
    cluster: Option<String>,
    /// Only calls to this cluster.
    to_cluster: Option<String>,
    /// The most rows, from 1 to 20,000. Default: 1,000.
    limit: Option<usize>,
}

/// The connections that are open now, and the requests of the last five seconds.
#[utoipa::path(get, path = "/api/v1/connections", tag = "traffic", params(ConnectionsQuery, super::openapi::ConsistentParam),
    responses((status = 200, body = Connections), (status = "4XX", body = api::ApiError), (status = 503, body = api::ApiError)))]
pub(super) async fn connections(
    reading: ReadContext,
    QueryParams(query): QueryParams<ConnectionsQuery>,
) -> Result<ApiJson<Connections>, ApiErrorResponse> {
    let services = ValueFilter::<ServiceKey>::of("service", query.service.as_deref())?;
    let namespaces = ValueFilter::<Namespace>::of("namespace", query.namespace.as_deref())?;
    let (by, limit) = (query.by.unwrap_or_default(), row_limit(query.limit)?);
    let collected = reading.serving.summaries.collect().await;
    let cluster = query
        .cluster
        .map(|name| super::requests::cluster_or_mesh(&reading, &collected, &name))
        .transpose()?;
    let to = query
        .to_cluster
        .map(|name| find_cluster(&reading, &name).map(|cluster| cluster.name.clone()))
        .transpose()?;
    let unanswered = super::problems::unanswered(&collected);
    let computed = reading.compute(move |reading| {
        let summaries: BTreeMap<_, _> = collected.recent_summaries(&reading.state).collect();
        let reports =
            summaries.iter().filter_map(|(name, summary)| Some((*name, summary.open_connections.as_ref()?)));
        let mut flows = connection_flows(&Vec::from_iter(reports));
        flows.retain(|flow, _| {
            services.admits(|| flow.service.clone())
                && namespaces.admits(|| flow.service.namespace.clone())
                && cluster.as_ref().is_none_or(|cluster| cluster == flow.from || cluster == flow.to)
                && to.as_ref().is_none_or(|to| to == flow.to)
        });
        let names = reading.state.clusters.values().map(|cluster| &cluster.name);
        (rows(flows, by, limit), unreported(names, &summaries))
    });
    let (((rows, more), unreported), freshness) = computed.await?;
    Ok(ApiJson(Connections { freshness, unanswered, rows, more, unreported }))
}

/// The rows, and the number of those beyond the limit.
fn rows(
    flows: BTreeMap<ConnectionFlow<'_>, OpenCounts>,
    by: ConnectionGrouping,
    limit: usize,
) -> (Vec<ConnectionRow>, u32) {
    let has_service = matches!(by, ConnectionGrouping::Edge | ConnectionGrouping::Service);
    let has_caller = matches!(by, ConnectionGrouping::Edge | ConnectionGrouping::Pair);
    let mut sums: BTreeMap<_, OpenCounts> = BTreeMap::new();
    for (ConnectionFlow { service, from, to }, counts) in flows {
        sums.entry((has_service.then_some(service), has_caller.then_some(from), to)).or_default().add(counts);
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, counts)| Reverse(*counts));
    let more = u32::try_from(sums.len().saturating_sub(limit)).unwrap_or(u32::MAX);
    sums.truncate(limit);
    sums.sort_unstable();
    let rows = sums.into_iter().map(|((service, from, to), counts)| ConnectionRow {
        service: service.map(ToString::to_string),
        from_cluster: from.map(ToString::to_string),
        to_cluster: to.to_string(),
        open: counts.open,
        recent_requests: counts.recent_requests,
    });
    (rows.collect(), more)
}

fn unreported<'a>(
    clusters: impl Iterator<Item = &'a ClusterName>,
    summaries: &BTreeMap<&ClusterName, &ClusterHealthSummary>,
) -> Vec<UnreportedCluster> {
    let mut all = Vec::from_iter(clusters.filter_map(|name| {
        let reason = match summaries.get(name).map(|summary| &summary.open_connections) {
            None => UnreportedReason::SilentAgent,
            Some(None) => UnreportedReason::OutdatedAgent,
            Some(Some(open)) if open.unreported_proxies > 0 => UnreportedReason::OutdatedProxies,
            Some(Some(open)) if open.omitted > 0 => UnreportedReason::TooManyEntries,
            Some(Some(_)) => return None,
        };
        Some(UnreportedCluster { cluster: name.to_string(), reason })
    }));
    all.sort_by(|one, other| one.cluster.cmp(&other.cluster));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::open_connections::OpenConnections;

    #[test]
    fn rows_are_summed_by_their_grouping_and_the_largest_are_kept() {
        let [east, west] = ["east", "west"].map(|name| ClusterName::parse(name).unwrap());
        let [cart, db] = ["shop/cart", "shop/db"].map(|name| ServiceKey::parse(name).unwrap());
        let flows = [(&cart, &east, 0, 50), (&db, &east, 3, 0), (&db, &west, 4, 0)].map(
            |(service, from, open, recent_requests)| {
                (ConnectionFlow { service, from, to: &west }, OpenCounts { open, recent_requests })
            },
        );
        let counts = |by, limit| {
            let (rows, more) = rows(flows.into(), by, limit);
            (Vec::from_iter(rows.iter().map(|row| (row.open, row.recent_requests))), more)
        };
        assert_eq!(counts(ConnectionGrouping::Edge, 2), (vec![(3, 0), (4, 0)], 1));
        assert_eq!(counts(ConnectionGrouping::Service, 9), (vec![(0, 50), (7, 0)], 0));
        assert_eq!(counts(ConnectionGrouping::Pair, 9), (vec![(3, 50), (4, 0)], 0));
        assert_eq!(counts(ConnectionGrouping::Cluster, 9), (vec![(7, 50)], 0));
    }

    #[test]
    fn a_cluster_without_a_complete_report_is_named() {
        let names = ["a", "b", "c", "d"].map(|name| ClusterName::parse(name).unwrap());
        let reports = [Some(0), Some(1), None].map(|unreported| ClusterHealthSummary {
            open_connections: unreported.map(|unreported_proxies| OpenConnections {
                unreported_proxies,
                ..OpenConnections::default()
            }),
            ..ClusterHealthSummary::default()
        });
        let all = unreported(names.iter(), &names.iter().zip(&reports).collect());
        let expected = [
            ("b", UnreportedReason::OutdatedProxies),
            ("c", UnreportedReason::OutdatedAgent),
            ("d", UnreportedReason::SilentAgent),
        ];
        assert_eq!(Vec::from_iter(all.iter().map(|one| (one.cluster.as_str(), one.reason))), expected);
    }
}
