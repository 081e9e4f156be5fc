//! The event loop: one calling proxy, and the pods' responses.

use super::scenario::{BadRequests, Defect, FailureKind, Scenario};
use crate::hash::mix;
use crate::outcome::Outcome;
use crate::retry::{
    RetryAction, RetryBudget, RetryLimits, RetryRules, RetrySchedule, RetryState, RetryTrigger,
    decide_request_retry,
};
use crate::{Attempt, Balancer, PickRequest, PodSpec};
use rand::Rng;
use rand::rngs::SmallRng;
use sealane_route::table::Retry;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What happened to one request.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) user: u64,
    pub(super) is_bad: bool,
    pub(super) has_failed: bool,
    /// The pod of each attempt.
    pub(super) pods: Vec<u64>,
    /// The cluster of the last attempt.
    pub(super) cluster: usize,
    schedule: RetrySchedule,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) requests: Vec<Request>,
    pub(super) pod_ejections: usize,
    pub(super) locality_ejections: usize,
}

impl History {
    /// The requests that began this long after the first failure ended, or later.
    pub(super) fn after_first_failure(&self, delay_ms: u64) -> &[Request] {
        let first =
            self.requests.iter().filter(|request| request.has_failed).map(|request| request.ended).min();
        &self.requests
            [self.requests.partition_point(|request| request.began < first.unwrap_or(0) + delay_ms)..]
    }
}

pub(super) fn share(requests: &[Request], filter: impl Fn(&Request) -> bool) -> f64 {
    requests.iter().filter(|request| filter(request)).count() as f64 / requests.len() as f64
}

struct Response {
    attempt: Attempt,
    failure: Option<FailureKind>,
    latency_ms: u64,
}

struct World<'a> {
    scenario: &'a Scenario,
    random: &'a mut SmallRng,
    specs: Vec<PodSpec>,
    balancer: Balancer,
    /// By time and request: a response, or else the start of an attempt.
    events: BTreeMap<(u64, usize), Option<Response>>,
    /// For each cluster, the time until which its capacity is used up.
    busy_until: Vec<f64>,
    retry_budget: RetryBudget,
    history: History,
}

impl Scenario {
    pub(super) fn pod_specs(&self) -> Vec<PodSpec> {
        let pods = (0..).zip(&self.clusters).flat_map(|(number, cluster)| {
            let slots = if self.defect == Some(Defect::PodsAreSlots) { cluster.pods as u64 } else { 0 };
            (0..cluster.pods as u64).map(move |pod| PodSpec {
                id: mix(slots << 40 | number << 20 | pod),
                cluster: number,
                zone_group: 0,
                priority: cluster.priority,
                weight: 1,
                is_last_resort: cluster.is_excluded,
            })
        });
        pods.collect()
    }

    fn request(&self, number: u64, random: &mut SmallRng) -> Request {
        let is_bad = self.fault.contains(&number)
            && self.bad_requests.is_some_and(|bad| match bad {
                BadRequests::Share(share) | BadRequests::User(share) | BadRequests::Anonymous(share) => {
                    random.random_bool(share)
                }
                BadRequests::Bursts { len, period } => number % period < len,
            });
        let is_bad_user = is_bad && matches!(self.bad_requests, Some(BadRequests::User(_)));
        let user = if is_bad_user { 0 } else { random.random_range(1..=self.users.max(1)) };
        let began = number * self.interval_ms + random.random_range(1..=self.interval_ms);
        Request { began, user, is_bad, ..Request::default() }
    }

    pub(super) fn run(&self, random: &mut SmallRng) -> History {
        let requests: Vec<_> = (0..self.requests).map(|number| self.request(number, random)).collect();
        let specs = self.pod_specs();
        let mut world = World {
            scenario: self,
            balancer: Balancer::new(&Arc::default(), &specs, random.random(), 0),
            random,
            specs,
            events: requests.iter().enumerate().map(|(at, request)| ((request.began, at), None)).collect(),
            retry_budget: RetryBudget::default(),
            busy_until: vec![0.0; self.clusters.len()],
            history: History { requests, ..History::default() },
        };
        while let Some(((now, at), event)) = world.events.pop_first() {
            match event {
                None => world.send(at, now),
                Some(response) => world.receive(at, response, now),
            }
        }
        world.history
    }

