//! Tests multiplexed sessions between proxies, with the real binaries of this version and of a released one.
//!
//! All phases share one federation, because its start takes longer than most of them. The proxy's own tests cover single
//! streams, and `applications` covers third-party programs.

mod churn;
mod fixture;
mod load;
mod toggle;
mod versions;

use anyhow::Context;
use fixture::SessionFixture;
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{in_lab_alone, skip};

#[test]
fn sessions_work_with_released_proxies_can_be_turned_off_and_lose_no_request_while_all_changes() {
    check_with(ReleaseChoice::Latest);
}

pub(crate) fn check_with(release: ReleaseChoice) {
    if let Some(reason) = previous_release::missing(release) {
        return skip("sessions with released proxies", &reason);
    }
    // Run this test alone: its two dozen busy processes would starve other tests.
    in_lab_alone(async |lab| {
        let (world, mut gateways) = SessionFixture::start(lab, release).await?;
        versions::work_together(&world, &gateways).await.context("proxies of both versions")?;
        toggle::toggle_off_and_on(&world).await.context("the annotation sealane.dev/sessions")?;
        churn::fails_no_request(&world, &mut gateways).await.context("while all changes")
    });
}
