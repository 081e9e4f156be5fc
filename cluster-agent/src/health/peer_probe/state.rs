//! The probe state of one cluster: which endpoints to probe next, in which mode, and what the responses prove.
//!
//! Pure; a round is about a second. While the cluster's lease is live, any response proves that it is up, including a
//! refused connection to port 0, where nothing can listen. After the lease expires a refusal proves nothing, because the
//! kernel also refuses while processes hang. Then a process must send data or close the half-closed connection. Robust
//! endpoints are probed as usual. Delicate ones get a decisive check only while some kernel responds and no process does, at
//! most [`MAX_DECISIVE_CHECKS`] times until the lease is live again. Between checks the last result applies.
//!
//! A timeout counts only for endpoints that responded before: one that a NetworkPolicy has always hidden is no evidence.

use super::targets::{Place, Program};
use sealane_core::view::Standing;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// How many endpoints of a cluster are probed per round, and remembered.
const TARGETS: usize = 3;
/// How many more are probed if none responds, so that three deleted pods do not look like a dead cluster.
const FRESH: usize = 12;
/// How often delicate endpoints are probed on their real port until the lease is live again.
const LOOKS: u32 = 5;
/// The rounds between the first two decisive checks, by the first one's result. Each later pause is ten times longer.
const AFTER_LIFE: u32 = 60;
const AFTER_SILENCE: u32 = 3;
/// A failed decisive check counts as this many failed rounds, because it lasts two rounds and covers many endpoints.
const LOOK_COUNTS: usize = 3;
const TOLD: usize = 5;

/// The state of a peer cluster's lease, according to the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lease {
    /// The servers receive its agent's heartbeats.
    Live,
    /// The lease has expired.
    Lapsed,
}

impl Lease {
    /// The lease state that a standing implies.
    #[must_use]
    pub(super) fn of(standing: Standing) -> Self {
        match standing {
            Standing::Live => Lease::Live,
            Standing::Suspect | Standing::Withdrawn => Lease::Lapsed,
        }
    }
}

/// How an endpoint is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Manner {
    /// Harmlessly: a delicate endpoint is probed on port 0, so its process sees nothing.
    Gently,
    /// On the process's real port, even if it is delicate.
    InEarnest,
}

/// One probe of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Question {
    /// The endpoint to probe.
    pub(super) place: Place,
    /// The probe mode.
    pub(super) manner: Manner,
}

impl Question {
    /// The address to connect to. No process can listen on port 0, so only the kernel answers there.
    #[must_use]
    pub(super) fn address(&self) -> SocketAddr {
        match (self.manner, self.place.program) {
            (Manner::Gently, Program::Delicate) => SocketAddr::new(self.place.at.ip(), 0),
            (Manner::InEarnest, _) | (Manner::Gently, Program::Robust) => self.place.at,
        }
    }

    fn reaches_delicate(&self) -> bool {
        self.manner == Manner::InEarnest && self.place.program == Program::Delicate
    }
}

/// The response to a probe, with the round-trip time in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    /// No response within the timeout.
    Silence,
    /// The connection was refused, so a kernel is running.
    Refusal(u32),
    /// A process sent data or closed the connection.
    Speech(u32),
}

impl Answer {
    fn any(self) -> Option<u32> {
        match self {
            Answer::Silence => None,
            Answer::Refusal(time) | Answer::Speech(time) => Some(time),
        }
    }

    fn speech(self) -> Option<u32> {
        if let Answer::Speech(time) = self { Some(time) } else { None }
    }
}

/// The verdict of one round on a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Word {
    /// The shortest round-trip time in microseconds, or why the cluster is considered down.
    pub(super) result: Result<u32, String>,
    /// How many rounds this verdict counts as.
    pub(super) rounds: usize,
}

/// The result of the last decisive check, or of a process that responded since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Found {
    Life,
    Silence,
}

