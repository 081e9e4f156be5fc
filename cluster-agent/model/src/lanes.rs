//! Lane health: whether another cluster is reachable, according to the probes.
//!
//! Pure. Results are grouped in rounds. A round ends when every gateway has reported, or after a second; a report of the
//! agent itself is a whole round. One success makes a round good. Three bad rounds mark a lane down and two good ones mark
//! it up; an unknown lane is up after its first success. A lane without reports for three rounds is forgotten, so that a
//! dead gateway's last report does not count forever. All timing uses the monotonic clock.

mod report;

pub use report::LaneReport;

use sealane_core::name::ClusterName;
use sealane_core::state::LaneVerdict;
use sealane_core::time::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Consecutive bad rounds that mark a lane down.
const TO_DOWN: u32 = 3;
/// Consecutive good rounds that mark a lane up again.
const TO_UP: u32 = 2;
/// How long a lane probe round waits for gateways that have not reported.
pub const ROUND: Duration = Duration::from_secs(1);
/// How long a verdict lasts without a report: three rounds at their longest, each a probe's interval plus its timeout.
pub const FORGET: Duration = ROUND.saturating_mul(3 * 2);

/// A point in time on both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The monotonic time, used for decisions.
    pub steady: Duration,
    /// The wall-clock time, used for display.
    pub wall: Millis,
}

/// Identifies a reporting gateway for the life of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reporter(pub u64);

impl Reporter {
    /// The agent itself; gateway IDs start at 1. It reports on clusters that no gateway probes.
    pub const AGENT: Reporter = Reporter(0);
}

/// The result of one probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// The cluster that was probed.
    pub cluster: ClusterName,
    /// The round-trip time in microseconds, or the probe's error.
    pub result: Result<u32, String>,
}

/// The state of one lane.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lane {
    /// Whether the lane is up; `None` until enough is known.
    pub verdict: Option<LaneVerdict>,
    /// The smoothed round-trip time in microseconds.
    pub rtt_us: Option<u32>,
    /// The time when the lane's verdict last changed.
    pub since: Millis,
    /// The error of the last failed probe.
    pub error: Option<String>,
    good: u32,
    bad: u32,
    heard: Duration,
    round: Round,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Round {
    began: Duration,
    reporters: BTreeSet<Reporter>,
    good: bool,
}

/// A change of a lane's verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// The lane's target cluster.
    pub cluster: ClusterName,
    /// The new verdict; `None` if reports have stopped.
    pub verdict: Option<LaneVerdict>,
    /// The lane's round-trip time in microseconds.
    pub rtt_us: Option<u32>,
}

/// The lane verdicts by target cluster, each with the round-trip time at its last transition.
pub type Verdicts = BTreeMap<ClusterName, (LaneVerdict, Option<u32>)>;

/// Tracks the health of every lane from this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lanes {
    lanes: BTreeMap<ClusterName, Lane>,
    reporters: BTreeSet<Reporter>,
}

impl Lanes {
    /// Registers a connected gateway as a source of probe results.
    pub fn join(&mut self, reporter: Reporter) {
        self.reporters.insert(reporter);
    }

    /// A gateway disconnected. Its last result counts until others report, or for [`VERDICT_TTL`].
    pub fn leave(&mut self, reporter: Reporter) {
        self.reporters.remove(&reporter);
    }

    /// Records a probe result.
    pub fn report(&mut self, reporter: Reporter, probe: Probe, now: Moment) -> Vec<Transition> {
        let first = || Lane { since: now.wall, ..Lane::default() };
        let lane = self.lanes.entry(probe.cluster.clone()).or_insert_with(first);
        let mut out = Vec::new();
        // A second report from the same gateway starts a new round.
        if lane.round.reporters.contains(&reporter) {
            out.extend(lane.close(&probe.cluster, now));
        }
        if lane.round.reporters.is_empty() {
            lane.round.began = now.steady;
        }
        lane.round.reporters.insert(reporter);
        lane.heard = now.steady;
        match probe.result {
            Ok(rtt) => {
                lane.round.good = true;
                lane.rtt_us = Some(lane.rtt_us.map_or(rtt, |old| smooth(old, rtt)));
            }
            Err(error) => lane.error = Some(error),
        }
        if reporter == Reporter::AGENT || self.reporters.is_subset(&lane.round.reporters) {
            out.extend(lane.close(&probe.cluster, now));
        }
        out
    }

