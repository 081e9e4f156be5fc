//! `/traffic`: connection stats between clusters, from the agents' summaries.

use super::cluster::find_cluster;
use super::pagination::QueryParams;
use super::{ApiErrorResponse, ApiJson, ReadContext};
use crate::summaries::CollectedObservations;
use sealane_api as api;
use sealane_api::Pair;
use sealane_core::diagnostics::summary::{
    CONNECT_LATENCY_BUCKETS_US, ClusterHealthSummary, ConnectionSide, TrafficStats,
};
use sealane_core::name::{ClusterName, ServiceKey};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The traffic filter.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TrafficFilterQuery {
    /// Only this service, as NAMESPACE/NAME.
    service: Option<String>,
    /// Only calls from and to this cluster, with one entry per service.
    cluster: Option<String>,
}

/// Connection stats between clusters for the last minute.
#[utoipa::path(get, path = "/api/v1/traffic", params(TrafficFilterQuery, super::openapi::ConsistentParam),
    responses((status = 200, body = api::Traffic), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn traffic(
    reading: ReadContext,
    QueryParams(about): QueryParams<TrafficFilterQuery>,
) -> Result<ApiJson<api::Traffic>, ApiErrorResponse> {
    let service = about.service.map(|text| text.parse::<ServiceKey>()).transpose();
    let service = service.map_err(|error| ApiErrorResponse::invalid(format!("service: {error}")))?;
    let cluster = about.cluster.map(|name| find_cluster(&reading, &name)).transpose()?;
    let collected = reading.serving.summaries.collect().await;
    let summaries = collected.clusters.iter().filter_map(|(id, seen)| {
        let (summary, _) = seen.summary.as_ref()?;
        Some((&reading.state.clusters.get(id)?.name, &**summary))
    });
    let pairs = pairs(summaries, service.as_ref(), cluster.as_ref().map(|cluster| &cluster.name));
    let unanswered = collected.unresponsive.iter().map(|id| id.0).collect();
    Ok(ApiJson(api::Traffic { unanswered, pairs, freshness: reading.freshness }))
}

/// Totals and a hash of all traffic, which change whenever any figure does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TrafficFingerprint {
    pub(super) sums: api::NewTraffic,
    hash: u64,
}

impl TrafficFingerprint {
    pub(super) fn of(collected: &CollectedObservations) -> Self {
        let (mut sums, mut hasher) = (api::NewTraffic::default(), DefaultHasher::new());
        for (id, seen) in &collected.clusters {
            let all = seen.summary.iter().flat_map(|(summary, _)| &summary.traffic);
            for traffic in all.filter(|traffic| traffic.side == ConnectionSide::Calling) {
                (id.0, traffic).hash(&mut hasher);
                sums.connections = sums.connections.saturating_add(traffic.connections);
                sums.failures = sums.failures.saturating_add(traffic.failures);
            }
        }
        TrafficFingerprint { sums, hash: hasher.finish() }
    }
}

/// The upper bucket bound of a percentile of the connect latency histogram.
fn percentile(waited: &[u64], percent: u64) -> Option<u64> {
    let all = waited.iter().fold(0_u64, |all, count| all.saturating_add(*count));
    let wanted = (u128::from(all) * u128::from(percent)).div_ceil(100);
    let mut seen = 0_u128;
    let bucket = waited.iter().position(|count| {
        seen += u128::from(*count);
        seen >= wanted
    })?;
    (all > 0)
        .then(|| CONNECT_LATENCY_BUCKETS_US.get(bucket).or(CONNECT_LATENCY_BUCKETS_US.last()).copied())
        .flatten()
}

