//! The timeouts for bootstrapping a server's disk.

use anyhow::{Context, Result};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The timeout for the whole bootstrap, except the backup download. After a timeout, the bootstrap continues at the pod's
/// next start.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout for downloading a backup. The download time depends on the backup's size and the bucket.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(1800);

/// The deadline for bootstrapping a server's disk.
#[derive(Debug)]
pub(super) struct BootstrapDeadline {
    end: Instant,
}

impl BootstrapDeadline {
    pub(super) fn begin() -> Self {
        BootstrapDeadline { end: Instant::now() + BOOTSTRAP_TIMEOUT }
    }

    /// Runs `work`, and fails if the deadline of the server's bootstrap passes first.
    pub(super) async fn within<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        timeout_at(self.end, work).await.with_context(|| {
            format!(
                "the disk was not ready within {} s; the next start of the pod tries again",
                BOOTSTRAP_TIMEOUT.as_secs()
            )
        })?
    }

    /// Runs the backup download with its own timeout, and extends the bootstrap deadline by the time that the download took.
    pub(super) async fn download<T>(&mut self, download: impl Future<Output = Result<T>>) -> Result<T> {
        let begun = Instant::now();
        let arrived = timeout(DOWNLOAD_TIMEOUT, download).await;
        self.end += begun.elapsed();
        arrived
            .with_context(|| format!("the backup did not arrive within {} s", DOWNLOAD_TIMEOUT.as_secs()))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    async fn takes(seconds: u64) -> Result<()> {
        sleep(Duration::from_secs(seconds)).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn download_does_not_count_against_deadline() {
        let mut deadline = BootstrapDeadline::begin();
        deadline.within(takes(200)).await.unwrap();
        deadline.download(takes(1700)).await.unwrap();
        let endless = deadline.download(takes(u64::from(u32::MAX))).await.unwrap_err();
        assert_eq!(endless.to_string(), "the backup did not arrive within 1800 s");
        deadline.within(takes(90)).await.unwrap();
        let late = deadline.within(takes(20)).await.unwrap_err();
        assert!(late.to_string().starts_with("the disk was not ready within 300 s"), "{late}");
    }
}
