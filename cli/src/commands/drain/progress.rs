//! `sealane cluster drain --wait`: first waits until the proxies have the drain, and then until the traffic has moved.

use super::DrainArgs;
use crate::commands::status::is_transient;
use crate::commands::wait::name_checks;
use anyhow::Result;
use sealane_api::drain_effects::{DrainProgress, RemainingTraffic};
use sealane_api::routes::{RolloutRequest, RolloutState};
use sealane_api::{Standing, WhatIf};
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, print_progress};
use sealane_client::rest::StatusClient;
use sealane_core::text::{name_list, one_line};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The first and the longest pause between two checks. Proxies report every five seconds.
const POLL_INTERVAL: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// The shortest time between two tables of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// After this time, every proxy has reported the connections that it opened just before it got the drain.
const REPORT_DELAY: Duration = Duration::from_secs(6);
const POOL_ADVICE: &str =
    "Pooled connections never end by themselves: to close them, drain again with --close-after";
const LOCAL_NAME_ADVICE: &str = "Proxies before 0.5 do not report calls to the local Service name. \
    Such calls move only if the Service has `sealane.dev/local-name: clusterset`";

struct DrainWait<'a> {
    client: &'a StatusClient,
    args: &'a DrainArgs,
    revision: Option<String>,
    /// When all proxies had applied the revision.
    applied: Option<Instant>,
    /// The clusters whose agents need not answer.
    ignored: Vec<String>,
    progress: Option<DrainProgress>,
}

impl DrainWait<'_> {
    /// What the command still waits for; `None` if it is done.
    async fn check(&mut self) -> Result<Option<String>> {
        let clusters = self.client.clusters().await?.clusters;
        let absent =
            clusters.into_iter().filter(|it| matches!(it.standing, Standing::Joining | Standing::Withdrawn));
        let ignored = Vec::from_iter(absent.map(|cluster| cluster.name).chain(self.ignored.iter().cloned()));
        if self.applied.is_none() {
            let (revision, ignore_clusters) = (self.revision.clone(), ignored.clone());
            let request = RolloutRequest { revision, ignore_clusters, ..RolloutRequest::default() };
            let checks = self.client.rollout(&request).await?.checks;
            let pending = Vec::from_iter(checks.iter().filter(|check| check.state != RolloutState::InForce));
            if !pending.is_empty() {
                return Ok(Some(format!(
                    "{}. To go on without a cluster, add --ignore-cluster",
                    name_checks(&pending)
                )));
            }
            self.applied = Some(Instant::now());
        }
        let progress = self.progress.insert(self.client.drain_progress(self.args.name.as_str()).await?);
        let is_early = self.applied.is_some_and(|applied| applied.elapsed() < REPORT_DELAY);
        Ok(obstacle(self.args, progress, &ignored)
            .or(is_early.then(|| "the proxies' next reports".to_owned())))
    }
}

fn obstacle(args: &DrainArgs, progress: &DrainProgress, ignored: &[String]) -> Option<String> {
    let moving = || progress.remaining.iter().filter(|row| row.stays.is_none());
    if !progress.done {
        let has_pools =
            progress.drain.close_after_ms.is_none() && moving().any(|row| row.open_connections > 0);
        let advice = if has_pools { format!(". {POOL_ADVICE}") } else { String::new() };
        return Some(format!(
            "the traffic of {}{advice}",
            name_list(moving().map(|row| row.service.as_str()))
        ));
    }
    // The drained cluster may be stopped at any time.
    let mut silent = progress.unanswered.iter();
    let (name, why) = silent.find(|(name, _)| !ignored.contains(name) && *name != args.name.as_str())?;
    Some(format!("the callers in {name} ({why}). To go on without them, add --ignore-cluster {name}"))
}

/// If a workload with an older proxy calls both the import and the local name, all its calls count as moving.
fn timeout_text(awaited: &str, progress: Option<&DrainProgress>) -> String {
    let mut rows = progress.into_iter().filter(|it| it.outdated_proxies > 0).flat_map(|it| &it.remaining);
    let is_moving = rows.any(|row| row.stays.is_none());
    let advice = if is_moving { format!(". {LOCAL_NAME_ADVICE}") } else { String::new() };
    format!("the drain is in force, but timed out waiting for {awaited}{advice}")
}

