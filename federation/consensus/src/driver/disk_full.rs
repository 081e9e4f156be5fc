//! The raft loop's behaviour while the disk is full.
//!
//! To its peers this server looks like one with a very slow disk: it acknowledges nothing, and they continue without it. Its
//! state stays readable. The failed batch is retried until it is written; then raft catches up, as after a pause.

use super::Driver;
use crate::error::{ChangeError, ProposeError, ReadError};
use crate::inbox::{Control, Work};
use crate::node::{self, Effect, Input};
use crate::state_machine::{Fatal, StateMachine};
use crate::store::log::RaftLog;
use std::time::{Duration, Instant};

/// The delay before the first retry. Discarding the restart image may already have freed enough.
const SOON: Duration = Duration::from_millis(100);
/// The maximum delay between retries, each of which may briefly fill the disk.
const LATER: Duration = Duration::from_secs(3);

/// The retry state while the disk is full.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// The time of the next retry, and the current backoff.
    next: Option<(Instant, Duration)>,
    /// Reports to give raft when it resumes, at most one per kind and peer.
    reports: Vec<Input>,
}

impl Room {
    /// Takes the reports queued while the disk was full.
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
    /// Runs one round with a full disk: rejects all work and retries the batch when due. The state stays readable.
    pub(super) fn wait_for_space(
        &mut self,
        work: Work<M::Reply>,
        now: Instant,
        before: &mut impl FnMut(&Effect) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        self.turn_away(work);
        // Skip the ticks, because raft cannot act on them.
        (self.last_tick, self.status.ticked) = (now, now);
        let Some((at, pause)) = self.room.next else {
            let why = self.node.waits_for_space().unwrap_or_default();
            tracing::error!(
                why,
                "the disk is full: this server pauses replication until space is freed; it still answers reads"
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
                tracing::info!("disk space is available again: this server resumes replication");
            }
        }
        self.publish(true);
        Ok(())
    }

    /// Rejects requests, so that callers try another server. Drops messages, as a network might, and keeps reports.
    fn turn_away(&mut self, work: Work<M::Reply>) {
        // Ignore send errors, here and below, if a caller has stopped waiting.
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
