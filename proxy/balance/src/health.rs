//! What a caller has learned about the pods of one port.
//!
//! Lock order: the port's statistics first. Several pods or localities are locked together only under that lock.

use crate::advice::ClusterAdvice;
use crate::locality::LocalityState;
use crate::pod::PodState;
use crate::port_stats::PortStats;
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
    /// The agent's latest advice, and when it expires.
    pub(crate) advice: Mutex<(Vec<ClusterAdvice>, u64)>,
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
