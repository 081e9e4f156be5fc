//! Clusters with overlapping pod addresses must not be put in one network.

use super::load::BackgroundTraffic;
use crate::clusters::POD_START_TIMEOUT;
use crate::first_call::{CliUser, add};
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;

/// A user puts both clusters in one network. The command for the second is refused, and no call fails.
pub(crate) async fn one_network_is_refused_before_calls_fail(
    user: &CliUser<'_>,
    load: &BackgroundTraffic,
) -> Result<()> {
    user.json(&add("east", &["--network", "flat"])).await?;
    until_true("calls go through the gateways", POD_START_TIMEOUT, async || {
        Ok(load.new_failures().await?.is_empty())
    })
    .await?;
    let error = user.refused(&add("west", &["--network", "flat"])).await?;
    for part in ["pods of west have the same addresses as pods of east (", "Nothing was changed."] {
        ensure!(error.contains(part), "no {part:?} in: {error}");
    }
    load.assert_no_failures("a cluster was kept out of a network").await
}
