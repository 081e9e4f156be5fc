//! What a caller has learned about the pods of one port, and how each attempt adds to it.
//!
//! Lock order: the port's statistics first. Several pods or localities are locked together only under that lock.

use crate::locality::{LocalityState, TrialDraw};
use crate::outcome::Outcome;
use crate::pod::PodState;
use crate::port_stats::{PortStats, Sample};
use crate::retry::RetryBudget;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

pub(crate) type Shared<T> = Arc<Mutex<T>>;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: a half-done update only distorts an estimate.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A cluster, and a zone group in it.
pub(crate) type LocalityId = (u64, u8);

/// The health of a port's pods. It outlives the port's balancers, which are rebuilt with each change of the configuration.
#[derive(Debug, Default)]
pub struct PortHealth {
    pub(crate) stats: Mutex<PortStats>,
    pub(crate) pods: Mutex<BTreeMap<u64, Shared<PodState>>>,
    pub(crate) localities: Mutex<BTreeMap<LocalityId, Shared<LocalityState>>>,
    outage: Mutex<Option<Outage>>,
    retry_budget: OnceLock<Arc<Mutex<RetryBudget>>>,
}

/// A time in which no pod accepts connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// When the first client failed to connect.
    pub began_ms: u64,
    /// When the last one did.
    pub last_client_ms: u64,
}

impl PortHealth {
    /// The retry budget of a port that has no routes or policy of its own, such as the backend of a Gateway.
    pub fn retry_budget(&self) -> Arc<Mutex<RetryBudget>> {
        Arc::clone(self.retry_budget.get_or_init(Arc::default))
    }

    /// Locks the record of the current outage.
    pub fn outage(&self) -> MutexGuard<'_, Option<Outage>> {
        lock(&self.outage)
    }

    /// Whether no balancer has listed a pod.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        lock(&self.pods).is_empty()
    }
}

/// Which ejections an outcome has begun or ended. The numbers are positions in the balancer's list of pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EjectionChanges {
    /// The attempt's pod.
    pub pod: Option<usize>,
    /// One pod of an ejected locality.
    pub locality_of: Option<usize>,
    /// The attempt's pod, if it or its locality has completed the slow start.
    pub recovered: Option<usize>,
}

/// Why an attempt goes to its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptKind {
    Regular,
    /// The pod or its locality is in the slow start after an ejection.
    Recovery,
    PodProbe,
    LocalityProbe,
}

/// An attempt's part in a trial.
#[derive(Debug)]
pub(crate) struct TrialEntry {
    /// The pod that was picked before the draw, and its locality.
    pub(crate) position: usize,
    pub(crate) locality: Shared<LocalityState>,
    pub(crate) draw: TrialDraw,
}

/// A request in flight at one pod. If it is dropped without [`Attempt::end`], it counts neither for nor against the pod.
#[derive(Debug)]
pub struct Attempt {
    /// The pod's position in the balancer's list.
    pub position: usize,
    pub(crate) health: Arc<PortHealth>,
    pub(crate) pod: Shared<PodState>,
    pub(crate) locality: Shared<LocalityState>,
    pub(crate) kind: AttemptKind,
    pub(crate) trial: Option<TrialEntry>,
    pub(crate) key: Option<u64>,
    /// The port's sequence number at the pick.
    pub(crate) began: u64,
    pub(crate) began_ms: u64,
    /// Whether the attempt has cost its client a failure.
    pub(crate) has_failed: bool,
}

impl Attempt {
    pub(crate) fn is_diverted(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.draw.is_diverted)
    }

    pub(crate) fn is_probe(&self) -> bool {
        matches!(self.kind, AttemptKind::PodProbe | AttemptKind::LocalityProbe)
    }

    /// Records how long the application took to answer, or a lower bound of that.
    pub fn record_latency(&self, latency_ms: f64, now: u64) {
        lock(&self.pod).load.record_latency(latency_ms, now);
    }

    /// Whether the port has never had a success, as when all its responses are streams that clients cancel.
    #[must_use]
    pub fn port_lacks_successes(&self) -> bool {
        lock(&self.health.stats).total.successes == 0
    }

    /// Records the outcome. `consecutive_errors` is the TrafficPolicy's rule for ejecting a pod, if it has one.
    pub fn end(mut self, outcome: Outcome, consecutive_errors: Option<u32>, now: u64) -> EjectionChanges {
        let mut ejections = EjectionChanges::default();
        let (stats, pod) = (&mut *lock(&self.health.stats), &mut *lock(&self.pod));
        let (is_failure, is_cancelled) = (outcome != Outcome::Success, outcome == Outcome::Cancelled);
        if outcome == Outcome::RefusedByMesh {
            return ejections;
        }
        stats.sequence += 1;
        let sample = Sample { is_failure, is_cancelled, key: self.key, began: self.began, now };
        let is_ejected = |pod: &PodState| pod.ejection.is_some() || lock(&self.locality).ejection.is_some();
        let was_ejected = is_ejected(pod);
        if !was_ejected && !self.is_diverted() && pod.compare(&sample, stats, consecutive_errors) {
            ejections.pod = Some(self.position);
        }
        pod.record(&sample, stats);
        // Such a request is sent again, and connection failures have their own failover.
        if outcome == Outcome::NotDelivered {
            return ejections;
        }
        if self.kind == AttemptKind::Regular && !self.is_diverted() {
            stats.record_baseline(&sample);
        }
        // A pod that is known to fail says nothing new about its locality.
        if !(is_failure && self.kind == AttemptKind::PodProbe) {
            let trial = self
                .trial
                .as_ref()
                .filter(|trial| lock(&trial.locality).record_trial(trial.draw, &sample, stats));
            ejections.locality_of = trial.map(|trial| trial.position);
            lock(&self.locality).record(&sample, stats, self.is_diverted());
        }
        ejections.recovered = (was_ejected && !is_ejected(pod)).then_some(self.position);
        self.has_failed = is_failure;
        ejections
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let mut stats = lock(&self.health.stats);
        stats.in_flight -= 1;
        lock(&self.pod).load.in_flight -= 1;
        if self.is_probe() && !self.has_failed {
            stats.refund_probe();
        }
        if self.is_diverted() {
            lock(&self.locality).end_trial_request(self.began_ms);
        }
    }
}
