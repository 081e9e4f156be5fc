//! Active health check state for one peer cluster: which endpoints to probe next, in which mode, and what the responses
//! prove.
//!
//! This module does no I/O. A probe round takes about a second. While the peer's lease is live, any response proves that the
//! peer is up, including a refused connection to port 0, where nothing can listen. After the lease expires a refusal proves
//! nothing, because the kernel also refuses while processes hang. Then a process must send data or close the half-closed
//! connection. Robust endpoints (which empty connections do not harm) are probed as usual. Delicate ones (which they may
//! harm) get a decisive check, a probe of their real port, only while some kernel responds and no process does, and at most
//! [`MAX_DECISIVE_CHECKS`] times until the lease is live again. Between decisive checks the last result applies.
//!
//! A timeout counts only for endpoints that responded before: one that a NetworkPolicy has always hidden is no evidence.

use super::targets::{ProbeEndpoint, ProbeTolerance};
use sealane_core::view::Standing;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// How many endpoints of a cluster are probed per round, and remembered.
const TARGETS_PER_ROUND: usize = 3;
/// How many extra endpoints are probed per round if no known endpoint responds, so that three deleted pods do not look like
/// a dead cluster.
const EXTRA_TARGETS_PER_ROUND: usize = 12;
/// The maximum number of decisive checks (probes of delicate endpoints on their real port) until the peer's lease is live
/// again.
const MAX_DECISIVE_CHECKS: u32 = 5;
/// Probe rounds between the first and second decisive check (a probe of the real port of endpoints that an empty connection
/// may harm), depending on whether the first succeeded. Each later pause is ten times longer.
const RECHECK_ROUNDS_AFTER_SUCCESS: u32 = 60;
const RECHECK_ROUNDS_AFTER_FAILURE: u32 = 3;
/// A failed decisive check (a probe of the endpoints' real ports after the peer's lease expired) counts as this many failed
/// probe rounds, because it lasts two rounds and covers many endpoints.
const DECISIVE_FAILURE_WEIGHT: usize = 3;
const MAX_LISTED_ADDRESSES: usize = 5;

/// The state of a peer cluster's lease, according to the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerLeaseState {
    /// The federation servers receive heartbeats from the peer cluster's agent.
    Live,
    /// The peer cluster's lease with the federation servers has expired.
    Lapsed,
}

impl PeerLeaseState {
    /// Maps a cluster's `Standing` to its lease state: suspect and withdrawn clusters have an expired lease.
    #[must_use]
    pub(super) fn of(standing: Standing) -> Self {
        match standing {
            Standing::Live => PeerLeaseState::Live,
            Standing::Suspect | Standing::Withdrawn => PeerLeaseState::Lapsed,
        }
    }
}

/// How an endpoint is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeMode {
    /// The harmless probe mode: an endpoint that an empty connection may harm (a delicate one) is probed on port 0, so its
    /// process sees no connection.
    Routine,
    /// Probes the real port, even if an empty connection may harm the endpoint's process.
    Decisive,
}

/// One TCP health probe of a peer cluster's endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EndpointProbe {
    /// The endpoint to probe.
    pub(super) target: ProbeEndpoint,
    /// Whether the probe is routine (harmless), or decisive: sent to the real port even if an empty connection may harm the
    /// endpoint.
    pub(super) mode: ProbeMode,
}

impl EndpointProbe {
    /// The address to connect to. No process can listen on port 0, so only the kernel answers there.
    #[must_use]
    pub(super) fn address(&self) -> SocketAddr {
        match (self.mode, self.target.program) {
            (ProbeMode::Routine, ProbeTolerance::Delicate) => SocketAddr::new(self.target.at.ip(), 0),
            (ProbeMode::Decisive, _) | (ProbeMode::Routine, ProbeTolerance::Robust) => self.target.at,
        }
    }

    fn reaches_delicate(&self) -> bool {
        self.mode == ProbeMode::Decisive && self.target.program == ProbeTolerance::Delicate
    }
}

