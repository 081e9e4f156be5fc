//! A fleet, its traffic and its faults.

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::ops::Range;

/// How a request fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    Status(u16),
    GrpcStatus(u8),
    Reset,
    /// No response until the route's timeout.
    Hang,
    /// A head, and then nothing until the route's timeout.
    Stall,
    /// No response, and no route's timeout: the client gives up.
    Abandoned,
}

/// Requests that fail at every pod.
#[derive(Debug, Clone, Copy)]
pub(super) enum BadRequests {
    Share(f64),
    /// The first `len` of each `period` requests.
    Bursts {
        len: u64,
        period: u64,
    },
    /// One user, who sends this share of the requests.
    User(f64),
    /// The same, from a client without an affinity key.
    Anonymous(f64),
}

/// A known way to get balancing wrong, which the simulation must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    FirstPriorityKeepsTraffic,
    TimeoutIsIgnored,
    OutcomeAtHead,
    OverloadIsSuccess,
    RetryForgetsPods,
    PodsAreSlots,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Cluster {
    pub(super) pods: usize,
    pub(super) priority: u64,
    pub(super) round_trip_ms: u64,
    pub(super) is_excluded: bool,
    /// How many of the pods have the fault.
    pub(super) broken: usize,
    /// The requests a second above which the cluster answers 429.
    pub(super) capacity: Option<f64>,
}

#[derive(Debug, Clone)]
pub(super) struct Scenario {
    pub(super) clusters: Vec<Cluster>,
    pub(super) interval_ms: u64,
    pub(super) requests: u64,
    pub(super) latency_ms: u64,
    /// The route's timeout, or the client's.
    pub(super) timeout_ms: u64,
    pub(super) kind: FailureKind,
    /// The requests during which the fault lasts.
    pub(super) fault: Range<u64>,
    /// The share of its requests that a broken pod fails.
    pub(super) failure_rate: f64,
    pub(super) bad_requests: Option<BadRequests>,
    /// Whether every second successful response stays open for an hour.
    pub(super) has_streams: bool,
    /// The number of affinity keys; 0 without affinity.
    pub(super) users: u64,
    pub(super) retries: u32,
    pub(super) fails_over: bool,
    pub(super) defect: Option<Defect>,
}

pub(super) fn one_of<T: Copy>(random: &mut SmallRng, values: &[T]) -> T {
    *values.choose(random).unwrap()
}

impl Scenario {
    /// Two or three healthy clusters in the order of their priority, at ten requests a second.
    pub(super) fn random(random: &mut SmallRng) -> Self {
        use FailureKind::{Abandoned, GrpcStatus, Hang, Reset, Stall, Status};
        let clusters = (0..random.random_range(2..=3)).map(|priority| Cluster {
            pods: one_of(random, &[1, 2, 3, 3, 5, 10, 30, 200]),
            priority,
            round_trip_ms: priority * one_of(random, &[1, 20, 80]),
            ..Cluster::default()
        });
        Scenario {
            clusters: clusters.collect(),
            interval_ms: 100,
            requests: 1_200,
            latency_ms: one_of(random, &[2, 50, 200]),
            timeout_ms: one_of(random, &[500, 1_000, 3_000]),
            kind: one_of(random, &[Status(500), Status(429), GrpcStatus(14), Reset, Hang, Stall, Abandoned]),
            fault: one_of(random, &[0, 150])..u64::MAX,
            failure_rate: 1.0,
            bad_requests: None,
            has_streams: false,
            users: 0,
            retries: 0,
            fails_over: true,
            defect: None,
        }
    }
}