    /// Closes timed-out rounds, and forgets lanes without recent reports.
    pub fn tick(&mut self, now: Moment) -> Vec<Transition> {
        let beat = |(cluster, lane): (&ClusterName, &mut Lane)| {
            if !lane.round.reporters.is_empty() && now.steady >= lane.round.began + ROUND {
                return lane.close(cluster, now);
            }
            let silent = lane.verdict.is_some() && now.steady >= lane.heard + FORGET;
            silent.then(|| lane.forget(cluster, now))
        };
        self.lanes.iter_mut().filter_map(beat).collect()
    }

    /// Drops clusters that are no longer peers.
    pub fn retain(&mut self, peers: &BTreeSet<ClusterName>) {
        self.lanes.retain(|cluster, _| peers.contains(cluster));
    }

    /// The health of every lane, for `/status`.
    #[must_use]
    pub fn all(&self) -> &BTreeMap<ClusterName, Lane> {
        &self.lanes
    }

    /// The verdict of every lane that has one.
    #[must_use]
    pub fn verdicts(&self) -> Verdicts {
        let decided =
            |(cluster, lane): (&ClusterName, &Lane)| Some((cluster.clone(), (lane.verdict?, lane.rtt_us)));
        self.lanes.iter().filter_map(decided).collect()
    }
}

impl Lane {
    fn close(&mut self, cluster: &ClusterName, now: Moment) -> Option<Transition> {
        let round = std::mem::take(&mut self.round);
        (self.good, self.bad) = if round.good { (self.good + 1, 0) } else { (0, self.bad + 1) };
        let verdict = match self.verdict {
            None if self.good >= 1 => LaneVerdict::Up,
            Some(LaneVerdict::Down) if self.good >= TO_UP => LaneVerdict::Up,
            None | Some(LaneVerdict::Up) if self.bad >= TO_DOWN => LaneVerdict::Down,
            _ => return None,
        };
        self.since = now.wall;
        self.verdict = Some(verdict);
        if verdict == LaneVerdict::Up {
            self.error = None;
        }
        Some(Transition { cluster: cluster.clone(), verdict: Some(verdict), rtt_us: self.rtt_us })
    }

    fn forget(&mut self, cluster: &ClusterName, now: Moment) -> Transition {
        let error = Some("no gateway of this cluster reports probe results for this lane".to_owned());
        *self = Lane { since: now.wall, heard: self.heard, error, ..Lane::default() };
        Transition { cluster: cluster.clone(), verdict: None, rtt_us: None }
    }
}

/// An exponentially weighted moving average with weight 1/8, as in TCP.
fn smooth(old: u32, new: u32) -> u32 {
    u32::try_from((u64::from(old) * 7 + u64::from(new)) / 8).unwrap_or(u32::MAX)
}

/// An event from a gateway's stream for the lane tracker.
#[derive(Debug, Clone, PartialEq)]
pub enum LaneEvent {
    /// The gateway connected.
    Join(Reporter),
    /// The gateway disconnected.
    Leave(Reporter),
    /// The gateway reported probe results.
    Report(Reporter, Vec<Probe>),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn west() -> ClusterName {
        ClusterName::parse("west").unwrap()
    }

    fn moment(ms: u64) -> Moment {
        Moment { steady: Duration::from_millis(ms), wall: Millis(1_800_000_000_000 + ms) }
    }

    fn forgotten() -> u64 {
        u64::try_from(FORGET.as_millis()).unwrap()
    }

