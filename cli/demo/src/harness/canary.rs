//! Moves a canary through its weights under steady load on one open connection.

use super::http::{Greeting, KeepAliveConnection};
use anyhow::{Result, ensure};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The number of requests over which a share is measured.
const SAMPLE_SIZE: u32 = 400;
/// How many requests a share may be off by: more than four standard deviations at 50 %.
const TOLERANCE: u32 = 45;
/// The tolerance of the deciding sample. A correct weight exceeds it in about one of a million samples.
const MAX_STANDARD_DEVIATIONS: u32 = 5;
/// How long a new weight may take to show.
const WEIGHT_TIMEOUT: Duration = Duration::from_secs(60);

/// The manifest of an HTTPRoute in `shop` that sends `percent` of the requests to `canary`, and the rest to `stable`.
///
/// With `is_federated`, its parent is the ServiceImport and it travels. Otherwise its parent is the Service.
#[must_use]
pub fn route(parent: &str, [stable, canary]: [&str; 2], percent: u32, is_federated: bool) -> String {
    let (scope, kind) = match is_federated {
        true => ("federation", "group: multicluster.x-k8s.io, kind: ServiceImport"),
        false => ("cluster", "group: '', kind: Service"),
    };
    format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata:\n  name: {parent}\n  namespace: shop\n  \
         annotations: {{sealane.dev/scope: {scope}}}\nspec:\n  parentRefs: [{{{kind}, name: {parent}}}]\n  rules:\n  \
         - backendRefs:\n    - {{name: {stable}, port: 80, weight: {}}}\n    - {{name: {canary}, port: 80, weight: {percent}}}\n",
        100 - percent
    )
}

/// One HTTP/1.1 connection on which every request must succeed.
#[derive(Debug)]
pub struct ShareMeter {
    connection: KeepAliveConnection,
    /// The number of requests so far.
    pub requests: u32,
}

impl ShareMeter {
    /// Opens the connection.
    ///
    /// # Errors
    /// Fails if the connect fails.
    pub async fn open(address: SocketAddr) -> Result<Self> {
        Ok(ShareMeter { connection: KeepAliveConnection::open(address).await?, requests: 0 })
    }

    /// Waits until the applications whose name starts with `prefix` get `percent` of the requests. Returns their measured
    /// share, in percent. 0 and 100 must be exact.
    ///
    /// # Errors
    /// Fails if a request fails, the share is not reached in time, or the next sample has another share.
    pub async fn wait_for_share(&mut self, prefix: &str, percent: u32) -> Result<u32> {
        let expected = percent * SAMPLE_SIZE / 100;
        self.wait_for_weight(prefix, expected).await?;
        if matches!(percent, 0 | 100) {
            return Ok(percent);
        }
        // One of many samples can match a wrong weight by chance, so one new sample decides.
        let count = self.sample(prefix).await?;
        let standard_deviation = (expected * (100 - percent) / 100).isqrt();
        ensure!(
            count.abs_diff(expected) <= MAX_STANDARD_DEVIATIONS * standard_deviation,
            "{prefix} got {count} of {SAMPLE_SIZE} requests, not {percent} %"
        );
        Ok(count * 100 / SAMPLE_SIZE)
    }

    /// Takes samples until one shows that the new weight has reached the proxy.
    async fn wait_for_weight(&mut self, prefix: &str, expected: u32) -> Result<()> {
        // Near the ends, a smaller tolerance keeps 10 % apart from 0 %.
        let tolerance = TOLERANCE.min(expected.min(SAMPLE_SIZE - expected) / 2);
        let start = Instant::now();
        loop {
            // A slow sample may have begun before the change, so only one that begins after the timeout can fail.
            let is_last = start.elapsed() >= WEIGHT_TIMEOUT;
            let count = self.sample(prefix).await?;
            if count.abs_diff(expected) <= tolerance {
                return Ok(());
            }
            ensure!(!is_last, "{prefix} got {count} of {SAMPLE_SIZE} requests, not about {expected}");
        }
    }

    /// Counts the requests of one sample that reach an application whose name starts with `prefix`.
    async fn sample(&mut self, prefix: &str) -> Result<u32> {
        let mut count = 0;
        for _ in 0..SAMPLE_SIZE {
            let greeting: Greeting = self.connection.get_with_marker("share").await?.json()?;
            count += u32::from(greeting.name.starts_with(prefix));
        }
        self.requests += SAMPLE_SIZE;
        Ok(count)
    }
}
