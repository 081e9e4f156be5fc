//! Where the calls of routes go when clusters are lost or drained.

use super::federation::{CART, Federation};
use super::*;

const WEST: usize = 0;
const NORTH: usize = 1;
const EAST: usize = 2;
const EDGE: usize = 3;

/// West, north and east export. These clusters have the route.
fn routed(copies: &[usize], backends: &[&str]) -> (Federation, ObjectKey) {
    let mut world = Federation::new(3);
    let keys: Vec<_> =
        copies.iter().map(|at| world.agents[*at].put("shop/r", &route_spec(CART, backends))).collect();
    world.settle();
    (world, keys[0].clone())
}

#[test]
fn a_service_backend_means_the_oldest_sender_that_can_serve() {
    let (mut world, route) = routed(&[WEST, EAST, EDGE], &["Service shop/other"]);
    for caller in ["west", "north", "east", "edge"] {
        assert_eq!(world.shares(caller, "shop/cart"), "other@west 100", "{caller}");
    }
    assert_eq!(world.agents.iter().flat_map(|agent| agent.problems(&route)).collect::<Vec<_>>(), [""; 0]);
    world.store.drain("west", 10);
    assert_eq!(world.shares("west", "shop/cart"), "other@east 90, other@west 10");
    world.lose(WEST);
    assert_eq!(world.shares("edge", "shop/cart"), "other@east 100", "north has no copy");
    world.lose(EAST);
    assert_eq!(world.shares("north", "shop/cart"), "", "the backend selects other pods than the parent");
}

#[test]
fn a_backend_that_selects_the_parents_pods_falls_back_to_the_parent() {
    let (mut world, _) = routed(&[WEST], &["Service shop/v1"]);
    world.store.drain("west", 0);
    assert_eq!(world.shares("west", "shop/cart"), "cart@east 50, cart@north 50");
    world.store.undrain("west");
    world.agents[WEST].set_ready(false);
    assert_eq!(world.shares("east", "shop/cart"), "", "its cluster is neither lost nor drained");
    world.lose(WEST);
    assert_eq!(world.shares("east", "shop/cart"), "cart@east 100");
}

#[test]
fn a_backend_in_a_cluster_without_the_required_policy_counts_as_lost() {
    for (backend, expected) in [("shop/other", ""), ("shop/v1", "cart@east 100")] {
        let (mut world, _) = routed(&[WEST, NORTH], &[&format!("Service {backend}")]);
        world.agents[WEST].set_exported(&[backend], false);
        world.agents[NORTH].require_missing_policy();
        assert_eq!(world.shares("east", "shop/cart"), expected, "{backend}");
    }
}

#[test]
fn a_backend_outside_its_clusters_identity_grant_counts_as_lost_for_other_clusters() {
    for (senders, backend, expected) in [
        (&[WEST, NORTH][..], "other", "other@north 100"),
        (&[WEST], "v1", "cart@east 100"),
        (&[WEST], "other", ""),
    ] {
        let (mut world, _) = routed(senders, &[&format!("Service shop/{backend}")]);
        world.store.grant_identities("west", "billing");
        assert_eq!(world.shares("east", "shop/cart"), expected, "{backend}");
        assert_eq!(world.shares("west", "shop/cart"), format!("{backend}@west 100"));
    }
}

#[test]
fn a_drain_moves_no_calls_to_a_cluster_whose_identity_grant_omits_the_namespace() {
    let (mut world, _) = routed(&[WEST, NORTH], &["Service shop/other"]);
    world.store.grant_identities("north", "billing");
    world.store.drain("west", 0);
    assert_eq!(world.shares("east", "shop/cart"), "other@west 100");
    assert_eq!(world.shares("west", "shop/other"), "other@east 100");
}

#[test]
fn before_the_version_is_raised_the_parent_takes_the_calls_of_a_lost_backend() {
    let (mut world, _) = routed(&[WEST], &["Service shop/v1"]);
    world.command_version = 10;
    world.settle();
    world.lose(WEST);
    assert_eq!(world.shares("east", "shop/cart"), "cart@east 100");
}

#[test]
fn the_other_backends_of_the_rule_come_before_the_parent() {
    let (mut world, _) = routed(&[WEST], &["Service shop/v1", "ServiceImport shop/other"]);
    assert_eq!(world.shares("east", "shop/cart"), "other@east 50, v1@west 50");
    world.store.drain("west", 20);
    assert_eq!(world.shares("east", "shop/cart"), "other@east 90, v1@west 10");
    world.lose(WEST);
    assert_eq!(world.shares("east", "shop/cart"), "other@east 100");
}

