//! Client pods that send steady traffic, and their failures.

use super::NAME;
use super::sidecars::{GUARDED, LABEL};
use crate::clusters::POD_START_TIMEOUT;
use crate::upgrade::client;
use anyhow::{Context, Result, anyhow, ensure};
use k8s_openapi::jiff::Timestamp;
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::Environment;
use sealane_tests::traffic::{RequestCounts, failures};
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The number of new responses that each failure check waits for. They take longer than the request timeout, so the check
/// also sees a hanging request fail.
const RESPONSES_PER_CHECK: u64 = 40;
/// The client pod without a sidecar, which calls pods without a sidecar.
const BARE_CLIENT: &str = "caller";
/// The client pod with a sidecar, which calls a pod with a sidecar.
const SIDECAR_CLIENT: &str = "sided";

/// The client pods of `east`, which each call four times a second, and how many of their logged failures were already seen.
pub(crate) struct BackgroundTraffic {
    environment: Environment,
    callers: [(&'static str, AtomicUsize); 2],
}

impl BackgroundTraffic {
    pub(crate) fn new(environment: Environment) -> Self {
        BackgroundTraffic {
            environment,
            callers: [BARE_CLIENT, SIDECAR_CLIENT].map(|name| (name, AtomicUsize::new(0))),
        }
    }

    pub(crate) async fn start(&self) -> Result<()> {
        let call = |name: &str, target: &str, expected: &str| {
            let (target, expected) = (format!("--target={target}"), format!("--expected=here is {expected}"));
            client(name, &["call", &target, &expected, "--every-ms=250"])
        };
        let bare = call(BARE_CLIENT, &format!("{NAME}:80"), "echo-");
        let mut sided = call(SIDECAR_CLIENT, &format!("{GUARDED}:81"), "guarded");
        sided["metadata"]["labels"] = json!({LABEL: "enabled"});
        for caller in [bare, sided] {
            self.environment.apply("east", &caller.to_string()).await?;
        }
        until_true("there is load", POD_START_TIMEOUT, async || Ok(!self.answered().await?.contains(&0)))
            .await?;
        self.assert_no_failures("nothing happened").await
    }

    /// Waits for more responses, and returns the failures since the last check.
    pub(super) async fn new_failures(&self) -> Result<Vec<String>> {
        let enough = self.answered().await?.map(|count| count + RESPONSES_PER_CHECK);
        until_true("more is answered", POD_START_TIMEOUT, async || {
            let answered = self.answered().await?;
            Ok(answered.iter().zip(&enough).all(|(answered, enough)| answered >= enough))
        })
        .await?;
        let mut lost = Vec::new();
        for (caller, known) in &self.callers {
            let log = self.log(caller, "timestamps=true").await?;
            let found = failures(&log);
            lost.extend(
                found.iter().skip(known.swap(found.len(), Ordering::Relaxed)).map(|line| (*line).to_owned()),
            );
        }
        Ok(lost)
    }

    /// Waits for more responses, and fails if any request failed.
    pub(crate) async fn assert_no_failures(&self, meanwhile: &str) -> Result<()> {
        let lost = self.new_failures().await?;
        ensure!(lost.is_empty(), "requests failed while {meanwhile}: {lost:#?}");
        Ok(())
    }

    /// The number of successful requests of each client pod.
    async fn answered(&self) -> Result<[u64; 2]> {
        let count = async |caller: &str| -> Result<u64> {
            Ok(RequestCounts::last_of(&self.log(caller, "tailLines=300").await?)?.answered)
        };
        Ok([count(BARE_CLIENT).await?, count(SIDECAR_CLIENT).await?])
    }

    async fn log(&self, caller: &str, options: &str) -> Result<String> {
        self.environment.namespace("east", "shop").log(caller, caller, options).await
    }
}

/// The time between the starts of the first and the last failed request.
pub(super) fn failure_window(lost: &[String]) -> Result<Duration> {
    let begun: Vec<i64> = lost.iter().map(|line| request_start_ms(line)).collect::<Result<_>>()?;
    let lasted = begun.iter().max().zip(begun.iter().min()).map_or(0, |(last, first)| last - first);
    Ok(Duration::from_millis(lasted.unsigned_abs()))
}

/// A request's start time in milliseconds, from its log line's end time and duration.
fn request_start_ms(line: &str) -> Result<i64> {
    let mut fields = line.split(' ');
    let ended = fields.next().context("an empty line")?.parse::<Timestamp>();
    let ended = ended.map_err(|error| anyhow!("{line}: {error}"))?;
    let took: i64 = fields.nth(2).with_context(|| format!("no duration: {line}"))?.parse()?;
    Ok(ended.as_millisecond() - took)
}

#[test]
fn failures_last_from_the_first_request_to_the_last() {
    let lost = [
        "2026-01-02T03:04:05.100000000Z FAILED after 100 ms: refused".to_owned(),
        "2026-01-02T03:04:14.500000000Z FAILED after 8000 ms: nothing within 8s".to_owned(),
        "2026-01-02T03:04:06.000000000Z FAILED after 10 ms: refused".to_owned(),
    ];
    assert_eq!(failure_window(&lost).unwrap(), Duration::from_millis(1500));
    assert_eq!(failure_window(&[]).unwrap(), Duration::ZERO);
}
