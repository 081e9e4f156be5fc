//! Tests of the servers' state capacity.

use super::code;
use crate::command::{Action, CatalogChange, GROUPED_ENDPOINTS_VERSION};
use crate::identity::ServerId;
use crate::reply::{RefusalCode, Reply};
use crate::testing::{TestFederation, agent, endpoint, http, interest, key, put, put_endpoints, scope};
use crate::time::Millis;

fn put_capacity(world: &mut TestFederation, id: u64, bytes: u64) -> Reply {
    world.run(None, Action::PutCapacity { id: ServerId(id), bytes }).reply
}

/// A federation of two servers, where the state's size exactly equals the second server's capacity.
fn full() -> TestFederation {
    let mut world = TestFederation::of(&["east"]);
    world.put("east", vec![put("shop/cart", http()), put("shop/till", http())]);
    for id in [1, 2] {
        let (address, status_address) = (format!("127.0.0.1:{id}"), "127.0.0.1:9".to_owned());
        let server = Action::PutServer { id: ServerId(id), address, status_address };
        assert_eq!(world.run(None, server).reply, Reply::Done);
    }
    let weight = world.state.estimated_bytes();
    assert_eq!(put_capacity(&mut world, 1, weight * 2), Reply::Done);
    assert_eq!(put_capacity(&mut world, 2, weight), Reply::Done);
    assert_eq!(world.state.capacity(), Some((ServerId(2), weight)));
    world
}

/// Applies a change and returns its refusal message, if any.
fn refused(world: &mut TestFederation, change: CatalogChange) -> Option<String> {
    world.write("east", vec![change]).refused.pop().map(|(_, refusal)| refusal.message)
}

#[test]
fn additions_above_capacity_are_refused() {
    let mut world = full();
    let message = refused(&mut world, put("shop/bank", http())).unwrap();
    assert!(message.contains("that server 2 can hold"), "{message}");
    assert!(refused(&mut world, put_endpoints("shop/cart", vec![endpoint("east", 1)])).is_some());
    assert!(refused(&mut world, interest(&["shop", "bank"])).is_some());
    let token = world.token(scope("west"));
    let join = Action::Join { token, key: [1; 32], not_after: Millis(1 << 40) };
    assert_eq!(code(&world.run(None, join).reply), RefusalCode::Invalid);
    assert_eq!(code(&put_capacity(&mut world, 3, 1)), RefusalCode::NotFound);
}

#[test]
fn renewals_and_removals_pass_at_capacity() {
    let mut world = full();
    let cluster = world.id("east");
    let renew = Action::Renew { cluster, key: [2; 32], not_after: Millis(1 << 40) };
    assert_eq!(world.run(agent("east"), renew).reply, Reply::Done);
    assert_eq!(refused(&mut world, put("shop/cart", http())), None);
    assert_eq!(refused(&mut world, interest(&["bank"])), None);
    assert_eq!(refused(&mut world, CatalogChange::RemoveExport { service: key("shop/till") }), None);
    assert_eq!(refused(&mut world, put_endpoints("shop/cart", vec![endpoint("east", 1)])), None);
}

#[test]
fn address_change_keeps_server_capacity() {
    let mut world = full();
    let before = world.state.capacity();
    let (address, status_address) = ("127.0.0.2:2".to_owned(), "127.0.0.1:9".to_owned());
    world.run(None, Action::PutServer { id: ServerId(2), address, status_address });
    assert_eq!(world.state.capacity(), before);
}

#[test]
fn shard_is_grouped_at_its_first_change_after_the_version_is_raised() {
    let mut world = TestFederation::of(&["east"]);
    world.state.meta.cluster_version = GROUPED_ENDPOINTS_VERSION - 1;
    let endpoints = |last| put_endpoints("shop/cart", (1..=last).map(|n| endpoint("east", n)).collect());
    let size = |world: &TestFederation| {
        (world.state.shard(&key("shop/cart"), world.id("east")).unwrap().grouped, world.state.exports_bytes)
    };
    world.put("east", vec![put("shop/cart", http()), endpoints(20)]);
    // The estimate of released versions, which older servers compute too.
    let flat = (false, 608 + 20 * 480);
    assert_eq!(size(&world), flat);
    world.run(None, Action::RaiseVersion { version: GROUPED_ENDPOINTS_VERSION });
    world.put("east", vec![endpoints(20)]);
    assert_eq!(size(&world), flat);
    world.put("east", vec![endpoints(21)]);
    assert_eq!(size(&world), (true, 608 + 384 + 21 * 96));
}
