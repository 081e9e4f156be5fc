//! Replacement of the federation's root, with the agents of the latest release.

use super::{planned_rotation, revocation};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{in_lab, skip};

#[test]
fn released_agents_follow_a_rotation_and_rejoin_after_a_revocation() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::Latest) {
        return skip("released_agents_follow_a_rotation_and_rejoin_after_a_revocation", &reason);
    }
    let release = previous_release::find(ReleaseChoice::Latest).unwrap();
    in_lab(async |lab| planned_rotation(lab, &lab.with_binary(&release.binary)).await);
    in_lab(async |lab| revocation(lab, &lab.with_binary(&release.binary)).await.map(drop));
}
