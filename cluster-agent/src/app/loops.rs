//! The agent's loops. Each waits for its inputs, makes one synchronous call, and publishes the result.

use super::import_addresses::Addressing;
use crate::health::gateways::Outside;
use crate::status::metrics::Metrics;
use crate::status::{Reporter, Text};
use sealane_agent_identity::ca::Ca;
use sealane_agent_identity::root_rotation::reconciler::Published;
use sealane_agent_identity::state_dir::StateDir;
use sealane_agent_identity::workload::Grants;
use sealane_agent_model::catalog::{Catalog, Own};
use sealane_agent_model::desired::{Acknowledged, Confirmed, Sources};
use sealane_agent_model::gateway_ports::Doors;
use sealane_agent_model::lanes::{LaneEvent, Lanes, Moment, Verdicts};
use sealane_agent_model::proxy_config::{Changed, Common, Inputs};
use sealane_agent_model::view::{Held, Origin};
use sealane_agent_sink::Outcome;
use sealane_agent_sink::files::{self, Desired, Writer};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::reply::Refusal;
use sealane_runtime::write_throttle::Rest;
use sealane_trust::clock;
use sealane_trust::tls::Identity;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

const RETRY: Duration = Duration::from_secs(1);
/// How often to check that the written files still exist.
const LOOK: Duration = Duration::from_secs(30);
/// The minimum interval between updates of the output directory, and the delay after a change so that related changes are
/// batched.
const OUTPUT: Duration = Duration::from_millis(20);
/// `status.json` is written at most this often.
const STATUS: Duration = Duration::from_millis(250);
/// How often to close finished probe rounds.
const ROUNDS: Duration = Duration::from_millis(100);
/// How often to check whether the agent's own certificate needs renewal.
const UPKEEP: Duration = Duration::from_secs(1);
/// Expired tokens are removed once per this many certificate checks.
const SWEEP: u32 = 60;

/// The inputs of the shared proxy configuration.
pub(super) struct CommonInputs {
    pub(super) own: Arc<Own>,
    pub(super) roots: watch::Receiver<Published>,
    pub(super) outside: watch::Receiver<Outside>,
    pub(super) held: watch::Receiver<Arc<Held>>,
    pub(super) catalog: watch::Receiver<Option<Arc<Catalog>>>,
    pub(super) verdicts: watch::Receiver<Arc<Verdicts>>,
    pub(super) doors: watch::Receiver<Arc<Doors>>,
    /// Whether import addresses and gateway ports are known.
    pub(super) outcome: watch::Receiver<Outcome>,
}

