//! Active health checking of lanes. A lane is the path from this cluster to another cluster; probes decide whether it is up
//! or down.
//!
//! No I/O. Probe results are grouped in rounds, each with one result per gateway. A round ends when every gateway has
//! reported, or after a second; a result from the agent itself is a whole round. A round succeeds if any probe in it does.
//! Three failed rounds mark a lane down, and two successful ones mark it up; an unknown lane is up after its first success.
//! A lane without reports for three rounds is forgotten, so that a dead gateway's last report does not count forever. All
//! timing uses the monotonic clock.

mod report;

pub use report::LaneReport;

use sealane_core::name::ClusterName;
use sealane_core::state::LaneVerdict;
use sealane_core::time::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of consecutive probe rounds without a success that mark a lane (the path to a peer cluster) down.
const FAILURE_THRESHOLD: u32 = 3;
/// The number of consecutive successful probe rounds that mark a lane (the path to a peer cluster) up again.
const SUCCESS_THRESHOLD: u32 = 2;
/// How long a round of probes of a peer cluster waits for this cluster's gateways that have not reported their result yet.
pub const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the health check verdict (up or down) for a lane to a peer cluster lasts without a probe report: three probe
/// rounds at their longest, each a probe's interval plus its timeout.
pub const VERDICT_TTL: Duration = ROUND_TIMEOUT.saturating_mul(3 * 2);

/// A point in time, on the monotonic clock and on the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeTime {
    /// The monotonic time, used for decisions.
    pub monotonic: Duration,
    /// The wall-clock time, used for display.
    pub wall: Millis,
}

/// Identifies a reporting gateway for the life of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProbeReporterId(pub u64);

impl ProbeReporterId {
    /// The reporter ID of the agent itself; gateway IDs start at 1. The agent reports probe results for clusters that no
    /// gateway probes.
    pub const AGENT: ProbeReporterId = ProbeReporterId(0);
}

/// Why a probe failed, in the words of its reporter. Gateways send it as text, so it is only displayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeFailure(pub String);

/// The result of one probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneProbeResult {
    /// The cluster that was probed.
    pub cluster: ClusterName,
    /// The round-trip time in microseconds, or the probe's error.
    pub result: Result<u32, ProbeFailure>,
}

/// The health check state of one lane (the path from this cluster to a peer cluster).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LaneHealth {
    /// Whether the lane to the peer cluster is up or down; `None` until there are enough probe results.
    pub verdict: Option<LaneVerdict>,
    /// The smoothed round-trip time in microseconds.
    pub rtt_us: Option<u32>,
    /// When the health check verdict (up or down) for the lane to the peer cluster last changed.
    pub since: Millis,
    /// The error of the last failed probe.
    pub error: Option<String>,
    good: u32,
    bad: u32,
    last_report: Duration,
    round: LaneProbeRound,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct LaneProbeRound {
    began: Duration,
    reporters: BTreeSet<ProbeReporterId>,
    good: bool,
}

/// A change of the health check verdict (up or down) for a lane to a peer cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneTransition {
    /// The peer cluster whose reachability changed.
    pub cluster: ClusterName,
    /// The new health check verdict (up or down); `None` if probe reports have stopped.
    pub verdict: Option<LaneVerdict>,
    /// The round-trip time of probes to the peer cluster, in microseconds.
    pub rtt_us: Option<u32>,
}

/// The health check verdict (up or down) for the lane to each peer cluster, with the round-trip time at the verdict's last
/// change.
pub type LaneVerdicts = BTreeMap<ClusterName, (LaneVerdict, Option<u32>)>;

/// Tracks the health of every lane (the probed path from this cluster to a peer cluster).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LaneTracker {
    lanes: BTreeMap<ClusterName, LaneHealth>,
    reporters: BTreeSet<ProbeReporterId>,
}

impl LaneTracker {
    /// Registers a connected gateway as a source of probe results.
    pub fn join(&mut self, reporter: ProbeReporterId) {
        self.reporters.insert(reporter);
    }

    /// Records that a gateway disconnected from the agent. Its last probe result counts until other gateways report, or for
    /// [`VERDICT_TTL`].
    pub fn leave(&mut self, reporter: ProbeReporterId) {
        self.reporters.remove(&reporter);
    }

    /// Records a probe result.
    pub fn report(
        &mut self,
        reporter: ProbeReporterId,
        probe: LaneProbeResult,
        now: ProbeTime,
    ) -> Vec<LaneTransition> {
        let first = || LaneHealth { since: now.wall, ..LaneHealth::default() };
        let lane = self.lanes.entry(probe.cluster.clone()).or_insert_with(first);
        let mut out = Vec::new();
        // A probe round collects one result from each gateway, so a second result from the same gateway starts a new round.
        if lane.round.reporters.contains(&reporter) {
            out.extend(lane.close(&probe.cluster, now));
        }
        if lane.round.reporters.is_empty() {
            lane.round.began = now.monotonic;
        }
        lane.round.reporters.insert(reporter);
        lane.last_report = now.monotonic;
        match probe.result {
            Ok(rtt) => {
                lane.round.good = true;
                lane.rtt_us = Some(lane.rtt_us.map_or(rtt, |old| smooth(old, rtt)));
            }
            Err(ProbeFailure(error)) => lane.error = Some(error),
        }
        if reporter == ProbeReporterId::AGENT || self.reporters.is_subset(&lane.round.reporters) {
            out.extend(lane.close(&probe.cluster, now));
        }
        out
    }