/// Sums the traffic stats by pair of clusters, from the callers' reports only. The called side would count the same
/// connections again.
fn pairs<'a>(
    summaries: impl Iterator<Item = (&'a ClusterName, &'a ClusterHealthSummary)>,
    service: Option<&ServiceKey>,
    cluster: Option<&ClusterName>,
) -> Vec<Pair> {
    let mut sums: BTreeMap<(String, Option<String>, Option<String>), TrafficStats> = BTreeMap::new();
    let by_service = service.is_some() || cluster.is_some();
    for (from, summary) in summaries {
        let about = |traffic: &&TrafficStats| {
            let involved = cluster.is_none_or(|it| it == from || traffic.cluster.as_ref() == Some(it));
            let meant = service.is_none_or(|it| traffic.service.as_ref() == Some(it));
            traffic.side == ConnectionSide::Calling && involved && meant
        };
        for traffic in summary.traffic.iter().filter(about) {
            let service = traffic.service.as_ref().filter(|_| by_service).map(ToString::to_string);
            let to = traffic.cluster.as_ref().map(ToString::to_string);
            let nothing = || TrafficStats::empty(None, ConnectionSide::Calling, None);
            sums.entry((from.to_string(), to, service)).or_insert_with(nothing).add(traffic);
        }
    }
    let pair = |((from, to, service), sum): (_, TrafficStats)| Pair {
        from,
        to,
        service,
        connections: sum.connections,
        failures: sum.failures,
        sent: sum.sent,
        received: sum.received,
        p50_us: percentile(&sum.connect_latency, 50),
        p99_us: percentile(&sum.connect_latency, 99),
    };
    sums.into_iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::identity::ClusterId;
    use sealane_diagnostics::problem::ClusterObservation;
    use std::sync::Arc;

    fn name(text: &str) -> ClusterName {
        ClusterName::parse(text).unwrap()
    }

    /// Stats for ten connections, one of which was slower than the largest histogram bucket.
    fn calls(service: &str, to: &str, side: ConnectionSide) -> TrafficStats {
        let mut connect_latency = [0; CONNECT_LATENCY_BUCKETS_US.len() + 1];
        (connect_latency[1], connect_latency[CONNECT_LATENCY_BUCKETS_US.len()]) = (9, 1);
        let (service, cluster) = (Some(service.parse().unwrap()), Some(name(to)));
        TrafficStats {
            service,
            side,
            cluster,
            connections: 10,
            failures: 1,
            sent: 5,
            received: u64::MAX,
            connect_latency,
        }
    }

    #[test]
    fn traffic_is_summed_from_callers_and_split_by_service_when_filtered() {
        let traffic = vec![
            calls("shop/cart", "west", ConnectionSide::Calling),
            calls("shop/pay", "west", ConnectionSide::Calling),
            calls("shop/pay", "west", ConnectionSide::Called),
        ];
        let (east, summary) =
            (name("east"), ClusterHealthSummary { traffic, ..ClusterHealthSummary::default() });
        let summaries = || std::iter::once((&east, &summary));
        let all = pairs(summaries(), None, None);
        let [sum] = &all[..] else { panic!("{all:?}") };
        assert_eq!((sum.connections, sum.failures, sum.received, &sum.service), (20, 2, u64::MAX, &None));
        assert_eq!((sum.p50_us, sum.p99_us), (Some(500), Some(16_384_000)));

        let pay = "shop/pay".parse().unwrap();
        let one = pairs(summaries(), Some(&pay), None);
        assert_eq!((one.len(), one[0].service.as_deref(), one[0].connections), (1, Some("shop/pay"), 10));
        assert_eq!(pairs(summaries(), None, Some(&name("west"))).len(), 2);
        assert_eq!(pairs(summaries(), None, Some(&name("north"))), Vec::new());
    }

    #[test]
    fn fingerprint_changes_only_when_a_figure_changes() {
        let outline = |to: &str, age_ms: u64| {
            let traffic = vec![
                calls("shop/cart", to, ConnectionSide::Calling),
                calls("shop/pay", "west", ConnectionSide::Called),
            ];
            let summary =
                Some((Arc::new(ClusterHealthSummary { traffic, ..ClusterHealthSummary::default() }), age_ms));
            let clusters =
                [(ClusterId(1), ClusterObservation { summary, ..ClusterObservation::default() })].into();
            TrafficFingerprint::of(&CollectedObservations { clusters, ..CollectedObservations::default() })
        };
        let first = outline("west", 9_000);
        assert_eq!(first.sums, api::NewTraffic { connections: 10, failures: 1 });
        assert_eq!(outline("west", 5), first);
        assert_ne!(outline("north", 9_000), first, "as many calls go elsewhere");
    }

    #[test]
    fn percentiles_are_absent_without_calls() {
        assert_eq!(percentile(&[0; CONNECT_LATENCY_BUCKETS_US.len() + 1], 99), None);
    }
}