/// The probe state that is persisted across restarts. Without it, an agent that starts while a cluster is down would have
/// nothing to probe, and would restart the count of checks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Memory {
    /// Up to [`TARGETS_PER_ROUND`] endpoints that responded to routine probes, robust ones first.
    known: Vec<Place>,
    /// The number of decisive checks since the lease expired.
    #[serde(default)]
    looks: u32,
    #[serde(default)]
    found: Option<Found>,
}

impl Memory {
    /// Converts the legacy format, which has only addresses. They all count as delicate.
    #[must_use]
    pub fn of_addresses(answered: &[SocketAddr]) -> Self {
        let place = |at: &SocketAddr| Place { at: *at, program: Program::Delicate };
        Memory { known: answered.iter().take(TARGETS).map(place).collect(), ..Memory::default() }
    }
}

/// The strongest response of the last round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Heard {
    #[default]
    Nothing,
    Kernel,
    Program,
}

/// The probe state of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Witness {
    memory: Memory,
    heard: Heard,
    /// Consecutive rounds without any response.
    silent: usize,
    /// The total number of rounds.
    round: usize,
    /// Rounds since the last decisive check.
    waited: u32,
}

impl Witness {
    /// Resumes from the persisted history.
    #[must_use]
    pub(super) fn new(memory: Memory) -> Self {
        Witness { memory, ..Witness::default() }
    }

    /// The history to persist.
    #[must_use]
    pub(super) fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Resets the decisive checks, because the lease is live again.
    pub(super) fn begin_anew(&mut self) {
        (self.memory.looks, self.memory.found) = (0, None);
    }

    /// The probes of the next round. If no endpoint is eligible, as for a withdrawn cluster, uses those that responded
    /// before. A decisive check counts as soon as it is returned.
    pub(super) fn ask(&mut self, offered: &[Place], lease: Lease) -> Vec<Question> {
        self.round = self.round.wrapping_add(1);
        self.waited = self.waited.saturating_add(1);
        let known: Vec<Place> = match offered {
            [] => self.memory.known.clone(),
            _ => self.memory.known.iter().filter(|place| offered.contains(place)).copied().collect(),
        };
        let others: Vec<Place> = offered.iter().filter(|place| !known.contains(place)).copied().collect();
        let gently = self.gently(&known, &others);
        let earnest = match lease {
            Lease::Lapsed if self.is_due() => self.look(&known, &others),
            Lease::Live | Lease::Lapsed => Vec::new(),
        };
        let question = |manner| move |place| Question { place, manner };
        // Both modes probe a robust endpoint the same way, so probe it once.
        let twice = |place: &Place| place.program == Program::Robust && earnest.contains(place);
        let gently = gently.into_iter().filter(|place| !twice(place)).map(question(Manner::Gently));
        gently.chain(earnest.iter().copied().map(question(Manner::InEarnest))).collect()
    }

    /// The endpoints that responded before. If none responds, adds a rotating selection of others.
    fn gently(&self, known: &[Place], others: &[Place]) -> Vec<Place> {
        let is_robust = |place: &Place| place.program == Program::Robust;
        let more = if self.silent > 0 {
            turn(others, (self.silent - 1).wrapping_mul(FRESH), FRESH)
        } else if known.len() < TARGETS {
            turn(others, 0, TARGETS - known.len())
        } else if !known.iter().any(is_robust) {
            // Look for a robust endpoint: it spares the delicate ones a decisive check when the lease expires.
            let robust: Vec<Place> = others.iter().copied().filter(is_robust).collect();
            turn(&robust, self.round, 1)
        } else {
            Vec::new()
        };
        known.iter().copied().chain(more).collect()
    }

    fn is_due(&self) -> bool {
        let Memory { looks, found, .. } = self.memory;
        let first = if found == Some(Found::Life) { AFTER_LIFE } else { AFTER_SILENCE };
        let pause = looks.checked_sub(1).map_or(0, |more| first.saturating_mul(10_u32.saturating_pow(more)));
        self.heard == Heard::Kernel && looks < LOOKS && self.waited >= pause
    }

