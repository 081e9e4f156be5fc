//! Clusters are drained, lose a policy, and fail, while the routes and the protection of their services hold.
//!
//! All steps share one federation of three clusters. Each step leaves no cluster drained.

mod drain;
mod fixture;
mod protection;
mod routes;

use anyhow::Context;
use fixture::ThreeClusters;
use sealane_lab::in_lab;

#[test]
fn services_outlast_the_drain_and_the_loss_of_a_cluster() {
    in_lab(async |lab| {
        let world = &mut ThreeClusters::start(lab).await?;
        // Proxies report open connections every five seconds, so this one is opened early.
        let pooled = drain::open_pooled_connection(world).await?;
        drain::invalid_drains_change_nothing(world).await.context("invalid drains")?;
        drain::moves_only_the_drained_share(world).await.context("a gradual drain")?;
        drain::moves_a_database_only_if_allowed(world, pooled).await.context("a drain of a TCP port")?;
        drain::needs_no_agent_and_expires(world).await.context("a drain of a cluster without an agent")?;
        protection::required_policy_cannot_be_bypassed(world).await.context("a required policy")?;
        protection::identities_outside_the_grant_are_refused(world).await.context("an identity grant")?;
        routes::only_copy_outlasts_a_drain(world).await.context("a drain of the route's owner")?;
        routes::equal_copies_are_no_conflict(world).await.context("equal copies")?;
        routes::transfer_ends_a_bad_route(world).await.context("a rollback without the owner")?;
        routes::equal_copy_outlasts_the_owner(world).await.context("the loss of the route's owner")
    });
}