/// The response to a probe, with the round-trip time in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeResponse {
    /// No response within the timeout.
    NoResponse,
    /// The connection was refused, which proves only that the endpoint's kernel is running.
    Refused(u32),
    /// A process sent data or closed the connection.
    Responded(u32),
}

impl ProbeResponse {
    fn rtt(self) -> Option<u32> {
        match self {
            ProbeResponse::NoResponse => None,
            ProbeResponse::Refused(time) | ProbeResponse::Responded(time) => Some(time),
        }
    }

    fn process_rtt(self) -> Option<u32> {
        if let ProbeResponse::Responded(time) = self { Some(time) } else { None }
    }
}

/// The result of one round of health probes to a peer cluster: up or down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RoundVerdict {
    /// The shortest round-trip time in microseconds, or why the cluster is considered down.
    pub(super) result: Result<u32, String>,
    /// How many probe rounds this result counts as. A failed decisive check (a probe of the endpoints' real ports after the
    /// peer's lease expired) counts as several.
    pub(super) rounds: usize,
}

/// Whether a process of the peer cluster responded in or after the last decisive check (a probe of the endpoints' real ports
/// after its lease expired).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum DecisiveResult {
    Life,
    Silence,
}

/// The probe state that is persisted across restarts. Without it, an agent that starts while a peer cluster is down would
/// have no endpoint to probe, and would reset the count of decisive checks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ProbeHistory {
    /// Up to [`TARGETS_PER_ROUND`] endpoints that responded to routine probes. Robust ones, which an empty connection does
    /// not harm, come first.
    known: Vec<ProbeEndpoint>,
    /// The number of decisive checks (probes of the real port of endpoints that an empty connection may harm) since the
    /// peer's lease expired.
    #[serde(default)]
    looks: u32,
    #[serde(default)]
    found: Option<DecisiveResult>,
}

impl ProbeHistory {
    /// Converts the legacy history format, which has only addresses. Every address gets `ProbeTolerance::Delicate`.
    #[must_use]
    pub fn of_addresses(answered: &[SocketAddr]) -> Self {
        let target = |at: &SocketAddr| ProbeEndpoint { at: *at, program: ProbeTolerance::Delicate };
        ProbeHistory {
            known: answered.iter().take(TARGETS_PER_ROUND).map(target).collect(),
            ..ProbeHistory::default()
        }
    }
}

/// The strongest sign of life in the last probe round: none, a kernel's refusal, or a process's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum BestResponse {
    #[default]
    Nothing,
    Kernel,
    Program,
}

/// The probe state of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ClusterWitness {
    history: ProbeHistory,
    best_response: BestResponse,
    /// Consecutive rounds without any response.
    failed_rounds: usize,
    /// The total number of probe rounds for this peer cluster.
    round: usize,
    /// Probe rounds since the last decisive check (a probe of the real port of endpoints that an empty connection may harm).
    rounds_since_check: u32,
}

impl ClusterWitness {
    /// Resumes from the persisted history.
    #[must_use]
    pub(super) fn new(history: ProbeHistory) -> Self {
        ClusterWitness { history, ..ClusterWitness::default() }
    }

    /// The peer cluster's probe history, to save across agent restarts.
    #[must_use]
    pub(super) fn history(&self) -> &ProbeHistory {
        &self.history
    }

    /// Resets the count and result of decisive checks (probes of the real port of endpoints that an empty connection may
    /// harm), because the peer's lease is live again.
    pub(super) fn reset_checks(&mut self) {
        (self.history.looks, self.history.found) = (0, None);
    }

