//! Picks the endpoint for each HTTP request, among single pods: those that are dialled directly, and the slots of gateways.
//!
//! It draws two endpoints by weight from the first priority that has an available one, and compares their load. Only a
//! subset of a large service is drawn from, so that a caller does not need a session for each of a thousand pods. The subset
//! differs between callers, and grows with the requests in flight.

use super::{ENDPOINT_SHARE, UpstreamChoice, UpstreamRoute};
use crate::balance::EjectionState;
use crate::balance::peak_ewma::prefers_second;
use crate::balance::picker::{CandidateState, PickSeed, mix, pick, stable_hash};
use crate::session::request_endpoint::RequestEndpoint;
use rand::Rng;
use sealane_core::net::sni::EndpointSlot;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

/// The size of the subset of endpoints while few requests are in flight.
const MIN_SUBSET_SIZE: usize = 32;
/// How many endpoints the subset has for each request in flight.
const SUBSET_SIZE_PER_REQUEST: usize = 4;
/// How many draws look for two available endpoints, before all endpoints are examined.
const MAX_DRAWS: usize = 6;

/// An endpoint, and the route to it.
#[derive(Debug)]
pub(crate) struct RequestTarget {
    /// The index of the route among the port's candidates.
    pub(crate) choice: usize,
    /// The endpoint's number among those that the candidate reaches.
    pub(crate) slot: u16,
    /// How many endpoints the candidate reaches.
    pub(crate) slots: u16,
    /// The endpoint's load, ejection state and connections.
    pub(crate) endpoint: Arc<RequestEndpoint>,
    /// Identifies the pod. It is the same through every gateway.
    pod: u64,
    /// The sum of the weights up to and including this target, within its priority.
    weight_sum: u64,
}

/// The request load balancer of one port.
#[derive(Debug)]
pub(crate) struct RequestBalancer {
    /// The targets by priority, and in a random but stable order within it.
    pub(crate) targets: Vec<RequestTarget>,
    priorities: Vec<Range<usize>>,
    /// The number of requests in flight.
    pub(crate) in_flight: AtomicUsize,
}

/// How many endpoints a candidate reaches. The gateways of a cluster share the weight of its endpoints.
pub(crate) fn endpoint_count(choice: &UpstreamChoice, all: &[Arc<UpstreamChoice>]) -> u32 {
    if !matches!(choice.via, UpstreamRoute::Gateway | UpstreamRoute::GatewayItself) {
        return 1;
    }
    let gateways = all.iter().filter(|other| other.via == choice.via && other.cluster == choice.cluster);
    let shares = gateways.fold(0, |sum: u32, gateway| sum.saturating_add(gateway.share));
    (shares.saturating_add(ENDPOINT_SHARE / 2) / ENDPOINT_SHARE).max(1)
}

impl RequestBalancer {
    /// Lists the endpoints of a port's candidates. Their state belongs to the session pools, and so survives config changes.
    pub(super) fn new(choices: &[Arc<UpstreamChoice>]) -> Self {
        static SUBSET_SEED: LazyLock<u64> = LazyLock::new(rand::random);
        let mut targets = Vec::new();
        for (index, choice) in choices.iter().enumerate() {
            let Ok(dial) = &choice.dial else { continue };
            let slots = endpoint_count(choice, choices).min(EndpointSlot::MAX_SLOTS.into()) as u16;
            let group = match (&choice.via, choice.via.endpoint()) {
                (UpstreamRoute::Gateway | UpstreamRoute::GatewayItself, _) | (_, Some(_)) => {
                    stable_hash(format!("{} {}", choice.cluster, choice.via).as_bytes())
                }
                _ => choice.affinity_hash,
            };
            let weight = (u64::from(choice.share) << 16) / u64::from(slots);
            for (slot, endpoint) in (0..slots).zip(dial.pool.request_endpoints(slots)) {
                let pod = mix(group ^ mix(slot.into()) ^ *SUBSET_SEED);
                targets.push(RequestTarget {
                    choice: index,
                    slot,
                    slots,
                    endpoint,
                    pod,
                    weight_sum: weight.max(1),
                });
            }
        }
        targets.sort_by_key(|target| (choices[target.choice].order(), target.pod));
        let (mut priorities, mut start) = (Vec::new(), 0);
        for same in targets.chunk_by_mut(|a, b| choices[a.choice].order() == choices[b.choice].order()) {
            for at in 1..same.len() {
                same[at].weight_sum += same[at - 1].weight_sum;
            }
            priorities.push(start..start + same.len());
            start += same.len();
        }
        RequestBalancer { targets, priorities, in_flight: AtomicUsize::new(0) }
    }

