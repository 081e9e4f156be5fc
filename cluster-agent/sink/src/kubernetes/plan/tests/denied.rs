//! Tests for a deleted derived Service and its previous address.

use super::refused::{begin, rounds, show};
use super::*;
use crate::kubernetes::reconciler::Conductor;
use std::time::Duration;
use tokio::time::Instant;

/// An import whose derived Service was just removed; its address is not free.
fn removed() -> (Api, Conductor, Instant) {
    let (mut api, now) = (Api::default(), Instant::now());
    let mut conductor = begin(&api, sources(|_| {}), now);
    rounds(&mut conductor, &mut api, "nothing", now);
    api.objects.remove(&derived());
    api.taken.insert("10.96.0.1".parse().unwrap());
    show(&mut conductor, &api, &derived());
    (api, conductor, now)
}

fn derived() -> ObjectKey {
    key(Kind::Service, &derived::name(&name("shop/web")))
}

/// Reconciles at this many milliseconds after the start.
fn after(world: &mut (Api, Conductor, Instant), milliseconds: u64) {
    let (api, conductor, start) = world;
    let now = *start + Duration::from_millis(milliseconds);
    conductor.forgive(now);
    rounds(conductor, api, "nothing", now);
}

fn address(api: &Api) -> Option<&Value> {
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
    assert_eq!(world.0.told, []);
}

#[test]
fn an_address_that_stays_denied_is_somebody_else_s() {
    let mut world = removed();
    for milliseconds in (0..5_000).step_by(500) {
        after(&mut world, milliseconds);
        assert_eq!((address(&world.0), &world.0.told[..]), (None, &[][..]));
    }
    after(&mut world, 30_000);
    assert_eq!(address(&world.0), Some(&json!("10.96.0.2")));
    let told = "Pending: another Service took the address 10.96.0.1; clients get a new one";
    assert_eq!(world.0.told, [("ServiceImport shop/web".to_owned(), told.to_owned())]);

    // The next deletion gets its own grace period.
    world.0.objects.remove(&derived());
    world.0.taken.insert("10.96.0.2".parse().unwrap());
    show(&mut world.1, &world.0, &derived());
    after(&mut world, 40_000);
    assert_eq!(address(&world.0), None);
}
