//! The nemesis (as in Jepsen): picks the faults that the simulation injects.

use super::profile::FaultProfile;
use super::random::SimRng;

/// A fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NemesisFault {
    /// Every process crashes, and every disk loses unsynced data.
    PowerCut,
    /// A process crashes.
    Crash(u64),
    /// A server's process crashes in the middle of an iteration of its raft driver loop, after this many disk operations and
    /// other effects.
    CrashMidRound(u64, u32),
    /// A server is partitioned in both directions.
    Isolate(u64),
    /// Messages from one server to another are dropped.
    OneWay(u64, u64),
    /// A server can send but receives nothing.
    DropInbound(u64),
    /// A process pauses for this many microseconds.
    Pause(u64, u64),
    /// From now on, each fsync of a server's disk takes this many microseconds.
    SlowDisk(u64, u64),
    /// The leader is asked to transfer leadership.
    Transfer(u64),
}

impl NemesisFault {
    pub(super) fn draw(profile: &FaultProfile, random: &mut SimRng) -> Self {
        let mut at = random.below(profile.weights.iter().sum());
        let kind = profile.weights.iter().take_while(|weight| {
            let here = at < **weight;
            at = at.saturating_sub(**weight);
            !here
        });
        let kind = kind.count();
        let (one, other) = (random.between(1, 4), random.between(1, 3));
        match kind {
            0 => NemesisFault::PowerCut,
            1 => NemesisFault::Crash(one),
            2 => NemesisFault::CrashMidRound(one, u32::try_from(random.below(60)).unwrap_or(0)),
            3 => NemesisFault::Isolate(one),
            4 => NemesisFault::OneWay(one, (one + other - 1) % 3 + 1),
            5 => NemesisFault::DropInbound(one),
            6 => NemesisFault::Pause(one, random.exponential(600_000)),
            7 => NemesisFault::SlowDisk(one, random.pick(&[100, 3_000, 40_000, 200_000])),
            _ => NemesisFault::Transfer(one),
        }
    }
}
