//! `/traffic`: connection stats between clusters, from the agents' summaries.

use super::cluster::named;
use super::pagination::Asked;
use super::{Json, Reading, Refused};
use crate::summaries::Collected;
use sealane_api as api;
use sealane_api::Pair;
use sealane_core::diagnostics::summary::{Side, Summary, Traffic, WAITED_US};
use sealane_core::name::{ClusterName, ServiceKey};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The traffic filter.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct About {
    /// Only this service, as NAMESPACE/NAME.
    service: Option<String>,
    /// Only calls from and to this cluster, with one entry per service.
    cluster: Option<String>,
}

/// Connection stats between clusters for the last minute.
#[utoipa::path(get, path = "/api/v1/traffic", params(About, super::openapi::Consistent),
    responses((status = 200, body = api::Traffic), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn traffic(
    reading: Reading,
    Asked(about): Asked<About>,
) -> Result<Json<api::Traffic>, Refused> {
    let service = about.service.map(|text| text.parse::<ServiceKey>()).transpose();
    let service = service.map_err(|error| Refused::invalid(format!("service: {error}")))?;
    let cluster = about.cluster.map(|name| named(&reading, &name)).transpose()?;
    let collected = reading.serving.summaries.collect().await;
    let told = collected.clusters.iter().filter_map(|(id, seen)| {
        let (summary, _) = seen.summary.as_ref()?;
        Some((&reading.facts.clusters.get(id)?.name, &**summary))
    });
    let pairs = pairs(told, service.as_ref(), cluster.as_ref().map(|cluster| &cluster.name));
    let unanswered = collected.silent.iter().map(|id| id.0).collect();
    Ok(Json(api::Traffic { unanswered, pairs, freshness: reading.freshness }))
}

/// Totals and a hash of all traffic, which change whenever any figure does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outline {
    pub(super) sums: api::NewTraffic,
    hash: u64,
}

impl Outline {
    pub(super) fn of(collected: &Collected) -> Self {
        let (mut sums, mut hasher) = (api::NewTraffic::default(), DefaultHasher::new());
        for (id, seen) in &collected.clusters {
            let all = seen.summary.iter().flat_map(|(summary, _)| &summary.traffic);
            for traffic in all.filter(|traffic| traffic.side == Side::Calling) {
                (id.0, traffic).hash(&mut hasher);
                sums.connections = sums.connections.saturating_add(traffic.connections);
                sums.failures = sums.failures.saturating_add(traffic.failures);
            }
        }
        Outline { sums, hash: hasher.finish() }
    }
}

/// The upper bucket bound of a percentile of the connect latency histogram.
fn percentile(waited: &[u64], percent: u64) -> Option<u64> {
    let all = waited.iter().fold(0_u64, |all, count| all.saturating_add(*count));
    let wanted = (u128::from(all) * u128::from(percent)).div_ceil(100);
    let mut seen = 0_u128;
    let place = waited.iter().position(|count| {
        seen += u128::from(*count);
        seen >= wanted
    })?;
    (all > 0).then(|| WAITED_US.get(place).or(WAITED_US.last()).copied()).flatten()
}

/// Sums the callers' reports. The called side would count the same connections again.
fn pairs<'a>(
    told: impl Iterator<Item = (&'a ClusterName, &'a Summary)>,
    service: Option<&ServiceKey>,
    cluster: Option<&ClusterName>,
) -> Vec<Pair> {
    let mut sums: BTreeMap<(String, Option<String>, Option<String>), Traffic> = BTreeMap::new();
    let by_service = service.is_some() || cluster.is_some();
    for (from, summary) in told {
        let about = |traffic: &&Traffic| {
            let involved = cluster.is_none_or(|it| it == from || traffic.cluster.as_ref() == Some(it));
            let meant = service.is_none_or(|it| traffic.service.as_ref() == Some(it));
            traffic.side == Side::Calling && involved && meant
        };
        for traffic in summary.traffic.iter().filter(about) {
            let service = traffic.service.as_ref().filter(|_| by_service).map(ToString::to_string);
            let to = traffic.cluster.as_ref().map(ToString::to_string);
            let nothing = || Traffic::none(None, Side::Calling, None);
            sums.entry((from.to_string(), to, service)).or_insert_with(nothing).add(traffic);
        }
    }
    let pair = |((from, to, service), sum): (_, Traffic)| Pair {
        from,
        to,
        service,
        connections: sum.connections,
        failures: sum.failures,
        sent: sum.sent,
        received: sum.received,
        p50_us: percentile(&sum.waited, 50),
        p99_us: percentile(&sum.waited, 99),
    };
    sums.into_iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::problem::Seen;
    use sealane_core::identity::ClusterId;
    use std::sync::Arc;

    fn name(text: &str) -> ClusterName {
        ClusterName::parse(text).unwrap()
    }

    /// Stats for ten connections, one of which was slower than the largest histogram bucket.
    fn calls(service: &str, to: &str, side: Side) -> Traffic {
        let mut waited = [0; WAITED_US.len() + 1];
        (waited[1], waited[WAITED_US.len()]) = (9, 1);
        let (service, cluster) = (Some(service.parse().unwrap()), Some(name(to)));
        Traffic { service, side, cluster, connections: 10, failures: 1, sent: 5, received: u64::MAX, waited }
    }

    #[test]
    fn calls_are_summed_by_the_callers_word_and_told_by_service_where_one_is_asked_about() {
        let traffic = vec![
            calls("shop/cart", "west", Side::Calling),
            calls("shop/pay", "west", Side::Calling),
            calls("shop/pay", "west", Side::Called),
        ];
        let (east, summary) = (name("east"), Summary { traffic, ..Summary::default() });
        let told = || std::iter::once((&east, &summary));
        let all = pairs(told(), None, None);
        let [sum] = &all[..] else { panic!("{all:?}") };
        assert_eq!((sum.connections, sum.failures, sum.received, &sum.service), (20, 2, u64::MAX, &None));
        assert_eq!((sum.p50_us, sum.p99_us), (Some(500), Some(16_384_000)));

        let pay = "shop/pay".parse().unwrap();
        let one = pairs(told(), Some(&pay), None);
        assert_eq!((one.len(), one[0].service.as_deref(), one[0].connections), (1, Some("shop/pay"), 10));
        assert_eq!(pairs(told(), None, Some(&name("west"))).len(), 2);
        assert_eq!(pairs(told(), None, Some(&name("north"))), Vec::new());
    }

    #[test]
    fn traffic_is_news_when_a_figure_is_another_and_not_when_it_is_only_told_again() {
        let outline = |to: &str, age_ms: u64| {
            let traffic =
                vec![calls("shop/cart", to, Side::Calling), calls("shop/pay", "west", Side::Called)];
            let summary = Some((Arc::new(Summary { traffic, ..Summary::default() }), age_ms));
            let clusters = [(ClusterId(1), Seen { summary, ..Seen::default() })].into();
            Outline::of(&Collected { clusters, ..Collected::default() })
        };
        let first = outline("west", 9_000);
        assert_eq!(first.sums, api::NewTraffic { connections: 10, failures: 1 });
        assert_eq!(outline("west", 5), first);
        assert_ne!(outline("north", 9_000), first, "as many calls go elsewhere");
    }

    #[test]
    fn without_calls_nobody_waited() {
        assert_eq!(percentile(&[0; WAITED_US.len() + 1], 99), None);
    }
}