/// Returns the last progress that the servers reported, and the command's result.
pub(super) async fn wait(
    client: &StatusClient,
    args: &DrainArgs,
    revision: Option<String>,
    preview: &WhatIf,
) -> (Option<DrainProgress>, Result<()>) {
    let is_silent = preview.drain.as_ref().is_some_and(|it| it.unanswered.contains_key(args.name.as_str()));
    let ignored = args.ignore_cluster.iter().chain(is_silent.then_some(&args.name)).map(ToString::to_string);
    let mut wait =
        DrainWait { client, args, revision, applied: None, ignored: ignored.collect(), progress: None };
    let (begin, [mut pause, longest_pause]) = (Instant::now(), POLL_INTERVAL);
    let (mut shown, mut next_output) = (String::new(), longest_pause);
    let outcome = loop {
        let checked = wait.check().await;
        let left = args.timeout.saturating_sub(begin.elapsed());
        let awaited = match checked {
            Ok(None) => break Ok(()),
            Ok(Some(awaited)) => one_line(awaited),
            Err(error) if !left.is_zero() && is_transient(&error) => format!("the servers: {error}"),
            Err(error) => break Err(error),
        };
        if left.is_zero() {
            break Err(CommandFailure::Unhealthy(timeout_text(&awaited, wait.progress.as_ref())).into());
        }
        let rows = wait.progress.as_ref().filter(|progress| !progress.done);
        let status =
            format!("waiting for {awaited}{}", rows.map(|it| format!("\n{}", table(it))).unwrap_or_default());
        if status != shown && begin.elapsed() >= next_output {
            print_progress(&status);
            (shown, next_output) = (status, begin.elapsed() + PROGRESS_INTERVAL);
        }
        sleep(pause.min(left)).await;
        pause = longest_pause.min(pause * 2);
    };
    (wait.progress, outcome)
}

fn table(progress: &DrainProgress) -> String {
    let row = |it: &RemainingTraffic| {
        let state = it.stays.map_or("moves".to_owned(), |reason| format!("stays: {}", reason.cause()));
        let [requests, open] = [it.requests, it.open_connections].map(|n| n.to_string());
        [it.service.clone(), requests, open, state]
    };
    let header = ["service", "requests in 5s", "open connections", "state"];
    output::table(header, progress.remaining.iter().map(row))
}

pub(super) fn text(progress: &DrainProgress) -> String {
    let result = match (progress.remaining.is_empty(), progress.done) {
        (true, _) => "proxies report no request and no open connection at the cluster".to_owned(),
        (false, true) => format!("only traffic that stays is left\n{}", table(progress)),
        (false, false) => table(progress),
    };
    let silent = progress
        .unanswered
        .iter()
        .map(|(name, why)| one_line(format!("warning: no report from {name}: {why}")));
    let outdated = (progress.outdated_proxies > 0).then(|| {
        format!("warning: {} proxies are too old to report their open connections", progress.outdated_proxies)
    });
    Vec::from_iter([result].into_iter().chain(silent).chain(outdated)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::{Drain, Freshness};

    #[test]
    fn the_wait_names_pools_and_silent_agents_but_not_that_of_the_drained_cluster() {
        let args = super::super::tests::parse("--wait").unwrap();
        let pool =
            RemainingTraffic { service: "shop/db".to_owned(), open_connections: 8, ..Default::default() };
        let mut progress = DrainProgress {
            freshness: Freshness { revision: "1.9".to_owned(), age_ms: None, leader: None },
            drain: Drain::default(),
            done: false,
            remaining: vec![pool],
            outdated_proxies: 0,
            unanswered: ["north", "west"].map(|name| (name.to_owned(), "gone".to_owned())).into(),
        };
        assert_eq!(obstacle(&args, &progress, &[]), Some(format!("the traffic of shop/db. {POOL_ADVICE}")));
        progress.drain.close_after_ms = Some(0);
        assert_eq!(obstacle(&args, &progress, &[]).as_deref(), Some("the traffic of shop/db"));
        assert!(timeout_text("north", None).ends_with("waiting for north"));
        assert!(timeout_text("shop/db", Some(&progress)).ends_with("waiting for shop/db"));
        progress.outdated_proxies = 1;
        assert!(timeout_text("shop/db", Some(&progress)).ends_with(LOCAL_NAME_ADVICE));
        progress.done = true;
        assert!(obstacle(&args, &progress, &[]).unwrap().ends_with("--ignore-cluster north"));
        assert_eq!(obstacle(&args, &progress, &["north".to_owned()]), None);
    }
}
