//! The simulated network. It may drop, delay, reorder and duplicate messages, and can be partitioned in either direction.

use super::disk::SimSnapshot;
use super::profile::NetworkConditions;
use super::random::SimRng;
use sealane_core::identity::ServerId;
use sealane_federation_consensus::transport::RaftTransport;
use sealane_proto::peer::v1::RaftMessage;
use std::collections::BTreeSet;
use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};

/// A raft message that a server sent.
#[derive(Debug)]
pub(super) struct OutgoingMessage {
    pub(super) to: u64,
    pub(super) message: RaftMessage,
    pub(super) snapshot: Option<SimSnapshot>,
}

/// The messages that a server sent in the current iteration of its raft driver loop.
#[derive(Debug, Clone, Default)]
pub(super) struct Outbox(Arc<Mutex<Vec<OutgoingMessage>>>);

impl Outbox {
    pub(super) fn push(&self, to: ServerId, message: RaftMessage, snapshot: Option<SimSnapshot>) {
        let outgoing = OutgoingMessage { to: to.0, message, snapshot };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(outgoing);
    }

    pub(super) fn take(&self) -> Vec<OutgoingMessage> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl RaftTransport for Outbox {
    fn send(&self, to: ServerId, message: RaftMessage) {
        self.push(to, message, None);
    }

    /// Does nothing: the simulated snapshot store sends snapshots itself, because it has their content.
    fn send_snapshot(&self, _: ServerId, _: RaftMessage, _: File) {}
}

/// The delay of each delivered copy of a message, in microseconds. Empty if the message is lost.
pub(super) type DeliveryDelays = Vec<u64>;

/// The simulated network links between servers.
#[derive(Debug)]
pub(super) struct SimNetwork {
    pub(super) conditions: NetworkConditions,
    cut: BTreeSet<(u64, u64)>,
}

impl SimNetwork {
    pub(super) fn new(conditions: NetworkConditions) -> Self {
        SimNetwork { conditions, cut: BTreeSet::new() }
    }

    /// Drops all messages from one server to another.
    pub(super) fn cut(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    /// Removes all partitions.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(super) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
    }

    fn delay(&self, random: &mut SimRng) -> u64 {
        if random.permille(self.conditions.late_permille) {
            random.between(20_000, 1_500_000)
        } else {
            random.exponential(self.conditions.delay)
        }
    }

    /// Picks the random delivery delays of a message between servers, one per delivered copy.
    pub(super) fn carry(&self, from: u64, to: u64, random: &mut SimRng) -> DeliveryDelays {
        if self.is_cut(from, to) { Vec::new() } else { self.carry_client(random) }
    }

    /// Picks the random delivery delays of a message between a client and a server, one per delivered copy.
    pub(super) fn carry_client(&self, random: &mut SimRng) -> DeliveryDelays {
        if random.permille(self.conditions.loss_permille) {
            return Vec::new();
        }
        let copies = if random.permille(self.conditions.duplicate_permille) { 2 } else { 1 };
        (0..copies).map(|_| self.delay(random)).collect()
    }
}