    /// Picks a target that was not tried yet. If all are ejected, picks among them.
    pub(crate) fn pick(
        &self,
        choices: &[Arc<UpstreamChoice>],
        tried: &[usize],
        now: u64,
        random: &mut impl Rng,
    ) -> Option<usize> {
        let is_untried = |at: usize| !tried.contains(&at);
        let is_available = |at: usize| {
            let target = &self.targets[at];
            let states = [choices[target.choice].health.state(now), target.endpoint.health.state(now)];
            !states.contains(&EjectionState::Ejected) && is_untried(at)
        };
        let mut among = |is_eligible: &dyn Fn(usize) -> bool| {
            self.priorities
                .iter()
                .find_map(|priority| self.pick_in(priority.clone(), is_eligible, now, random))
        };
        among(&is_available).or_else(|| among(&is_untried))
    }

    fn pick_in(
        &self,
        priority: Range<usize>,
        is_eligible: &dyn Fn(usize) -> bool,
        now: u64,
        random: &mut impl Rng,
    ) -> Option<usize> {
        if priority.len() == 1 {
            return is_eligible(priority.start).then_some(priority.start);
        }
        let size = MIN_SUBSET_SIZE.max(SUBSET_SIZE_PER_REQUEST * self.in_flight.load(Ordering::Relaxed));
        let subset = &self.targets[priority.start..priority.end.min(priority.start + size)];
        let total = subset.last()?.weight_sum;
        let mut draw = |is_wanted: &dyn Fn(usize) -> bool| {
            let drawn = (0..MAX_DRAWS).map(|_| {
                let point = random.random_range(0..total);
                priority.start + subset.partition_point(|target| target.weight_sum <= point)
            });
            drawn.chain(priority.clone()).find(|at| is_eligible(*at) && is_wanted(*at))
        };
        let first = draw(&|_| true)?;
        let Some(second) = draw(&|at| self.targets[at].pod != self.targets[first].pod) else {
            return Some(first);
        };
        let [first_load, second_load] = [first, second].map(|at| *self.targets[at].endpoint.load());
        Some(if prefers_second(&first_load, &second_load, now, random.random()) { second } else { first })
    }

    /// Picks the target for a client with ClientIP affinity. Its candidate is the one that its TCP connections get.
    pub(crate) fn pick_for_client(
        &self,
        choices: &[Arc<UpstreamChoice>],
        tried: &[usize],
        now: u64,
        client: u64,
    ) -> Option<usize> {
        let state = |(index, choice): (usize, &Arc<UpstreamChoice>)| CandidateState {
            priority: choice.order(),
            weight: choice.share,
            state: choice.health.state(now),
            tried: choice.dial.is_err() || tried.iter().any(|at| self.targets[*at].choice == index),
            affinity_hash: choice.affinity_hash,
        };
        let states: Vec<CandidateState> = choices.iter().enumerate().map(state).collect();
        let choice = pick(&states, PickSeed::Client(client))?;
        let is_own = |target: &RequestTarget| u64::from(target.slot) == client % u64::from(target.slots);
        self.targets.iter().position(|target| target.choice == choice && is_own(target))
    }

    /// The targets that lead to the same pod as the target `at`, including itself.
    pub(crate) fn same_pod(&self, at: usize) -> impl Iterator<Item = usize> {
        (0..self.targets.len()).filter(move |other| self.targets[*other].pod == self.targets[at].pod)
    }

    /// Whether one more endpoint may be ejected for failed requests. At most half are, so a service whose pods all fail
    /// keeps its capacity.
    pub(crate) fn may_eject(&self, now: u64) -> bool {
        let is_ejected =
            |target: &&RequestTarget| target.endpoint.health.state(now) == EjectionState::Ejected;
        2 * (self.targets.iter().filter(is_ejected).count() + 1) <= self.targets.len()
    }
}