    /// Ends the probe rounds that timed out waiting for gateways, and drops the verdict (up or down) of peer clusters
    /// without recent probe reports.
    pub fn tick(&mut self, now: ProbeTime) -> Vec<LaneTransition> {
        let advance = |(cluster, lane): (&ClusterName, &mut LaneHealth)| {
            if !lane.round.reporters.is_empty() && now.monotonic >= lane.round.began + ROUND_TIMEOUT {
                return lane.close(cluster, now);
            }
            let is_stale = lane.verdict.is_some() && now.monotonic >= lane.last_report + VERDICT_TTL;
            is_stale.then(|| lane.forget(cluster, now))
        };
        self.lanes.iter_mut().filter_map(advance).collect()
    }

    /// Drops clusters that are no longer peers.
    pub fn retain(&mut self, peers: &BTreeSet<ClusterName>) {
        self.lanes.retain(|cluster, _| peers.contains(cluster));
    }

    /// The health of the lane (probed path) to every peer cluster, for `/status`.
    #[must_use]
    pub fn all(&self) -> &BTreeMap<ClusterName, LaneHealth> {
        &self.lanes
    }

    /// The health check verdict (up or down) for every peer cluster that has one.
    #[must_use]
    pub fn verdicts(&self) -> LaneVerdicts {
        let decided = |(cluster, lane): (&ClusterName, &LaneHealth)| {
            Some((cluster.clone(), (lane.verdict?, lane.rtt_us)))
        };
        self.lanes.iter().filter_map(decided).collect()
    }
}

impl LaneHealth {
    fn close(&mut self, cluster: &ClusterName, now: ProbeTime) -> Option<LaneTransition> {
        let round = std::mem::take(&mut self.round);
        (self.good, self.bad) = if round.good { (self.good + 1, 0) } else { (0, self.bad + 1) };
        let verdict = match self.verdict {
            None if self.good >= 1 => LaneVerdict::Up,
            Some(LaneVerdict::Down) if self.good >= SUCCESS_THRESHOLD => LaneVerdict::Up,
            None | Some(LaneVerdict::Up) if self.bad >= FAILURE_THRESHOLD => LaneVerdict::Down,
            _ => return None,
        };
        self.since = now.wall;
        self.verdict = Some(verdict);
        if verdict == LaneVerdict::Up {
            self.error = None;
        }
        Some(LaneTransition { cluster: cluster.clone(), verdict: Some(verdict), rtt_us: self.rtt_us })
    }

    fn forget(&mut self, cluster: &ClusterName, now: ProbeTime) -> LaneTransition {
        let error = Some("no gateway of this cluster reports probe results for this lane".to_owned());
        *self = LaneHealth { since: now.wall, last_report: self.last_report, error, ..LaneHealth::default() };
        LaneTransition { cluster: cluster.clone(), verdict: None, rtt_us: None }
    }
}

/// Smooths round-trip times with an exponentially weighted moving average. A new sample has weight 1/8, as in TCP.
fn smooth(old: u32, new: u32) -> u32 {
    u32::try_from((u64::from(old) * 7 + u64::from(new)) / 8).unwrap_or(u32::MAX)
}

/// An event from a gateway's stream for the lane tracker.
#[derive(Debug, Clone, PartialEq)]
pub enum LaneEvent {
    /// The gateway connected.
    Join(ProbeReporterId),
    /// The gateway disconnected.
    Leave(ProbeReporterId),
    /// The gateway reported probe results.
    Report(ProbeReporterId, Vec<LaneProbeResult>),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn west() -> ClusterName {
        ClusterName::parse("west").unwrap()
    }

    fn moment(ms: u64) -> ProbeTime {
        ProbeTime { monotonic: Duration::from_millis(ms), wall: Millis(1_800_000_000_000 + ms) }
    }

    fn forgotten() -> u64 {
        u64::try_from(VERDICT_TTL.as_millis()).unwrap()
    }

    /// Feeds the lane health tracker a script of probe results, one per second: `+` is a success and `-` a failure from
    /// gateway 1; `P` and `M` are the same from gateway 2.
    fn play(gateways: u64, script: &str) -> String {
        let mut lanes = LaneTracker::default();
        (1..=gateways).for_each(|g| lanes.join(ProbeReporterId(g)));
        let mut out = String::new();
        for (at, c) in script.chars().enumerate() {
            let now = at as u64 * 1_000 / gateways;
            let (reporter, good) = match c {
                '+' => (1, true),
                '-' => (1, false),
                'P' => (2, true),
                _ => (2, false),
            };
            let result = if good { Ok(100) } else { Err(ProbeFailure("no".to_owned())) };
            let all = lanes.report(
                ProbeReporterId(reporter),
                LaneProbeResult { cluster: west(), result },
                moment(now),
            );
            out.push(match all.last().and_then(|t| t.verdict) {
                None => '.',
                Some(LaneVerdict::Up) => 'U',
                Some(LaneVerdict::Down) => 'D',
            });
        }
        out
    }