    /// The health probes of the next round. If no endpoint is eligible, as for a withdrawn cluster, uses those that
    /// responded before. A decisive check (a probe of real ports that may harm the endpoints) counts toward its limit as
    /// soon as its probes are returned.
    pub(super) fn next_probes(
        &mut self,
        eligible: &[ProbeEndpoint],
        lease: PeerLeaseState,
    ) -> Vec<EndpointProbe> {
        self.round = self.round.wrapping_add(1);
        self.rounds_since_check = self.rounds_since_check.saturating_add(1);
        let known: Vec<ProbeEndpoint> = match eligible {
            [] => self.history.known.clone(),
            _ => self.history.known.iter().filter(|target| eligible.contains(target)).copied().collect(),
        };
        let others: Vec<ProbeEndpoint> =
            eligible.iter().filter(|target| !known.contains(target)).copied().collect();
        let routine = self.routine_targets(&known, &others);
        let decisive = match lease {
            PeerLeaseState::Lapsed if self.is_check_due() => self.begin_decisive_check(&known, &others),
            PeerLeaseState::Live | PeerLeaseState::Lapsed => Vec::new(),
        };
        let probe = |mode| move |target| EndpointProbe { target, mode };
        // An endpoint that empty connections do not harm (a robust one) gets the same probe in routine and decisive mode, so
        // probe it only once.
        let twice =
            |target: &ProbeEndpoint| target.program == ProbeTolerance::Robust && decisive.contains(target);
        let routine = routine.into_iter().filter(|target| !twice(target)).map(probe(ProbeMode::Routine));
        routine.chain(decisive.iter().copied().map(probe(ProbeMode::Decisive))).collect()
    }

    /// The targets of routine probes: the endpoints that responded before, plus a rotating selection of others after a round
    /// without any response.
    fn routine_targets(&self, known: &[ProbeEndpoint], others: &[ProbeEndpoint]) -> Vec<ProbeEndpoint> {
        let is_robust = |target: &ProbeEndpoint| target.program == ProbeTolerance::Robust;
        let more = if self.failed_rounds > 0 {
            rotating_window(
                others,
                (self.failed_rounds - 1).wrapping_mul(EXTRA_TARGETS_PER_ROUND),
                EXTRA_TARGETS_PER_ROUND,
            )
        } else if known.len() < TARGETS_PER_ROUND {
            rotating_window(others, 0, TARGETS_PER_ROUND - known.len())
        } else if !known.iter().any(is_robust) {
            // Look for an endpoint that empty connections do not harm (a robust one). With one, the other endpoints need no
            // probe of their real port when the peer's lease expires.
            let robust: Vec<ProbeEndpoint> = others.iter().copied().filter(is_robust).collect();
            rotating_window(&robust, self.round, 1)
        } else {
            Vec::new()
        };
        known.iter().copied().chain(more).collect()
    }

    fn is_check_due(&self) -> bool {
        let ProbeHistory { looks, found, .. } = self.history;
        let first = if found == Some(DecisiveResult::Life) {
            RECHECK_ROUNDS_AFTER_SUCCESS
        } else {
            RECHECK_ROUNDS_AFTER_FAILURE
        };
        let pause = looks.checked_sub(1).map_or(0, |more| first.saturating_mul(10_u32.saturating_pow(more)));
        self.best_response == BestResponse::Kernel
            && looks < MAX_DECISIVE_CHECKS
            && self.rounds_since_check >= pause
    }

    /// Starts a decisive check (a probe of the endpoints' real ports) and returns its targets: the endpoints that responded
    /// before, and a rotating selection of others across Services.
    fn begin_decisive_check(
        &mut self,
        known: &[ProbeEndpoint],
        others: &[ProbeEndpoint],
    ) -> Vec<ProbeEndpoint> {
        let from = (self.history.looks as usize).wrapping_mul(EXTRA_TARGETS_PER_ROUND);
        (self.history.looks, self.rounds_since_check) = (self.history.looks + 1, 0);
        known.iter().copied().chain(rotating_window(others, from, EXTRA_TARGETS_PER_ROUND)).collect()
    }