#[test]
fn a_drained_sender_keeps_the_calls_that_may_go_nowhere_else() {
    let (mut world, _) = routed(&[WEST], &["Service shop/other"]);
    world.store.drain("west", 0);
    assert_eq!(world.shares("east", "shop/cart"), "other@west 100");
    let weight_0 = json!({"clusters": [{"name": "west", "weight": 1}, {"name": "north", "weight": 0}]});
    for settings in [json!({"failoverOnErrors": false}), weight_0] {
        let (mut world, _) = routed(&[WEST, NORTH], &["Service shop/other"]);
        world.agents[WEST].put("shop/p", &policy_spec(CART, settings));
        world.store.drain("west", 0);
        assert_eq!(world.shares("east", "shop/cart"), "other@west 100");
    }
}

#[test]
fn a_drain_keeps_its_share_and_does_not_split_a_database() {
    let mut world = Federation::new(3);
    world.store.drain("west", 10);
    assert_eq!(world.shares("west", "shop/cart"), "cart@east 45, cart@north 45, cart@west 10");
    assert_eq!(world.shares("north", "shop/cart"), "cart@north 100");
    assert_eq!(world.shares("edge", "shop/cart"), "cart@east 48, cart@north 48, cart@west 3");
    assert_eq!(world.shares("west", "shop/db"), "db@west 100");
}

#[test]
fn only_a_drain_with_gateways_reaches_the_ingress_of_its_own_cluster() {
    use sealane_core::{command::AdminAction, model::drain::DrainSpec};
    let mut world = Federation::new(2);
    for gateways in [true, false] {
        let spec = DrainSpec { gateways, ..DrainSpec::default() };
        world.store.admin(AdminAction::Drain { name: name("west"), spec });
        world.settle();
        let drained = [(WEST, "west"), (NORTH, "north")].map(|(at, cluster)| {
            world.agents[at]
                .config
                .drains_gateways(&crate::catalog::LocalCluster { cluster: name(cluster), ..own() })
        });
        assert_eq!(drained, [gateways, false]);
    }
}

#[test]
fn endpoint_slices_and_older_proxies_follow_only_a_whole_drain() {
    let mut world = Federation::new(2);
    for (keep, service, is_marked) in
        [(10, "shop/cart", false), (0, "shop/cart", true), (0, "shop/db", false)]
    {
        world.store.drain("west", keep);
        world.settle();
        let outbound = &world.agents[WEST].config.outbound[&name::<ServiceKey>(service)];
        assert_eq!(outbound.marked_import().candidates.iter().any(|candidate| candidate.draining), is_marked);
        let upserts = vec![crate::proxy_config::wire::item(&crate::proxy_config::ProxyConfigItem::Outbound(
            outbound.clone(),
        ))];
        let mut delta = sealane_proto::agent::v1::ProxyDelta { upserts, ..Default::default() };
        crate::proxy_config::downgrade(&mut delta, &sealane_proto::hello::hello(None));
        let Some(sealane_proto::agent::v1::proxy_item::Kind::Outbound(sent)) = delta.upserts.remove(0).kind
        else {
            panic!()
        };
        assert_eq!((sent.import.unwrap().draining.len(), sent.drains.len()), (usize::from(is_marked), 0));
    }
}

#[test]
fn a_rollout_fails_no_call_in_whichever_order_it_arrives() {
    let (mut world, route) = routed(&[WEST, NORTH, EDGE], &["Service shop/v1"]);
    let next = route_spec(CART, &["Service shop/other"]);
    world.agents[NORTH].put("shop/r", &next);
    assert_eq!(world.shares("north", "shop/cart"), "v1@west 100");
    assert_eq!(world.agents[NORTH].problems(&route), ["Conflicted", "Conflicted"]);
    world.agents[WEST].put("shop/r", &next);
    assert_eq!(world.shares("north", "shop/cart"), "other@west 100");
    assert_eq!(world.agents[NORTH].problems(&route), [""; 0]);
    world.agents[WEST].delete(&route);
    assert_eq!(world.shares("west", "shop/cart"), "other@north 100", "north still sends it");
    world.agents[NORTH].delete(&route);
    assert_eq!(world.shares("west", "shop/cart"), "cart@west 100");
}
