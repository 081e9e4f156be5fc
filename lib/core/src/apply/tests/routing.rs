//! Tests of the limits and the command version of routes that travel.

use crate::command::{Action, ROUTES_VERSION};
use crate::model::routing::{FederatedObject, MAX_FEDERATED_BYTES};
use crate::testing::{TestFederation, federated, http, key, put, routed, session};

fn canary() -> FederatedObject {
    federated("HTTPRoute", "canary", "cart-v1 1")
}

fn of_size(bytes: usize) -> FederatedObject {
    let empty = FederatedObject { spec: "".into(), ..canary() };
    FederatedObject { spec: "x".repeat(bytes - empty.size()).into(), ..empty }
}

#[test]
fn invalid_routes_are_refused_by_name_and_change_nothing() {
    let mut world = TestFederation::of(&["east"]);
    let largest = routed(vec![of_size(MAX_FEDERATED_BYTES)]);
    world.put("east", vec![put("shop/cart", largest.clone())]);
    assert!(world.state.tally(world.id("east")).bytes > MAX_FEDERATED_BYTES as u64);
    let cases = [
        (vec![of_size(MAX_FEDERATED_BYTES + 1)], "have 262145 bytes; at most 262144"),
        (vec![FederatedObject { kind: String::new(), ..canary() }], "a kind and a name of 1 to 253 bytes"),
        (vec![FederatedObject { name: "n".repeat(254), ..canary() }], "a kind and a name of 1 to 253 bytes"),
        (vec![FederatedObject { summary: "s".repeat(254), ..canary() }], "summary"),
        (vec![canary(), canary()], "twice"),
    ];
    for (objects, expected) in cases {
        let refused = world.write("east", vec![put("shop/cart", routed(objects))]).refused;
        assert!(refused[0].1.message.contains(expected), "{refused:?}");
        assert_eq!(*world.state.shard(&key("shop/cart"), world.id("east")).unwrap().export, largest);
    }
}

#[test]
fn only_exports_with_routes_need_the_new_command_version() {
    let cluster = TestFederation::of(&["east"]).id("east");
    let version = |change| {
        Action::Catalog { cluster, session: session(1), sequence: 1, changes: vec![change] }.version()
    };
    let change = put("shop/cart", routed(vec![canary()]));
    assert_eq!([version(change.clone()), version(put("shop/cart", http()))], [ROUTES_VERSION, 1]);
    assert_eq!(change.clone().downgrade_to(ROUTES_VERSION), change);
    assert_eq!(change.downgrade_to(ROUTES_VERSION - 1), put("shop/cart", http()));
}
