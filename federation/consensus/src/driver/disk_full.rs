//! The raft loop's behaviour while the disk is full.
//!
//! To its peers this server looks like one with a very slow disk: it acknowledges nothing, and they continue without it. Its
//! state stays readable. The failed batch is retried until it is written; then raft catches up, as after a pause.

use super::RaftDriver;
use crate::error::{MembershipChangeError, ProposeError, ReadIndexError};
use crate::inbox::{ControlRequest, InboxBatch};
use crate::node::{self, NodeEffect, NodeInput};
use crate::state_machine::{FatalReplicaError, StateMachine};
use crate::store::log::RaftLog;
use sealane_runtime::backoff::{self, Jitter};
use std::time::{Duration, Instant};

/// The delay before the first retry of a write on a full disk. Discarding the restart image (the on-disk copy of the applied
/// state) may already have freed enough space.
const DISK_FULL_INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum delay between retries of a raft log write on a full disk. Each retry may briefly fill the disk again.
const DISK_FULL_MAX_BACKOFF: Duration = Duration::from_secs(3);

/// The retry state while the disk is full.
#[derive(Debug, Default)]
pub(crate) struct DiskFullState {
    /// The time of the next retry, and the number of failed retries.
    next: Option<(Instant, u32)>,
    /// Peer and snapshot status reports to give raft when it resumes, at most one per kind and peer.
    reports: Vec<NodeInput>,
}

impl DiskFullState {
    /// Takes the peer and snapshot status reports queued while the disk was full.
    pub(super) fn take_reports(&mut self) -> Vec<NodeInput> {
        std::mem::take(&mut self.reports)
    }

    fn report(&mut self, input: NodeInput) {
        let lost = |queued: &NodeInput| matches!((queued, &input), (NodeInput::Unreachable(a), NodeInput::Unreachable(b)) if a == b);
        if !self.reports.iter().any(lost) {
            self.reports.push(input);
        }
    }
}

impl<M: StateMachine, L: RaftLog> RaftDriver<M, L> {
    /// Runs one iteration of the raft loop while the disk is full: rejects all work, and retries the failed log write when
    /// due. The state stays readable.
    pub(super) fn wait_for_space(
        &mut self,
        work: InboxBatch<M::Reply>,
        now: Instant,
        before: &mut impl FnMut(&NodeEffect) -> Result<(), FatalReplicaError>,
    ) -> Result<(), FatalReplicaError> {
        self.reject_work(work);
        // Skip the raft ticks, because raft cannot act on them while the disk is full.
        (self.last_tick, self.status.ticked) = (now, now);
        let Some((at, failures)) = self.disk_full.next else {
            let why = self.node.waits_for_space().unwrap_or_default();
            tracing::error!(
                why,
                "the disk is full: this server pauses replication until space is freed; it still answers reads"
            );
            self.actor.release_disk_space();
            node::compact_for_space(&mut self.node)?;
            self.disk_full.next = Some((now + DISK_FULL_INITIAL_BACKOFF, 0));
            self.publish(true);
            return Ok(());
        };
        if now >= at {
            let RaftDriver { node, actor, .. } = self;
            node::resume(node, &mut |effect| {
                before(&effect)?;
                actor.act(effect)
            })?;
            let failures = failures.saturating_add(1);
            let delay =
                backoff::delay(DISK_FULL_INITIAL_BACKOFF, DISK_FULL_MAX_BACKOFF, failures, Jitter::None);
            self.disk_full.next = self.node.waits_for_space().map(|_| (now + delay, failures));
            if self.disk_full.next.is_none() {
                tracing::info!("disk space is available again: this server resumes replication");
            }
        }
        self.publish(true);
        Ok(())
    }

    /// Rejects client requests, so that callers try another server. Drops raft messages, as a network might, and keeps peer
    /// and snapshot status reports for later.
    fn reject_work(&mut self, work: InboxBatch<M::Reply>) {
        // Ignore send errors, here and below, if a caller has stopped waiting.
        for waiting in work.proposals {
            let _ = waiting.reply.send(Err(ProposeError::Full));
        }
        for caller in work.reads {
            let _ = caller.send(Err(ReadIndexError::Expired));
        }
        for control in work.controls {
            match control {
                ControlRequest::Change(_, _, caller) => {
                    let _ = caller.send(Err(MembershipChangeError::NotLeader { leader: None }));
                }
                ControlRequest::Input(NodeInput::Transfer(_)) => {}
                ControlRequest::Input(input) => self.disk_full.report(input),
            }
        }
    }
}
