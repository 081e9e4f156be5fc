//! Replacement of the federation's root, with the agents of a released version.

use sealane_lab::fixtures::federation_root::{planned_rotation, revocation};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{in_lab, skip};

#[test]
fn released_agents_follow_a_rotation_and_rejoin_after_a_revocation() {
    check_agents_of(ReleaseChoice::Latest);
}

pub(crate) fn check_agents_of(release: ReleaseChoice) {
    if let Some(reason) = previous_release::missing(release) {
        return skip("root rotation with released agents", &reason);
    }
    let release = previous_release::find(release).unwrap();
    in_lab(async |lab| planned_rotation(lab, &lab.with_binary(&release.binary)).await);
    in_lab(async |lab| revocation(lab, &lab.with_binary(&release.binary)).await.map(drop));
}
