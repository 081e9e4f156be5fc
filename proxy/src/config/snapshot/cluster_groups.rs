//! Picks a group of clusters for each connection or request. [`UpstreamGroups`] decides; this module gives it the proxy's
//! health state, and caches its results.

use super::{ENDPOINT_SHARE, OutboundPort, UpstreamChoice};
use sealane_balance::EjectionState;
use sealane_core::name::ClusterName;
use sealane_core::view::Candidate;
use sealane_route::priority::{FailoverOrder, MIN_POD_HEALTH, Upstream, UpstreamGroups};
use sealane_route::table::ActivePolicy;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// How long the groups' shares are cached, in milliseconds.
const SHARES_TTL_MS: u64 = 100;

/// The failures that make an endpoint unhealthy for the groups' shares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpillCause {
    ConnectFailure,
    /// Also failed requests, and connections without an answer.
    AnyFailure,
}

/// The groups of one port.
#[derive(Debug)]
pub(crate) struct ClusterGroups {
    groups: UpstreamGroups,
    /// For each group, the view of the port that has its failover order.
    views: Vec<OnceLock<Arc<OutboundPort>>>,
    /// For each [`SpillCause`]: when the shares expire, and each group's share.
    shares: Mutex<[(u64, Vec<f64>); 2]>,
}

fn upstreams(choices: &[Arc<UpstreamChoice>]) -> impl Iterator<Item = Upstream<'_>> + Clone {
    choices.iter().map(|choice| Upstream {
        cluster: &choice.cluster,
        tier: choice.tier,
        priority: choice.priority,
        endpoints: f64::from(choice.share) / f64::from(ENDPOINT_SHARE),
    })
}

/// For each candidate, the part of its endpoints that can be dialled and is not ejected.
fn healthy_parts(port: &OutboundPort, cause: SpillCause, now: u64) -> Vec<f64> {
    let is_up =
        |choice: &UpstreamChoice| choice.dial.is_ok() && choice.health.state(now) != EjectionState::Ejected;
    let mut healthy: Vec<f64> = port.choices.iter().map(|choice| f64::from(is_up(choice))).collect();
    if cause == SpillCause::AnyFailure && port.fails_over_on_errors() && !port.health.is_empty() {
        for (pod, share) in port.balancer().pods.avoided_pods(now) {
            for target in port.balancer().targets_of(pod) {
                healthy[target.choice] -= (1.0 - share.max(MIN_POD_HEALTH)) / f64::from(target.slots);
            }
        }
    }
    healthy
}

impl ClusterGroups {
    /// Groups the choices of a port; `None` if the policy does not order clusters.
    pub(crate) fn new(
        policy: &ActivePolicy,
        choices: &[Arc<UpstreamChoice>],
        own: Option<&ClusterName>,
        candidates: &[Candidate],
    ) -> Option<Self> {
        let groups = UpstreamGroups::new(policy, own, candidates, upstreams(choices))?;
        Some(ClusterGroups { views: vec![OnceLock::new(); groups.count()], groups, shares: Mutex::default() })
    }

    /// The view of `port` for a uniformly random `draw`; `None` if the port has no candidates.
    pub(super) fn pick(
        &self,
        port: &OutboundPort,
        cause: SpillCause,
        draw: u32,
        now: u64,
    ) -> Option<&Arc<OutboundPort>> {
        let point = f64::from(draw) / (f64::from(u32::MAX) + 1.0);
        let at = {
            // Ignore poisoning: no update under this lock can be left half done.
            let mut by_cause = self.shares.lock().unwrap_or_else(PoisonError::into_inner);
            let shares = &mut by_cause[cause as usize];
            if now >= shares.0 {
                *shares = (
                    now + SHARES_TTL_MS,
                    self.groups.shares(upstreams(&port.choices), &healthy_parts(port, cause, now)),
                );
            }
            let mut sum = 0.0;
            shares.1.iter().position(|share| {
                sum += share;
                point < sum
            })?
        };
        Some(self.views[at].get_or_init(|| self.view(port, at)))
    }

    fn view(&self, port: &OutboundPort, first: usize) -> Arc<OutboundPort> {
        let ordered = port.choices.iter().zip(self.groups.order(upstreams(&port.choices), first));
        let ranked = ordered.map(|(choice, FailoverOrder { rank, priority })| {
            Arc::new(UpstreamChoice { rank, priority, ..UpstreamChoice::clone(choice) })
        });
        port.view(ranked.collect())
    }
}
