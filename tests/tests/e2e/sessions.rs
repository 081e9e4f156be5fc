//! Tests multiplexed sessions between proxies, with the real binaries of this version and of the first release, which has no
//! sessions.
//!
//! All phases share one federation, because its start takes longer than most of them. The proxy's own tests cover single
//! streams, and `applications` covers third-party programs.

#[path = "sessions/churn.rs"]
mod churn;
#[path = "sessions/fixture.rs"]
mod fixture;
#[path = "sessions/load.rs"]
mod load;
#[path = "sessions/toggle.rs"]
mod toggle;
#[path = "sessions/versions.rs"]
mod versions;

use anyhow::Context;
use fixture::SessionFixture;
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{in_lab_alone, skip};

#[test]
fn sessions_work_with_released_proxies_can_be_turned_off_and_lose_no_request_while_all_changes() {
    let name = "sessions_work_with_released_proxies_can_be_turned_off_and_lose_no_request_while_all_changes";
    if let Some(reason) = previous_release::missing(ReleaseChoice::First) {
        return skip(name, &reason);
    }
    // Run this test alone: its two dozen busy processes would starve other tests.
    in_lab_alone(async |lab| {
        let released =
            tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::First)).await??.binary;
        let (world, mut gateways) = SessionFixture::start(lab, released).await?;
        versions::work_together(&world, &gateways).await.context("proxies of both versions")?;
        toggle::toggle_off_and_on(&world).await.context("the annotation sealane.dev/sessions")?;
        churn::fails_no_request(&world, &mut gateways).await.context("while all changes")
    });
}
