//! The loop that decides from the probes' results whether each peer cluster is reachable.

use crate::status::metrics::AgentMetrics;
use sealane_agent_model::lanes::{LaneEvent, LaneTracker, LaneVerdicts, ProbeTime};
use sealane_agent_model::view::CachedView;
use sealane_core::name::ClusterName;
use sealane_core::state::LaneVerdict;
use sealane_trust::clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// How often finished rounds of health probes are closed.
const PROBE_ROUND_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Aggregates probe results into lane verdicts: whether each other cluster is reachable from this one.
pub(super) async fn run_lane_tracker(
    mut events: mpsc::Receiver<LaneEvent>,
    mut cached_view: watch::Receiver<Arc<CachedView>>,
    published: watch::Sender<Arc<LaneTracker>>,
    verdicts: watch::Sender<Arc<LaneVerdicts>>,
    metrics: Arc<AgentMetrics>,
    stop: CancellationToken,
) {
    let mut lanes = LaneTracker::default();
    let began = Instant::now();
    let now = || ProbeTime { monotonic: began.elapsed(), wall: clock::now() };
    let mut rounds = interval(PROBE_ROUND_CHECK_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let transitions = tokio::select! {
            () = stop.cancelled() => return,
            event = events.recv() => match event {
                Some(event) => on_event(&mut lanes, event, now()),
                None => return,
            },
            _ = rounds.tick() => lanes.tick(now()),
            changed = cached_view.changed() => {
                if changed.is_err() {
                    return;
                }
                let cached_view = cached_view.borrow_and_update();
                let peers: BTreeSet<ClusterName> =
                    cached_view.peers().filter(|p| p.is_partner()).map(|p| p.name.clone()).collect();
                lanes.retain(&peers);
                Vec::new()
            }
        };
        for t in &transitions {
            let verdict = match t.verdict {
                Some(LaneVerdict::Up) => "up",
                Some(LaneVerdict::Down) => "down",
                None => "unknown",
            };
            tracing::info!(
                cluster = %t.cluster, %verdict, rtt_us = t.rtt_us,
                "lane verdict changed"
            );
            metrics.lane_transitions.inc();
        }
        let verdicts_only =
            |v: &LaneVerdicts| v.iter().map(|(c, (v, _))| (c.clone(), *v)).collect::<Vec<_>>();
        verdicts.send_if_modified(|now| {
            let next = lanes.verdicts();
            let differs = verdicts_only(&next) != verdicts_only(now);
            if differs {
                *now = Arc::new(next);
            }
            differs
        });
        published.send_if_modified(|now| {
            let differs = **now != lanes;
            if differs {
                *now = Arc::new(lanes.clone());
            }
            differs
        });
    }
}

fn on_event(
    lanes: &mut LaneTracker,
    event: LaneEvent,
    now: ProbeTime,
) -> Vec<sealane_agent_model::lanes::LaneTransition> {
    match event {
        LaneEvent::Join(reporter) => {
            lanes.join(reporter);
            Vec::new()
        }
        LaneEvent::Leave(reporter) => {
            lanes.leave(reporter);
            Vec::new()
        }
        LaneEvent::Report(reporter, probes) => {
            probes.into_iter().flat_map(|probe| lanes.report(reporter, probe, now)).collect()
        }
    }
}
