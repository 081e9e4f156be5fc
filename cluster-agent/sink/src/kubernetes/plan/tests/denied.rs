//! Tests for a deleted derived Service and its previous address.

use super::refused::{begin, observe_object, rounds};
use super::*;
use crate::kubernetes::reconciler::SinkReconciler;
use std::time::Duration;
use tokio::time::Instant;

/// Sets up an import whose derived Service was just deleted, while the API server still treats that Service's cluster IP as
/// in use.
fn removed() -> (InMemoryApiServer, SinkReconciler, Instant) {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let mut reconciler = begin(&api, sources(|_| {}), now);
    rounds(&mut reconciler, &mut api, "nothing", now);
    api.objects.remove(&derived());
    api.taken.insert("10.96.0.1".parse().unwrap());
    observe_object(&mut reconciler, &api, &derived());
    (api, reconciler, now)
}

fn derived() -> ObjectKey {
    key(SinkKind::Service, &derived::name(&name("shop/web")))
}

/// Reconciles at this many milliseconds after the start.
fn after(world: &mut (InMemoryApiServer, SinkReconciler, Instant), milliseconds: u64) {
    let (api, reconciler, start) = world;
    let now = *start + Duration::from_millis(milliseconds);
    reconciler.requeue_due(now);
    rounds(reconciler, api, "nothing", now);
}

fn address(api: &InMemoryApiServer) -> Option<&Value> {
    api.objects.get(&derived()).map(|service| &service["spec"]["clusterIP"])
}

#[test]
fn an_address_that_is_free_a_moment_later_is_kept() {
    let mut world = removed();
    after(&mut world, 0);
    assert_eq!(address(&world.0), None);
    world.0.taken.clear();
    after(&mut world, 1_000);
    assert_eq!(address(&world.0), Some(&json!("10.96.0.1")));
    assert_eq!(world.0.events, []);
}

#[test]
fn address_denied_past_grace_period_counts_as_taken() {
    let mut world = removed();
    for milliseconds in (0..5_000).step_by(500) {
        after(&mut world, milliseconds);
        assert_eq!((address(&world.0), &world.0.events[..]), (None, &[][..]));
    }
    after(&mut world, 30_000);
    assert_eq!(address(&world.0), Some(&json!("10.96.0.2")));
    let message = "Pending: another Service took the address 10.96.0.1; clients get a new one";
    assert_eq!(world.0.events, [("ServiceImport shop/web".to_owned(), message.to_owned())]);

    // If the derived Service is deleted again, the grace period for regaining its address starts anew.
    world.0.objects.remove(&derived());
    world.0.taken.insert("10.96.0.2".parse().unwrap());
    observe_object(&mut world.1, &world.0, &derived());
    after(&mut world, 40_000);
    assert_eq!(address(&world.0), None);
}
