//! One calling proxy: it passes picks and answers to the product's balancer, as the proxy's shell does.

use super::pods::{Answer, Pods};
use super::scenario::{Defect, FailureKind, Scenario};
use crate::outcome::Outcome;
use crate::retry::RetryBudget;
use crate::{
    Attempt, Balancer, ConnectionEnd, EjectionChanges, EjectionState, EndpointHealth, Latency, PickRequest,
    PodSpec,
};
use rand::rngs::SmallRng;
use std::sync::Arc;

pub(super) struct Proxy {
    pub(super) cluster: usize,
    /// The service that it calls. The last one has the number [`Scenario::hops`].
    pub(super) hop: usize,
    pub(super) balancer: Balancer,
    /// For each position in the balancer, the index of the pod.
    pub(super) pods: Vec<usize>,
    /// The connection failures of each pod.
    pub(super) routes: Vec<EndpointHealth>,
    pub(super) retry_budget: RetryBudget,
    subset_seed: u64,
}

impl Proxy {
    pub(super) fn new(cluster: usize, hop: usize, all_pods: usize, subset_seed: u64) -> Self {
        Proxy {
            cluster,
            hop,
            balancer: Balancer::new(&Arc::default(), &[], subset_seed, 0),
            pods: Vec::new(),
            routes: (0..all_pods).map(|_| EndpointHealth::default()).collect(),
            retry_budget: RetryBudget::default(),
            subset_seed,
        }
    }

    pub(super) fn configure(&mut self, (pods, specs): (Vec<usize>, Vec<PodSpec>), now: u64) {
        (self.pods, self.balancer) =
            (pods, Balancer::new(&self.balancer.health, &specs, self.subset_seed, now));
        self.balancer.sync_health(now);
    }

    /// If connection failures have ejected all pods, picks among them.
    pub(super) fn pick(
        &self,
        request: PickRequest<'_>,
        refused: &[usize],
        now: u64,
        random: &mut SmallRng,
    ) -> Option<Attempt> {
        [false, true].into_iter().find_map(|includes_ejected| {
            let is_reachable = |position: usize| {
                let pod = self.pods[position];
                !refused.contains(&pod)
                    && (includes_ejected || self.routes[pod].state(now) != EjectionState::Ejected)
            };
            self.balancer.pick(PickRequest { is_reachable: &is_reachable, ..request }, now, random)
        })
    }

    /// The choice of a router that knows everything: the fewest failures, then the least latency. It adds to no long queue of a standby.
    pub(super) fn best_pod(&self, scenario: &Scenario, pods: &Pods<'_>, now: u64) -> Option<usize> {
        let cost = |pod: &usize| {
            let place = &scenario.places[pods.all[*pod].place];
            let (queue_ms, is_standby) =
                (pods.queue_ms(*pod, now), scenario.priority(self.cluster, place) > 0);
            let wait_ms = queue_ms + pods.delay_ms(*pod, now);
            let is_useless =
                wait_ms > scenario.timeout_ms || is_standby && queue_ms > scenario.timeout_ms / 4;
            let failure_rate = pods.failure_rate(*pod, now).max(is_useless.into());
            let distance_ms = scenario.round_trip_ms(self.cluster, place) + scenario.latency_ms;
            let has_no_use = is_standby && failure_rate == 1.0;
            ((failure_rate * 100.0) as u32, has_no_use, wait_ms + u64::from(is_standby) * distance_ms)
        };
        self.pods.iter().copied().min_by_key(cost)
    }
}

/// Tells the balancer how an attempt has ended. `status` is that of an answer without a failure.
pub(super) fn end_attempt(
    scenario: &Scenario,
    mut attempt: Attempt,
    Answer { failure, latency_ms }: Answer,
    (status, round_trip_ms): (u16, u64),
    now: u64,
) -> EjectionChanges {
    use FailureKind::{Abandoned, Crash, Denied, GrpcStatus, Hang, Reset, Stall, Status};
    let latency =
        Latency { total_ms: (latency_ms + round_trip_ms) as f64, round_trip_ms: round_trip_ms as f64 };
    if scenario.is_tcp {
        let end = match failure {
            None => ConnectionEnd::Answered(latency),
            Some(Hang | Stall | Abandoned) => ConnectionEnd::ClosedByClient { has_client_sent: true },
            Some(_) => ConnectionEnd::ClosedByServer { has_client_sent: true, age_ms: latency_ms },
        };
        return attempt.end_connection(end, now);
    }
    let mut respond = |status, grpc_status: Option<u8>| {
        attempt.record_response(status, Some(latency), now);
        grpc_status.inspect(|status| attempt.record_grpc_status(*status));
        Outcome::of_response(status, grpc_status)
    };
    let outcome = match (failure, scenario.defect) {
        (None, _) => respond(status, None),
        (Some(Stall), Some(Defect::OutcomeAtHead)) | (Some(Status(429)), Some(Defect::OverloadIsSuccess)) => {
            Outcome::Success
        }
        (Some(Hang), Some(Defect::TimeoutIsIgnored)) => return EjectionChanges::default(),
        (Some(Status(status)), _) => respond(status, None),
        (Some(GrpcStatus(status)), _) => respond(200, Some(status)),
        (Some(Denied), _) => {
            respond(403, None);
            Outcome::RefusedByMesh
        }
        (Some(Reset | Crash), _) => Outcome::BrokenResponse,
        (Some(Hang | Stall), _) => Outcome::Timeout,
        (Some(Abandoned), _) => Outcome::Cancelled,
    };
    if matches!(failure, Some(Hang | Abandoned)) {
        attempt.record_wait(latency, now);
    }
    attempt.end(outcome, None, now)
}