/// Builds the shared proxy configuration once all inputs are known, and again on every change. A restarted agent must not
/// send imports without their addresses and gateway ports: sidecars would forward calls unencrypted, and gateways would
/// accept none.
pub(super) async fn make_common(
    mut inputs: CommonInputs,
    mut addresses: Addressing,
    published: watch::Sender<Option<Arc<Common>>>,
    stop: CancellationToken,
) {
    loop {
        let before = published.borrow().clone();
        // Read the outcome first: the addresses and ports it refers to are published before it.
        let is_awaited = before.is_none() && inputs.outcome.borrow_and_update().is_awaited();
        if !is_awaited && let Some(common) = inputs.make(&mut addresses, &before.unwrap_or_default()) {
            published.send_replace(Some(Arc::new(common)));
        }
        let retry = addresses.is_unsaved();
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY), if retry => Ok(()),
            changed = inputs.held.changed() => changed,
            changed = inputs.catalog.changed() => changed,
            changed = inputs.verdicts.changed() => changed,
            changed = inputs.roots.changed() => changed,
            changed = inputs.doors.changed() => changed,
            changed = inputs.outside.changed() => changed,
            changed = inputs.outcome.changed(), if is_awaited => changed,
            () = addresses.changed() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

impl CommonInputs {
    /// Returns `None` if nothing changed or an input is still unknown.
    fn make(&mut self, addresses: &mut Addressing, before: &Common) -> Option<Common> {
        let outside = self.outside.borrow_and_update().clone();
        let held = self.held.borrow_and_update().clone();
        let catalog = self.catalog.borrow_and_update().clone();
        let verdicts = self.verdicts.borrow_and_update().clone();
        let doors = self.doors.borrow_and_update().clone();
        let (catalog, outside) = (catalog?, outside?);
        self.own = self.own.with_roots(&self.roots.borrow_and_update().bundle).with_gateways(&outside);
        if held.origin == Origin::Nothing {
            return None;
        }
        let inputs = Inputs { own: &self.own, held: &held, catalog: &catalog, verdicts: &verdicts };
        let mut changed = Changed::since(before, &inputs);
        changed.readdressed(addresses.follow(&changed, &held));
        let next = before.next(&inputs, &changed, |service| addresses.of(service));
        let differs = next.is_some();
        let mut common = next.unwrap_or_else(|| before.clone());
        (common.open(&self.own, &doors) || differs).then_some(common)
    }
}

/// The inputs of the output directory.
pub(super) struct OutputInputs {
    pub(super) held: watch::Receiver<Arc<Held>>,
    pub(super) common: watch::Receiver<Option<Arc<Common>>>,
    pub(super) refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    pub(super) acknowledged: watch::Receiver<Acknowledged>,
    pub(super) confirmed: Confirmed,
}

/// Reconciles the output directory.
pub(super) async fn write_output(
    mut inputs: OutputInputs,
    mut writer: Writer,
    outcome: watch::Sender<Outcome>,
    stop: CancellationToken,
) {
    let mut desired = Desired::default();
    let mut looked = Instant::now();
    loop {
        let look = looked.elapsed() >= LOOK;
        if look {
            looked = Instant::now();
        }
        // Rejections are published before the acknowledgement, so read them after it.
        let acknowledged = inputs.acknowledged.borrow_and_update().clone();
        let held = inputs.held.borrow_and_update().clone();
        let confirmed = inputs.confirmed.follow(&acknowledged, held.revision);
        let refused = inputs.refused.borrow_and_update().clone();
        let common = inputs.common.borrow_and_update().clone();
        let (mut retry, mut took) = (None, Duration::ZERO);
        if let Some(common) = common {
            let sources = Sources { common, exports: held.items.clone(), refused, confirmed };
            let task = tokio::task::spawn_blocking(move || {
                if look {
                    writer.look();
                }
                let began = Instant::now();
                let result = write_once(&mut writer, &mut desired, sources);
                (writer, desired, result, began.elapsed())
            });
            let result;
            (writer, desired, result, took) = match task.await {
                Ok(done) => done,
                Err(error) => {
                    tracing::error!(%error, "writing the output panicked");
                    return;
                }
            };
            retry = written(&outcome, &writer, result);
        }
        let rest = Rest::begin(took, OUTPUT);
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY), if retry.is_some() => Ok(()),
            () = tokio::time::sleep(LOOK.saturating_sub(looked.elapsed())) => Ok(()),
            changed = inputs.common.changed() => changed,
            changed = inputs.refused.changed() => changed,
            changed = inputs.acknowledged.changed() => changed,
            changed = inputs.held.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = rest.over(OUTPUT) => {}
        }
    }
}

fn write_once(writer: &mut Writer, desired: &mut Desired, sources: Sources) -> Result<Vec<String>, String> {
    let touched = desired.follow(sources, writer.transitions(), clock::now()).map_err(|e| e.to_string())?;
    writer.apply(desired.output(), touched).map_err(|e| e.to_string())
}

/// Publishes the write result. Returns `Some` if the write should be retried.
fn written(
    outcome: &watch::Sender<Outcome>,
    writer: &Writer,
    result: Result<Vec<String>, String>,
) -> Option<()> {
    // Always notify, so that a deleted `status.json` is rewritten.
    let tell = |foreign, error| {
        outcome.send_modify(|outcome| {
            outcome.written(writer.files(), foreign, error);
        });
    };
    match result {
        Ok(foreign) => {
            for path in &foreign {
                tracing::warn!(
                    path,
                    "cannot write this file: it already exists and the agent did not create it"
                );
            }
            tell(foreign, None);
            None
        }
        Err(error) => {
            tracing::error!(error, "cannot write the output directory");
            tell(Vec::new(), Some(error));
            Some(())
        }
    }
}

