//! The pair of flat clusters that the tests in `power` and `silent_nodes` share.
//!
//! The first of these tests runs both scenarios, and each test reports the result of its own. Both scenarios end with the loss of
//! `west`, so that happens once, after them.

use crate::{power, silent_nodes};
use anyhow::{Result, anyhow};
use rustix::process::Signal;
use sealane_tests::benchmark;
use sealane_tests::clusters::{ClusterLossFixture, Product, in_clusters};
use std::sync::OnceLock;

/// The result of each scenario.
pub(crate) struct Results {
    pub(crate) power: Result<()>,
    pub(crate) silent_nodes: Result<()>,
    final_loss: Result<()>,
}

/// Panics if the selected scenario or the final loss of `west` failed.
pub(crate) fn assert_passed(name: &str, select: impl FnOnce(&Results) -> &Result<()>) {
    static RESULTS: OnceLock<Option<Results>> = OnceLock::new();
    let Some(results) = RESULTS.get_or_init(|| run(name)) else { return };
    for result in [select(results), &results.final_loss] {
        if let Err(error) = result {
            panic!("{error:#}");
        }
    }
}

/// Runs the outage scenarios. Returns `None` if clusters cannot run on this machine.
fn run(name: &str) -> Option<Results> {
    let mut results = None;
    in_clusters(name, async |env_dir| {
        let losing = ClusterLossFixture::begin(env_dir, &Product::of_this_build().await?).await?;
        // The logs go into the error, because the test that reports it may not be the one that runs the scenarios.
        let with_logs = async |result: Result<()>| match result {
            Ok(()) => Ok(()),
            Err(error) => Err(anyhow!("{error:#}\n{}", losing.environment().diagnose_all().await)),
        };
        let power = with_logs(power::scenario(&losing).await).await;
        if power.is_err()
            && let Err(error) = power::recover(&losing).await
        {
            eprintln!("west did not recover from the failed scenario: {error:#}");
        }
        results = Some(Results {
            power,
            silent_nodes: with_logs(silent_nodes::scenario(&losing).await).await,
            final_loss: with_logs(final_loss(&losing).await).await,
        });
        Ok(())
    });
    results
}

/// Kills `west` and waits for its withdrawal. This also proves that the earlier scenarios would have detected a withdrawal.
async fn final_loss(losing: &ClusterLossFixture) -> Result<()> {
    let lost = losing.measure_withdrawal(Signal::KILL).await?;
    benchmark::check_duration("withdrawal of a cluster that lost its power", lost, power::WITHDRAWAL_TIMEOUT)
}
