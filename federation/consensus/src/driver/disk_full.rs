//! What the loop does while the log finds no space on the disk.
//!
//! To the others this server is one with a very slow disk: it promises nothing, and they go on without it. Its state is
//! there for readers all the time. The batch that found no space is tried again until it is written; then raft learns
//! what it missed, as after a pause.

use super::Driver;
use crate::error::{ChangeError, ProposeError, ReadError};
use crate::inbox::{Control, Work};
use crate::node::{self, Effect, Input};
use crate::state_machine::{Fatal, StateMachine};
use crate::store::log::RaftLog;
use std::time::{Duration, Instant};

/// The pause before the first new try: what was given up of the restart image may be enough.
const SOON: Duration = Duration::from_millis(100);
/// The longest pause between tries, each of which may fill a disk for a moment.
const LATER: Duration = Duration::from_secs(3);

/// What waits while there is no space.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// When the next try is, and the pause before it.
    next: Option<(Instant, Duration)>,
    /// What raft must hear of once it goes on: of each kind there is one for each peer at most.
    reports: Vec<Input>,
}

impl Room {
    /// What was reported meanwhile.
    pub(super) fn take_reports(&mut self) -> Vec<Input> {
        std::mem::take(&mut self.reports)
    }

    fn report(&mut self, input: Input) {
        let lost = |known: &Input| matches!((known, &input), (Input::Unreachable(a), Input::Unreachable(b)) if a == b);
        if !self.reports.iter().any(lost) {
            self.reports.push(input);
        }
    }
}

impl<M: StateMachine, L: RaftLog> Driver<M, L> {
    /// One round without space: nobody gets anything but the state, until the batch can be written.
    pub(super) fn wait_for_space(
        &mut self,
        work: Work<M::Reply>,
        now: Instant,
        before: &mut impl FnMut(&Effect) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        self.turn_away(work);
        // No time passes for raft, which could do nothing in it.
        (self.last_tick, self.status.ticked) = (now, now);
        let Some((at, pause)) = self.room.next else {
            let why = self.node.waits_for_space().unwrap_or_default();
            tracing::error!(
                why,
                "this server takes no part until there is space on its disk; it still answers reads"
            );
            self.actor.make_room();
            node::make_room(&mut self.node)?;
            self.room.next = Some((now + SOON, SOON));
            self.publish(true);
            return Ok(());
        };
        if now >= at {
            let Driver { node, actor, .. } = self;
            node::resume(node, &mut |effect| {
                before(&effect)?;
                actor.act(effect)
            })?;
            let pause = (pause * 2).min(LATER);
            self.room.next = self.node.waits_for_space().map(|_| (now + pause, pause));
            if self.room.next.is_none() {
                tracing::info!("there is space on the disk: this server goes on");
            }
        }
        self.publish(true);
        Ok(())
    }

    /// Whoever asks finds another server. Messages are lost, as on the network; reports are kept.
    fn turn_away(&mut self, work: Work<M::Reply>) {
        // A caller that went away is not an error, here and below.
        for waiting in work.proposals {
            let _ = waiting.reply.send(Err(ProposeError::Full));
        }
        for caller in work.reads {
            let _ = caller.send(Err(ReadError::Expired));
        }
        for control in work.controls {
            match control {
                Control::Change(_, _, caller) => {
                    let _ = caller.send(Err(ChangeError::NotLeader { leader: None }));
                }
                Control::Input(Input::Transfer(_)) => {}
                Control::Input(input) => self.room.report(input),
            }
        }
    }
}
