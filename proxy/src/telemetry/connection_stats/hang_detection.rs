//! Whether an application hangs. The kernel takes connections for it, so this shows only by what it does not do: it neither answers
//! its callers, nor closes when they have given up.
//!
//! Law: callers that still wait prove nothing. Who waits for news or for a message may wait for hours, and all is well.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// How long an application may leave all its callers without an answer, and may keep the connections of those that have ended
/// their side, in milliseconds.
pub(crate) const PATIENCE: u64 = 10_000;

/// So many callers must have given up: one alone may have said all that it has to say, and want an answer that takes long.
const WAITING: usize = 3;

/// The most applications that are remembered. Those that answered last stay.
const KNOWN: usize = 1024;

/// When each application gave its last sign of life, in milliseconds.
///
/// Law: an application that has never answered does not hang. Its protocol may have no answers.
#[derive(Debug, Default)]
pub(crate) struct Answers(BTreeMap<SocketAddr, u64>);

impl Answers {
    /// Bytes came from an application.
    pub(crate) fn heard(&mut self, application: SocketAddr, now: u64) {
        self.0.insert(application, now);
        if self.0.len() > KNOWN {
            let oldest = self.0.iter().min_by_key(|(_, last)| **last).map(|(application, _)| *application);
            if let Some(oldest) = oldest {
                self.0.remove(&oldest);
            }
        }
    }

    /// An application closed a connection whose caller had ended its side, or closed it first.
    pub(crate) fn closed(&mut self, application: SocketAddr, now: u64) {
        if let Some(last) = self.0.get_mut(&application) {
            *last = now;
        }
    }

    /// The applications that hang, of those that callers have given up: each is named once for each connection.
    pub(crate) fn hanging(
        &self,
        waiting: impl Iterator<Item = SocketAddr>,
        now: u64,
    ) -> BTreeSet<SocketAddr> {
        let mut connections: BTreeMap<SocketAddr, usize> = BTreeMap::new();
        for application in waiting {
            *connections.entry(application).or_default() += 1;
        }
        let is_silent = |application: &SocketAddr| {
            let last = self.0.get(application);
            last.is_some_and(|last| now.saturating_sub(*last) >= PATIENCE)
        };
        connections.retain(|application, count| *count >= WAITING && is_silent(application));
        connections.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn application(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 1, 2, 3], port))
    }

    #[test]
    fn an_application_hangs_when_it_leaves_several_callers_without_an_answer_and_answers_nobody_else() {
        let mut answers = Answers::default();
        let hangs = |answers: &Answers, waiting, now| {
            !answers.hanging(std::iter::repeat_n(application(80), waiting), now).is_empty()
        };
        assert!(!hangs(&answers, 9, 99_999), "it has never answered anybody");
        answers.heard(application(80), 1_000);
        assert!(!hangs(&answers, 9, 10_999), "somebody was answered just now");
        assert!(!hangs(&answers, 2, 11_000), "two may wait for what takes long");
        assert!(hangs(&answers, 3, 11_000));
        answers.heard(application(80), 12_000);
        assert!(!hangs(&answers, 9, 12_000), "it goes on");
        answers.closed(application(80), 21_999);
        assert!(!hangs(&answers, 9, 22_000), "it notices when callers go away");
        answers.closed(application(81), 0);
        assert!(!answers.0.contains_key(&application(81)), "it has never answered anybody");
    }

    #[test]
    fn a_bounded_number_of_applications_is_remembered() {
        let mut answers = Answers::default();
        for port in 1..=2_000 {
            answers.heard(application(port), u64::from(port));
        }
        assert_eq!(answers.0.len(), KNOWN);
        assert!(answers.0.contains_key(&application(2_000)) && !answers.0.contains_key(&application(1)));
    }
}
