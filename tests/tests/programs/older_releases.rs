//! The tests with releases before the latest. Each release takes minutes to build, so they are in the nightly tier.

mod administrators;
mod path_rules;
mod routes;
mod version_raise;

use crate::http_mesh::versions;
use crate::{federation_root, sessions};
use sealane_tests::previous_release::ReleaseChoice::{First, Second, Third};

#[test]
fn agents_without_root_rotation_follow_a_rotation_and_rejoin_after_a_revocation() {
    federation_root::check_agents_of(Second);
}

#[test]
fn agents_of_the_third_release_follow_a_rotation_and_rejoin_after_a_revocation() {
    federation_root::check_agents_of(Third);
}

/// A gateway of the first release has no slots, so a caller cannot select a pod behind it.
#[test]
fn meshed_pods_work_with_proxies_of_older_releases() {
    versions::check_proxies_of(&[(First, "first", 3, 1), (Second, "second", 5, 2), (Third, "third", 7, 2)]);
}

#[test]
fn sessions_work_with_proxies_that_have_none() {
    sessions::check_with(First);
}

#[test]
fn sessions_work_with_proxies_of_the_third_release() {
    sessions::check_with(Third);
}
