//! What is known of one cluster: whom to ask next, how, and what the answers prove.
//!
//! Pure; a round is about a second. While the servers hear the cluster's agent, any answer shows that the cluster is there, and a
//! refusal is one: it is asked for at port 0, where nobody can listen. Once the lease has lapsed a refusal proves nothing any
//! more, because the kernel refuses for programs that hang, too. Then a program has to speak, or end what was ended. Robust ones
//! are asked as ever. Delicate ones are asked only while some kernel answers and no program does, [`LOOKS`] times at most
//! until the servers hear the agent again; between two looks the former result stands.
//!
//! Silence is told only where somebody answered before: an endpoint that a NetworkPolicy always hid is no evidence.

use super::targets::{Place, Program};
use sealane_core::view::Standing;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// How many endpoints of a cluster are asked in a round, and remembered.
const TARGETS: usize = 3;
/// How many others are asked beside them where none answers: three pods that went away are not their cluster.
const FRESH: usize = 12;
/// How often delicate programs are asked until the servers hear the cluster's agent again.
const LOOKS: u32 = 5;
/// The rounds between the first two looks, by what the first one found; each later pause is ten times as long.
const AFTER_LIFE: u32 = 60;
const AFTER_SILENCE: u32 = 3;
/// A look without a result counts as so many failed rounds: it lasts for two, and asks many.
const LOOK_COUNTS: usize = 3;
/// How many addresses a message names.
const TOLD: usize = 5;

/// Whether the servers hear a cluster's agent, as far as this one has heard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lease {
    /// They do.
    Live,
    /// They do not.
    Lapsed,
}

impl Lease {
    /// The lease behind a verdict.
    #[must_use]
    pub(super) fn of(standing: Standing) -> Self {
        match standing {
            Standing::Live => Lease::Live,
            Standing::Suspect | Standing::Withdrawn => Lease::Lapsed,
        }
    }
}

/// How an endpoint is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Manner {
    /// So that no program suffers: a delicate one is not reached at all.
    Gently,
    /// At the program's port, whatever it is.
    InEarnest,
}

/// An endpoint that is asked in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Question {
    /// Whom.
    pub(super) place: Place,
    /// How.
    pub(super) manner: Manner,
}

impl Question {
    /// Where to connect to. Nobody can listen at port 0 (who asks for it is given another one), so nobody but the kernel refuses.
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

/// What came back, with the time in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    /// Nothing in time.
    Silence,
    /// A refusal: a kernel runs there.
    Refusal(u32),
    /// A program said something, or ended the connection.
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

/// What a round shows of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Word {
    /// The shortest time in microseconds, or why the cluster is taken for dead.
    pub(super) result: Result<u32, String>,
    /// For how many rounds it counts.
    pub(super) rounds: usize,
}

/// What the last look found, or a program that spoke since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Found {
    Life,
    Silence,
}

/// What outlives the agent's process: one that starts while a cluster is away would know nobody to ask, and would begin to count
/// anew.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Memory {
    /// Those that answered when they were asked gently, [`TARGETS`] at most, robust ones first.
    known: Vec<Place>,
    /// The looks since the lease lapsed.
    #[serde(default)]
    looks: u32,
    #[serde(default)]
    found: Option<Found>,
}

impl Memory {
    /// What former versions kept: endpoints of which it is not known what listens there.
    #[must_use]
    pub fn of_addresses(answered: &[SocketAddr]) -> Self {
        let place = |at: &SocketAddr| Place { at: *at, program: Program::Delicate };
        Memory { known: answered.iter().take(TARGETS).map(place).collect(), ..Memory::default() }
    }
}

/// The best that the last round brought.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Heard {
    #[default]
    Nothing,
    Kernel,
    Program,
}

/// What this agent knows of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Witness {
    memory: Memory,
    heard: Heard,
    /// Rounds in a row in which nobody answered.
    silent: usize,
    /// Rounds in all.
    round: usize,
    /// Rounds since the last look.
    waited: u32,
}

impl Witness {
    /// Goes on from what was kept.
    #[must_use]
    pub(super) fn new(memory: Memory) -> Self {
        Witness { memory, ..Witness::default() }
    }

    /// What is to be kept.
    #[must_use]
    pub(super) fn memory(&self) -> &Memory {
        &self.memory
    }

    /// The servers hear its agent: whatever is found out later begins anew.
    pub(super) fn begin_anew(&mut self) {
        (self.memory.looks, self.memory.found) = (0, None);
    }

    /// Whom to ask now, of what is offered; where nothing is, as of a cluster that was withdrawn, those that answered. A look
    /// counts from here on.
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
        // A robust program is asked the same in either manner: once is enough.
        let twice = |place: &Place| place.program == Program::Robust && earnest.contains(place);
        let gently = gently.into_iter().filter(|place| !twice(place)).map(question(Manner::Gently));
        gently.chain(earnest.iter().copied().map(question(Manner::InEarnest))).collect()
    }

    /// First those that answered before. Where nobody does, others beside them, in each round the next ones.
    fn gently(&self, known: &[Place], others: &[Place]) -> Vec<Place> {
        let is_robust = |place: &Place| place.program == Program::Robust;
        let more = if self.silent > 0 {
            turn(others, (self.silent - 1).wrapping_mul(FRESH), FRESH)
        } else if known.len() < TARGETS {
            turn(others, 0, TARGETS - known.len())
        } else if !known.iter().any(is_robust) {
            // One that may be asked at any time spares the others a look when the lease lapses.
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

    /// Those that answered, and others of as many Services as there are, in each look the next ones.
    fn look(&mut self, known: &[Place], others: &[Place]) -> Vec<Place> {
        let from = (self.memory.looks as usize).wrapping_mul(FRESH);
        (self.memory.looks, self.waited) = (self.memory.looks + 1, 0);
        known.iter().copied().chain(turn(others, from, FRESH)).collect()
    }

    /// What the answers to a round show; `None` where they are no evidence. Questions that were dropped because a program
    /// answered another one are not among them.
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
            _ if looked => ("no program answers", LOOK_COUNTS),
            (None, _) if was_known => ("no endpoint answers", 1),
            (Some(_), Some(Found::Silence)) => ("no program answered when it was last asked", 1),
            _ => return None,
        };
        Some(Word { result: Err(format!("{why} ({})", list(answers))), rounds })
    }

    /// Remembers who answers when asked gently. Where nobody does, those that did before stay.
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

/// So many of a ring of places, from that one on, each once.
fn turn(places: &[Place], from: usize, count: usize) -> Vec<Place> {
    let from = from.checked_rem(places.len()).unwrap_or(0);
    places.iter().cycle().skip(from).take(count.min(places.len())).copied().collect()
}

/// The addresses, for people; of many the first.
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
