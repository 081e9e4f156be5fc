//! Describes the settings of a TrafficPolicy.

use super::{join, labelled};
use crate::policy::{
    Affinity, CircuitBreaker, ClusterEntry, Faults, RateLimit, RetryPolicy, TrafficPolicySpec,
};

/// One line for each setting.
pub(super) fn settings(spec: &TrafficPolicySpec) -> Vec<String> {
    let TrafficPolicySpec {
        clusters,
        spill_below_healthy_percent,
        failover_on_errors,
        affinity,
        retries,
        circuit_breaker,
        rate_limit,
        faults,
        max_body_bytes,
        buffer_body_bytes,
        compression,
    } = spec;
    let lines = [
        labelled("clusters:", [cluster_order(clusters)]),
        spill_below_healthy_percent
            .map(|percent| format!("spill to the next priority below {percent} % healthy endpoints")),
        labelled("failover on errors:", failover_on_errors.map(|is_on| if is_on { "on" } else { "off" })),
        labelled("affinity:", affinity.iter().flat_map(affinity_sources).flatten()),
        labelled("retries:", retries.iter().flat_map(retry_limits).flatten()),
        labelled("circuit breaker:", circuit_breaker.iter().flat_map(breaker_limits).flatten()),
        labelled("rate limit of each pod:", rate_limit.iter().flat_map(rates).flatten()),
        labelled("injected faults:", faults.iter().flat_map(injections).flatten()),
        max_body_bytes.map(|bytes| format!("request bodies of at most {bytes} bytes")),
        buffer_body_bytes
            .map(|bytes| format!("request bodies without a length are buffered, up to {bytes} bytes")),
        labelled(
            "compression:",
            compression.iter().flat_map(|it| &it.algorithms).map(|coding| coding.as_str()),
        ),
    ];
    lines.into_iter().flatten().collect()
}

fn cluster_order(entries: &[ClusterEntry]) -> String {
    let mut entries = entries.to_vec();
    entries.sort_by_key(|entry| entry.priority);
    let entry = |entry: &ClusterEntry| {
        let weight = entry.weight.map(|weight| format!("(weight {weight})"));
        join([entry.name.clone(), labelled("region", &entry.region), weight].into_iter().flatten(), " ")
    };
    let priorities = entries.chunk_by(|one, other| one.priority == other.priority);
    join(priorities.map(|priority| join(priority.iter().map(entry), " and ")), ", then ")
}

fn affinity_sources(affinity: &Affinity) -> [Option<String>; 4] {
    [
        labelled("by the cookie", &affinity.cookie),
        labelled("by the header", &affinity.header),
        labelled("by the session cookie", affinity.session_cookie.iter().map(|cookie| &cookie.name)),
        affinity.client_address.then(|| "by the client's address".to_owned()),
    ]
}

fn retry_limits(retries: &RetryPolicy) -> [Option<String>; 2] {
    [
        Some(format!("a budget of {} % plus {} a second", retries.budget_percent, retries.min_per_second)),
        labelled(&format!("up to {} on the gRPC status", retries.grpc_attempts), &retries.grpc_codes),
    ]
}

fn breaker_limits(breaker: &CircuitBreaker) -> [Option<String>; 2] {
    [
        breaker
            .max_requests
            .map(|limit| format!("at most {limit} requests in flight and {} pending", breaker.max_pending)),
        breaker.consecutive_errors.map(|limit| format!("eject an endpoint after {limit} consecutive errors")),
    ]
}

fn rates(limit: &RateLimit) -> [Option<String>; 2] {
    [
        limit.requests_per_second.map(|rate| format!("{rate} requests a second")),
        limit.per_caller.map(|rate| format!("{rate} requests a second for each caller")),
    ]
}

fn injections(faults: &Faults) -> [Option<String>; 3] {
    [
        faults
            .abort
            .as_ref()
            .map(|abort| format!("status {} for {} % of the requests", abort.status, abort.percent)),
        faults
            .delay
            .as_ref()
            .map(|delay| format!("a delay of {} for {} % of the requests", delay.duration, delay.percent)),
        labelled("only in the rules", &faults.rules),
    ]
}
