//! Requests from a pod's network namespace, each on its own connection and without retries.

use super::super::load::HttpConnection;
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Result, bail, ensure};
use sealane_demo::harness::wait::{until_ok, until_true};
use sealane_tests::clusters::PodNetwork;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// How many requests in a row decide a check.
const SAMPLE_SIZE: u64 = 20;

/// A pod, and the address that it calls.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) network: PodNetwork,
    pub(super) address: SocketAddr,
}

impl Caller {
    fn connect(&self) -> Result<HttpConnection> {
        HttpConnection::open(&self.network, self.address)
    }

    /// Checks that the next requests are all served by these tiers.
    pub(super) fn check_responses(&self, expected: &str) -> Result<()> {
        for _ in 0..SAMPLE_SIZE {
            let tiers = self.connect()?.get("")?;
            ensure!(tiers == expected, "{} was served by `{tiers}`, not by `{expected}`", self.address);
        }
        Ok(())
    }

    pub(super) async fn wait_for_responses(&self, expected: &str) -> Result<()> {
        until_ok("the expected pods respond", POD_START_TIMEOUT, async || {
            tokio::time::sleep(REQUEST_INTERVAL).await;
            self.check_responses(expected)
        })
        .await
    }
}

#[derive(Default)]
struct LoadResults {
    requests: AtomicU64,
    first_unexpected: OnceLock<String>,
}

/// A thread that sends requests until this is dropped, and keeps the first unexpected outcome.
pub(super) struct CheckedLoad {
    description: String,
    results: Arc<LoadResults>,
}

impl CheckedLoad {
    pub(super) fn expecting_success(caller: &Caller) -> Self {
        Self::start(caller, "none failed", |caller| caller.connect()?.get("").map(drop))
    }

    /// The application answers 200, 404 or 500, and the mesh with none of these.
    pub(super) fn expecting_refusal(caller: &Caller) -> Self {
        Self::start(caller, "none was admitted", |caller| {
            match caller.connect().and_then(|mut connection| connection.request("/", "")) {
                Ok((status @ (200 | 404 | 500), body)) => bail!("it was admitted, and got {status}: {body}"),
                _ => Ok(()),
            }
        })
    }

    fn start(caller: &Caller, claim: &str, request: fn(&Caller) -> Result<()>) -> Self {
        let (caller, results) = (caller.clone(), Arc::<LoadResults>::default());
        let (description, shared) = (format!("to {}, {claim}", caller.address), Arc::downgrade(&results));
        std::thread::spawn(move || {
            while let Some(results) = shared.upgrade() {
                if let Err(error) = request(&caller) {
                    results
                        .first_unexpected
                        .get_or_init(|| format!("a request to {}: {error:#}", caller.address));
                }
                results.requests.fetch_add(1, Ordering::Release);
                std::thread::sleep(REQUEST_INTERVAL);
            }
        });
        CheckedLoad { description, results }
    }

    /// Waits for more requests, and fails if any since the start had an unexpected outcome. Returns a summary.
    pub(super) async fn check(&self) -> Result<String> {
        let requests = || self.results.requests.load(Ordering::Acquire);
        let enough = requests() + SAMPLE_SIZE;
        until_true("the load goes on", POD_START_TIMEOUT, async || Ok(requests() >= enough)).await?;
        if let Some(outcome) = self.results.first_unexpected.get() {
            bail!("{outcome}");
        }
        Ok(format!("{} requests {}", requests(), self.description))
    }
}