/// Keeps `status.json` up to date.
pub(super) async fn write_status(mut reporter: Reporter, path: PathBuf, stop: CancellationToken) {
    let (mut status, mut written) = (Text::default(), String::new());
    loop {
        let began = Instant::now();
        match status.of(&reporter) {
            Ok(text) if text != written || !path.exists() => match files::replace(&path, &text) {
                Ok(()) => written = text,
                Err(error) => tracing::warn!(error = %error, "cannot write status.json"),
            },
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot encode the status"),
        }
        let rest = Rest::begin(began.elapsed(), STATUS);
        tokio::select! {
            () = stop.cancelled() => return,
            () = reporter.parts.changed() => {}
            changed = reporter.held.changed() => if changed.is_err() { return },
            changed = reporter.catalog.changed() => if changed.is_err() { return },
        }
        tokio::select! {
            // Still write the final status on shutdown.
            () = stop.cancelled() => {}
            () = rest.over(OUTPUT) => {}
        }
    }
}

/// Persists the cluster's removal for the next start.
pub(super) async fn keep_removed(
    state: StateDir,
    mut told: watch::Receiver<Option<String>>,
    stop: CancellationToken,
) {
    // An unreadable file is rewritten.
    let mut kept = state.removed().ok().flatten();
    loop {
        let now = told.borrow_and_update().clone();
        if now != kept {
            match state.set_removed(now.as_deref()) {
                Ok(()) => kept.clone_from(&now),
                Err(error) => {
                    tracing::warn!(error = %error, "cannot record on disk that the cluster was removed");
                }
            }
        }
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY), if now != kept => Ok(()),
            changed = told.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Aggregates probe results into lane verdicts.
pub(super) async fn keep_lanes(
    mut events: mpsc::Receiver<LaneEvent>,
    mut held: watch::Receiver<Arc<Held>>,
    published: watch::Sender<Arc<Lanes>>,
    verdicts: watch::Sender<Arc<Verdicts>>,
    metrics: Arc<Metrics>,
    stop: CancellationToken,
) {
    let mut lanes = Lanes::default();
    let began = Instant::now();
    let now = || Moment { steady: began.elapsed(), wall: clock::now() };
    let mut rounds = interval(ROUNDS);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let transitions = tokio::select! {
            () = stop.cancelled() => return,
            event = events.recv() => match event {
                Some(event) => on_event(&mut lanes, event, now()),
                None => return,
            },
            _ = rounds.tick() => lanes.tick(now()),
            changed = held.changed() => {
                if changed.is_err() {
                    return;
                }
                let held = held.borrow_and_update();
                let peers: BTreeSet<ClusterName> =
                    held.peers().filter(|p| p.is_partner()).map(|p| p.name.clone()).collect();
                lanes.retain(&peers);
                Vec::new()
            }
        };
        for t in &transitions {
            tracing::info!(
                cluster = %t.cluster, verdict = ?t.verdict, rtt_us = t.rtt_us,
                "lane verdict changed"
            );
            metrics.lane_transitions.inc();
        }
        let judged = |v: &Verdicts| v.iter().map(|(c, (v, _))| (c.clone(), *v)).collect::<Vec<_>>();
        verdicts.send_if_modified(|now| {
            let next = lanes.verdicts();
            let differs = judged(&next) != judged(now);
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

fn on_event(lanes: &mut Lanes, event: LaneEvent, now: Moment) -> Vec<sealane_agent_model::lanes::Transition> {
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

/// Renews the agent's own certificate and removes expired tokens.
pub(super) async fn upkeep(
    ca: Arc<Ca>,
    serving: Identity,
    ttl: Duration,
    grants: Arc<Grants>,
    stop: CancellationToken,
) {
    let mut looks = interval(UPKEEP);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut number: u32 = 0;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = looks.tick() => {}
        }
        if serving.current().half_life() <= clock::now() {
            let renewed = ca.own(ttl).and_then(|(issued, key)| Ok(serving.replace(issued.chain, &key)?));
            if let Err(error) = renewed {
                tracing::error!(error = %error, "cannot renew the agent's serving certificate for proxies");
            }
        }
        if number.is_multiple_of(SWEEP)
            && let Err(error) = grants.sweep()
        {
            tracing::warn!(%error, "cannot remove expired tokens");
        }
        number = number.wrapping_add(1);
    }
}

/// Logs once when the agent is ready to serve proxies.
pub(super) async fn announce(mut reporter: Reporter, stop: CancellationToken) {
    while reporter.not_ready().is_some() {
        tokio::select! {
            () = stop.cancelled() => return,
            () = reporter.parts.changed() => {}
            changed = reporter.held.changed() => if changed.is_err() { return },
        }
    }
    tracing::info!(cluster = %reporter.store.membership().cluster, "ready");
}

#[cfg(test)]
mod tests;
