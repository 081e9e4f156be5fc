//! Counts the results of requests, and describes them in failure messages.

use anyhow::{Result, bail};
use futures::StreamExt;
use futures::stream::LocalBoxStream;
use sealane_lab::faults::client::RequestRecord;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub(super) use sealane_lab::fixtures::balancing::{PRIMARY, STANDBY};

/// A wait ends after this many requests, so a busy machine gets more time.
const MAX_REQUESTS: usize = 600;
const WINDOW_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) type Load<'a> = LocalBoxStream<'a, RequestRecord>;

pub(super) fn primary_pod(index: usize) -> String {
    format!("{PRIMARY}-{index}")
}

pub(super) fn failed(records: &[RequestRecord]) -> usize {
    records.iter().filter(|record| record.is_failure()).count()
}

/// The number of responses, failed ones too, from the pods whose name has this prefix.
pub(super) fn served_by(records: &[RequestRecord], prefix: &str) -> usize {
    records.iter().filter_map(|record| record.pod.as_ref()).filter(|pod| pod.starts_with(prefix)).count()
}

/// The counts by pod and outcome, such as `27 primary-0 Status(500), 3 standby-1 Success`.
pub(super) fn summary(records: &[RequestRecord]) -> String {
    let mut counts = BTreeMap::new();
    for record in records {
        *counts.entry((record.pod.as_deref().unwrap_or("no-pod"), record.outcome)).or_insert(0) += 1;
    }
    let parts = counts.iter().map(|((pod, outcome), count)| format!("{count} {pod} {outcome:?}"));
    parts.collect::<Vec<_>>().join(", ")
}

/// Runs a load until its last `size` requests meet a condition.
pub(super) async fn wait_for_window(
    what: &str,
    load: &mut Load<'_>,
    size: usize,
    mut holds: impl FnMut(&[RequestRecord]) -> bool,
) -> Result<()> {
    let (mut records, deadline) = (Vec::new(), Instant::now() + WINDOW_TIMEOUT);
    while records.len() < MAX_REQUESTS
        && let Ok(Some(record)) = timeout_at(deadline, load.next()).await
    {
        records.push(record);
        if records.windows(size).next_back().is_some_and(&mut holds) {
            return Ok(());
        }
    }
    let last = summary(&records[records.len().saturating_sub(size)..]);
    bail!(
        "gave up waiting until {what}\n    last {size}: {last}\n    all {}: {}",
        records.len(),
        summary(&records)
    )
}