    /// The verdict of a probe round; `None` if the round proves nothing. `answers` omits probes that were cancelled after a
    /// process responded.
    pub(super) fn evaluate(
        &mut self,
        lease: PeerLeaseState,
        answers: &[(EndpointProbe, ProbeResponse)],
    ) -> Option<RoundVerdict> {
        let was_known = answers.iter().any(|(probe, _)| self.history.known.contains(&probe.target));
        let process_rtt = answers.iter().filter_map(|(_, answer)| answer.process_rtt()).min();
        let any = answers.iter().filter_map(|(_, answer)| answer.rtt()).min();
        let was_decisive = answers.iter().any(|(probe, _)| probe.mode == ProbeMode::Decisive);
        self.best_response = match (process_rtt, any) {
            (Some(_), _) => BestResponse::Program,
            (None, Some(_)) => BestResponse::Kernel,
            (None, None) => BestResponse::Nothing,
        };
        self.remember_responsive(answers);
        match (lease, process_rtt) {
            (PeerLeaseState::Lapsed, Some(_)) => self.history.found = Some(DecisiveResult::Life),
            (PeerLeaseState::Lapsed, None) if was_decisive => {
                self.history.found = Some(DecisiveResult::Silence)
            }
            (PeerLeaseState::Live | PeerLeaseState::Lapsed, _) => {}
        }
        let found = self.history.found;
        let proof = if lease == PeerLeaseState::Live || found == Some(DecisiveResult::Life) {
            any
        } else {
            process_rtt
        };
        if let Some(time) = proof {
            return Some(RoundVerdict { result: Ok(time), rounds: 1 });
        }
        let (why, rounds) = match (any, found) {
            _ if was_decisive => ("no application responds", DECISIVE_FAILURE_WEIGHT),
            (None, _) if was_known => ("no endpoint responds", 1),
            (Some(_), Some(DecisiveResult::Silence)) => ("no application responded to the last probe", 1),
            _ => return None,
        };
        Some(RoundVerdict { result: Err(format!("{why} ({})", list(answers))), rounds })
    }

    /// Remembers the endpoints that respond to harmless probes. If none does, keeps the previous ones.
    fn remember_responsive(&mut self, answers: &[(EndpointProbe, ProbeResponse)]) {
        let routine = answers.iter().filter(|(probe, _)| !probe.reaches_delicate());
        let answered = routine.filter(|(_, answer)| answer.rtt().is_some()).map(|(probe, _)| probe.target);
        let answered: Vec<ProbeEndpoint> = answered.collect();
        if answered.is_empty() {
            self.failed_rounds = self.failed_rounds.saturating_add(1);
            return;
        }
        self.failed_rounds = 0;
        let known = &mut self.history.known;
        known.retain(|target| answered.contains(target));
        let new: Vec<ProbeEndpoint> = answered.into_iter().filter(|target| !known.contains(target)).collect();
        known.extend(new);
        known.sort_by_key(|target| target.program);
        known.truncate(TARGETS_PER_ROUND);
    }
}

/// Up to `count` distinct targets, starting at `from` and wrapping around.
fn rotating_window(targets: &[ProbeEndpoint], from: usize, count: usize) -> Vec<ProbeEndpoint> {
    let from = from.checked_rem(targets.len()).unwrap_or(0);
    targets.iter().cycle().skip(from).take(count.min(targets.len())).copied().collect()
}

/// A truncated list of the probed addresses, for messages.
fn list(answers: &[(EndpointProbe, ProbeResponse)]) -> String {
    let one = |(probe, _): &(EndpointProbe, ProbeResponse)| match probe.address() {
        at if at.port() == 0 => at.ip().to_string(),
        at => at.to_string(),
    };
    let mut all: Vec<String> = answers.iter().take(MAX_LISTED_ADDRESSES).map(one).collect();
    if answers.len() > MAX_LISTED_ADDRESSES {
        all.push(format!("and {} more", answers.len() - MAX_LISTED_ADDRESSES));
    }
    all.join(", ")
}

#[cfg(test)]
mod tests;