    /// Replays one result per second: `+` good and `-` bad from gateway 1, `P` and `M` the same from gateway 2.
    fn play(gateways: u64, script: &str) -> String {
        let mut lanes = Lanes::default();
        (1..=gateways).for_each(|g| lanes.join(Reporter(g)));
        let mut out = String::new();
        for (at, c) in script.chars().enumerate() {
            let now = at as u64 * 1_000 / gateways;
            let (reporter, good) = match c {
                '+' => (1, true),
                '-' => (1, false),
                'P' => (2, true),
                _ => (2, false),
            };
            let result = if good { Ok(100) } else { Err("no".to_owned()) };
            let all = lanes.report(Reporter(reporter), Probe { cluster: west(), result }, moment(now));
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
    fn the_agent_s_word_waits_for_no_gateway() {
        let mut lanes = Lanes::default();
        lanes.join(Reporter(1));
        let silent = || Probe { cluster: west(), result: Err("silent".to_owned()) };
        let mut say = || lanes.report(Reporter::AGENT, silent(), moment(0));
        let down = Transition { cluster: west(), verdict: Some(LaneVerdict::Down), rtt_us: None };
        assert_eq!([say(), say(), say()], [vec![], vec![], vec![down]]);
    }

    #[test]
    fn a_silent_gateway_does_not_hold_a_round_open() {
        let mut lanes = Lanes::default();
        lanes.join(Reporter(1));
        lanes.join(Reporter(2));
        let failed = || Probe { cluster: west(), result: Err("refused".to_owned()) };
        assert_eq!(lanes.report(Reporter(1), failed(), moment(0)), []);
        assert_eq!(lanes.tick(moment(999)), []);
        assert_eq!(lanes.tick(moment(1_000)), []);
        lanes.report(Reporter(1), failed(), moment(1_100));
        lanes.tick(moment(2_100));
        lanes.report(Reporter(1), failed(), moment(2_200));
        let down = Transition { cluster: west(), verdict: Some(LaneVerdict::Down), rtt_us: None };
        assert_eq!(lanes.tick(moment(3_200)), [down]);
        assert_eq!(lanes.all()[&west()].error.as_deref(), Some("refused"));
        assert_eq!(lanes.tick(moment(2_200 + forgotten() - 1)), [], "no round, no verdict");
    }

    #[test]
    fn a_verdict_on_which_nobody_reports_is_taken_back() {
        let mut lanes = Lanes::default();
        lanes.join(Reporter(1));
        let good = |lanes: &mut Lanes, by: u64, ms: u64| {
            lanes.report(Reporter(by), Probe { cluster: west(), result: Ok(100) }, moment(ms))
        };
        let up = Transition { cluster: west(), verdict: Some(LaneVerdict::Up), rtt_us: Some(100) };
        assert_eq!(good(&mut lanes, 1, 0), std::slice::from_ref(&up));
        lanes.leave(Reporter(1));
        assert_eq!(lanes.tick(moment(forgotten() - 1)), [], "a gateway may be restarted meanwhile");
        assert_eq!(lanes.verdicts(), Verdicts::from([(west(), (LaneVerdict::Up, Some(100)))]));
        let unknown = Transition { cluster: west(), verdict: None, rtt_us: None };
        assert_eq!(lanes.tick(moment(forgotten())), [unknown]);
        assert_eq!(lanes.verdicts(), Verdicts::new());
        assert_eq!(lanes.tick(moment(forgotten() * 2)), [], "once");
        lanes.join(Reporter(2));
        assert_eq!(good(&mut lanes, 2, forgotten() * 3), [up], "the first success counts again");
    }

    #[test]
    fn a_clock_that_is_set_neither_forgets_a_lane_nor_keeps_one() {
        let day = 86_400_000;
        let set = |ms: u64, wall: u64| Moment { wall: Millis(wall), ..moment(ms) };
        let mut lanes = Lanes::default();
        lanes.join(Reporter(1));
        let good = Probe { cluster: west(), result: Ok(100) };
        assert_eq!(lanes.report(Reporter(1), good, set(0, 3 * day)).len(), 1);
        assert_eq!(lanes.tick(set(1_000, 4 * day)), [], "a day ahead");
        assert_eq!(lanes.all()[&west()].since, Millis(3 * day));
        assert_eq!(lanes.tick(set(forgotten(), 2 * day)).len(), 1, "a day back");
    }

    #[test]
    fn round_trip_times_are_smoothed() {
        let mut lanes = Lanes::default();
        lanes.join(Reporter(1));
        for rtt in [800, 1_600] {
            lanes.report(Reporter(1), Probe { cluster: west(), result: Ok(rtt) }, moment(0));
        }
        assert_eq!(lanes.all()[&west()].rtt_us, Some(900));
    }
}