    fn outcome(&self, failure: Option<FailureKind>) -> Outcome {
        match (failure, self.defect) {
            (None, _)
            | (Some(FailureKind::Stall), Some(Defect::OutcomeAtHead))
            | (Some(FailureKind::Status(429)), Some(Defect::OverloadIsSuccess)) => Outcome::Success,
            (Some(FailureKind::Hang), Some(Defect::TimeoutIsIgnored)) => Outcome::RefusedByMesh,
            (Some(FailureKind::Status(status)), _) => Outcome::of_response(status, None),
            (Some(FailureKind::GrpcStatus(status)), _) => Outcome::of_response(200, Some(status)),
            (Some(FailureKind::Reset), _) => Outcome::BrokenResponse,
            (Some(FailureKind::Hang | FailureKind::Stall), _) => Outcome::Timeout,
            (Some(FailureKind::Abandoned), _) => Outcome::Cancelled,
        }
    }
}

impl World<'_> {
    fn send(&mut self, at: usize, now: u64) {
        let (scenario, request) = (self.scenario, &mut self.history.requests[at]);
        let is_anonymous = request.is_bad && matches!(scenario.bad_requests, Some(BadRequests::Anonymous(_)));
        let pick = PickRequest {
            key: (scenario.users > 0 && !is_anonymous).then(|| mix(!request.user)),
            tried: if scenario.defect == Some(Defect::RetryForgetsPods) { &[] } else { &request.pods },
            fails_over: scenario.fails_over && scenario.defect != Some(Defect::FirstPriorityKeepsTraffic),
            ..PickRequest::default()
        };
        let attempt = self.balancer.pick(pick, now, self.random).unwrap();
        let pod = self.specs[attempt.position];
        if request.pods.is_empty() {
            self.retry_budget.record_request(now);
        }
        request.pods.push(pod.id);
        request.cluster = pod.cluster as usize;
        let cluster = &scenario.clusters[request.cluster];
        let number = attempt.position - self.specs.partition_point(|other| other.cluster < pod.cluster);
        let is_broken = number < cluster.broken && scenario.fault.contains(&(now / scenario.interval_ms));
        let mut failure = (request.is_bad || is_broken && self.random.random_bool(scenario.failure_rate))
            .then_some(scenario.kind);
        if let Some(capacity) = cluster.capacity {
            let busy_until = &mut self.busy_until[request.cluster];
            if *busy_until > now as f64 + 1_000.0 {
                failure = Some(FailureKind::Status(429));
            } else {
                *busy_until = busy_until.max(now as f64) + 1_000.0 / capacity;
            }
        }
        let latency_ms = match failure {
            None if scenario.has_streams && at.is_multiple_of(2) => 3_600_000,
            None => self.random.random_range(scenario.latency_ms / 2..=scenario.latency_ms * 3 / 2),
            Some(FailureKind::Hang | FailureKind::Stall | FailureKind::Abandoned) => scenario.timeout_ms,
            Some(_) => 1,
        };
        self.events.insert(
            (now + latency_ms + cluster.round_trip_ms, at),
            Some(Response { attempt, failure, latency_ms }),
        );
    }

    fn receive(&mut self, at: usize, Response { attempt, failure, latency_ms }: Response, now: u64) {
        if matches!(failure, None | Some(FailureKind::Hang | FailureKind::Abandoned)) {
            attempt.record_latency(latency_ms as f64, now);
        }
        let ejections = attempt.end(self.scenario.outcome(failure), None, now);
        self.history.pod_ejections += usize::from(ejections.pod.is_some());
        self.history.locality_ejections += usize::from(ejections.locality_of.is_some());
        let request = &mut self.history.requests[at];
        (request.ended, request.has_failed) = (now, failure.is_some());
        if let Some(backoff_ms) = failure.and_then(|failure| self.retry(at, failure, now)) {
            self.events.insert((now + backoff_ms, at), None);
        }
    }

    /// The backoff before a retry, if the route gives one.
    fn retry(&mut self, at: usize, failure: FailureKind, now: u64) -> Option<u64> {
        let trigger = match failure {
            FailureKind::Status(status) => RetryTrigger::Response { status, grpc_status: None },
            FailureKind::GrpcStatus(status) => {
                RetryTrigger::Response { status: 200, grpc_status: Some(status) }
            }
            FailureKind::Reset | FailureKind::Hang => RetryTrigger::NoResponse,
            FailureKind::Stall | FailureKind::Abandoned => RetryTrigger::Aborted,
        };
        let state = RetryState { is_replayable: true, is_idempotent: true, ..RetryState::default() };
        let RetryAction::AskPolicy(cause) = decide_request_retry(trigger, state) else { return None };
        let route = Retry { codes: vec![429, 500], attempts: Some(self.scenario.retries), backoff: None };
        let (rules, schedule) =
            (RetryRules { route: Some(&route), policy: None }, &mut self.history.requests[at].schedule);
        let backoff = schedule.try_retry(
            rules,
            cause,
            RetryLimits::default(),
            &mut self.retry_budget,
            now,
            self.random.random(),
        );
        Some(backoff.ok()?.as_millis() as u64)
    }
}