    /// The targets of a decisive check: the known endpoints, and a rotating selection of others across Services.
    fn look(&mut self, known: &[Place], others: &[Place]) -> Vec<Place> {
        let from = (self.memory.looks as usize).wrapping_mul(FRESH);
        (self.memory.looks, self.waited) = (self.memory.looks + 1, 0);
        known.iter().copied().chain(turn(others, from, FRESH)).collect()
    }

    /// The verdict of a round; `None` if it is no evidence. `answers` omits probes that were cancelled after a process
    /// responded.
    pub(super) fn judge(&mut self, lease: Lease, answers: &[(Question, Answer)]) -> Option<Word> {
        let was_known = answers.iter().any(|(question, _)| self.memory.known.contains(&question.place));
        let speech = answers.iter().filter_map(|(_, answer)| answer.speech()).min();
        let any = answers.iter().filter_map(|(_, answer)| answer.any()).min();
        let looked = answers.iter().any(|(question, _)| question.manner == Manner::InEarnest);
        self.heard = match (speech, any) {
            (Some(_), _) => Heard::Program,
            (None, Some(_)) => Heard::Kernel,
            (None, None) => Heard::Nothing,
        };
        self.learn(answers);
        match (lease, speech) {
            (Lease::Lapsed, Some(_)) => self.memory.found = Some(Found::Life),
            (Lease::Lapsed, None) if looked => self.memory.found = Some(Found::Silence),
            (Lease::Live | Lease::Lapsed, _) => {}
        }
        let found = self.memory.found;
        let proof = if lease == Lease::Live || found == Some(Found::Life) { any } else { speech };
        if let Some(time) = proof {
            return Some(Word { result: Ok(time), rounds: 1 });
        }
        let (why, rounds) = match (any, found) {
            _ if looked => ("no application responds", LOOK_COUNTS),
            (None, _) if was_known => ("no endpoint responds", 1),
            (Some(_), Some(Found::Silence)) => ("no application responded to the last probe", 1),
            _ => return None,
        };
        Some(Word { result: Err(format!("{why} ({})", list(answers))), rounds })
    }

    /// Remembers the endpoints that respond to harmless probes. If none does, keeps the previous ones.
    fn learn(&mut self, answers: &[(Question, Answer)]) {
        let gentle = answers.iter().filter(|(question, _)| !question.reaches_delicate());
        let answered =
            gentle.filter(|(_, answer)| answer.any().is_some()).map(|(question, _)| question.place);
        let answered: Vec<Place> = answered.collect();
        if answered.is_empty() {
            self.silent = self.silent.saturating_add(1);
            return;
        }
        self.silent = 0;
        let known = &mut self.memory.known;
        known.retain(|place| answered.contains(place));
        let new: Vec<Place> = answered.into_iter().filter(|place| !known.contains(place)).collect();
        known.extend(new);
        known.sort_by_key(|place| place.program);
        known.truncate(TARGETS);
    }
}

/// Up to `count` distinct targets, starting at `from` and wrapping around.
fn turn(places: &[Place], from: usize, count: usize) -> Vec<Place> {
    let from = from.checked_rem(places.len()).unwrap_or(0);
    places.iter().cycle().skip(from).take(count.min(places.len())).copied().collect()
}

/// A truncated list of the probed addresses, for messages.
fn list(answers: &[(Question, Answer)]) -> String {
    let one = |(question, _): &(Question, Answer)| match question.address() {
        at if at.port() == 0 => at.ip().to_string(),
        at => at.to_string(),
    };
    let mut all: Vec<String> = answers.iter().take(TOLD).map(one).collect();
    if answers.len() > TOLD {
        all.push(format!("and {} more", answers.len() - TOLD));
    }
    all.join(", ")
}

#[cfg(test)]
mod tests;