    #[test]
    fn the_debounce_table() {
        let table = [
            (1, "+", "U"),
            (1, "---", "..D"),
            (1, "+--+--+", "U......"),
            (1, "+---", "U..D"),
            (1, "+---+-+-++", "U..D.....U"),
            (1, "+---+----++", "U..D......U"),
            (2, "+M-P-M", ".U...."),
            (2, "+P-M-M-M", ".U.....D"),
            (2, "-P-P-P", ".U...."),
        ];
        for (gateways, script, expected) in table {
            assert_eq!(play(gateways, script), expected, "{gateways} {script}");
        }
    }

    #[test]
    fn agent_report_does_not_wait_for_gateways() {
        let mut lanes = LaneTracker::default();
        lanes.join(ProbeReporterId(1));
        let is_stale = || LaneProbeResult { cluster: west(), result: Err(ProbeFailure("silent".to_owned())) };
        let mut say = || lanes.report(ProbeReporterId::AGENT, is_stale(), moment(0));
        let down = LaneTransition { cluster: west(), verdict: Some(LaneVerdict::Down), rtt_us: None };
        assert_eq!([say(), say(), say()], [vec![], vec![], vec![down]]);
    }

    #[test]
    fn a_silent_gateway_does_not_hold_a_round_open() {
        let mut lanes = LaneTracker::default();
        lanes.join(ProbeReporterId(1));
        lanes.join(ProbeReporterId(2));
        let failed = || LaneProbeResult { cluster: west(), result: Err(ProbeFailure("refused".to_owned())) };
        assert_eq!(lanes.report(ProbeReporterId(1), failed(), moment(0)), []);
        assert_eq!(lanes.tick(moment(999)), []);
        assert_eq!(lanes.tick(moment(1_000)), []);
        lanes.report(ProbeReporterId(1), failed(), moment(1_100));
        lanes.tick(moment(2_100));
        lanes.report(ProbeReporterId(1), failed(), moment(2_200));
        let down = LaneTransition { cluster: west(), verdict: Some(LaneVerdict::Down), rtt_us: None };
        assert_eq!(lanes.tick(moment(3_200)), [down]);
        assert_eq!(lanes.all()[&west()].error.as_deref(), Some("refused"));
        assert_eq!(lanes.tick(moment(2_200 + forgotten() - 1)), [], "no round, no verdict");
    }

    #[test]
    fn verdict_expires_without_reports() {
        let mut lanes = LaneTracker::default();
        lanes.join(ProbeReporterId(1));
        let good = |lanes: &mut LaneTracker, by: u64, ms: u64| {
            lanes.report(
                ProbeReporterId(by),
                LaneProbeResult { cluster: west(), result: Ok(100) },
                moment(ms),
            )
        };
        let up = LaneTransition { cluster: west(), verdict: Some(LaneVerdict::Up), rtt_us: Some(100) };
        assert_eq!(good(&mut lanes, 1, 0), std::slice::from_ref(&up));
        lanes.leave(ProbeReporterId(1));
        assert_eq!(lanes.tick(moment(forgotten() - 1)), [], "a gateway may be restarted meanwhile");
        assert_eq!(lanes.verdicts(), LaneVerdicts::from([(west(), (LaneVerdict::Up, Some(100)))]));
        let unknown = LaneTransition { cluster: west(), verdict: None, rtt_us: None };
        assert_eq!(lanes.tick(moment(forgotten())), [unknown]);
        assert_eq!(lanes.verdicts(), LaneVerdicts::new());
        assert_eq!(lanes.tick(moment(forgotten() * 2)), [], "once");
        lanes.join(ProbeReporterId(2));
        assert_eq!(good(&mut lanes, 2, forgotten() * 3), [up], "the first success counts again");
    }

    #[test]
    fn wall_clock_jump_does_not_affect_lanes() {
        let day = 86_400_000;
        let set = |ms: u64, wall: u64| ProbeTime { wall: Millis(wall), ..moment(ms) };
        let mut lanes = LaneTracker::default();
        lanes.join(ProbeReporterId(1));
        let good = LaneProbeResult { cluster: west(), result: Ok(100) };
        assert_eq!(lanes.report(ProbeReporterId(1), good, set(0, 3 * day)).len(), 1);
        assert_eq!(lanes.tick(set(1_000, 4 * day)), [], "a day ahead");
        assert_eq!(lanes.all()[&west()].since, Millis(3 * day));
        assert_eq!(lanes.tick(set(forgotten(), 2 * day)).len(), 1, "a day back");
    }

    #[test]
    fn round_trip_times_are_smoothed() {
        let mut lanes = LaneTracker::default();
        lanes.join(ProbeReporterId(1));
        for rtt in [800, 1_600] {
            lanes.report(ProbeReporterId(1), LaneProbeResult { cluster: west(), result: Ok(rtt) }, moment(0));
        }
        assert_eq!(lanes.all()[&west()].rtt_us, Some(900));
    }
}
