use super::{
    AddressSelector, OnlyCopy, TrafficShift, TransferError, TransferPlan, WhatIfAssumption, WhatIfError,
    WhatIfState, compare,
};
use proptest::prelude::*;
use sealane_core::compute::{RoutingOwnerChange, ViewComputation};
use sealane_core::name::ServiceKey;
use sealane_core::state::{LaneVerdict, State};
use sealane_core::testing::histories::{CLUSTERS, steps};
use sealane_core::testing::{
    TestFederation, endpoint, federated, http, key, lanes, name, put, put_endpoints, routed,
};
use std::collections::BTreeSet;

fn export(world: &mut TestFederation, cluster: &str, service: &str) {
    world.put(cluster, vec![put(service, http()), put_endpoints(service, vec![endpoint(cluster, 1)])]);
}

/// Formats each traffic shift as `importer service before -> after`.
fn describe_shifts(state: &State, what_if: &WhatIfState) -> Vec<String> {
    let list = |names: &BTreeSet<_>| names.iter().map(ToString::to_string).collect::<Vec<String>>().join(",");
    let difference = compare(state, what_if, usize::MAX);
    assert_eq!(difference.skipped, 0);
    let one = |shift: &TrafficShift| {
        let (before, after) = (list(&shift.before), list(&shift.after));
        format!("{} {} {before} -> {after}", shift.importer, shift.service)
    };
    difference.shifts.iter().map(one).collect()
}

#[test]
fn the_right_to_send_routes_moves_only_if_the_oldest_export_ends() {
    let mut world = shop();
    world.put("east", vec![put("shop/cart", routed(vec![federated("HTTPRoute", "canary", "v1 1")]))]);
    let moves = |cluster, fact: WhatIfAssumption| {
        let mut what_if = WhatIfState::new(&world.state);
        what_if.assume(&name(cluster), &fact).unwrap();
        let routing =
            what_if.state().shard(&key("shop/cart"), world.id("east")).map(|s| s.export.routing().len());
        (compare(&world.state, &what_if, usize::MAX).owner_changes, routing)
    };
    let (service, before, after) = (key("shop/cart"), name("east"), name("west"));
    let moved = RoutingOwnerChange { service, before, after, objects_before: 1, objects_after: 0 };
    assert_eq!(moves("east", WhatIfAssumption::NotExported(key("shop/cart"))), (vec![moved], None));
    assert_eq!(moves("west", WhatIfAssumption::NotExported(key("shop/cart"))), (vec![], Some(1)));
    assert_eq!(moves("east", WhatIfAssumption::Exported(key("shop/cart"), http())), (vec![], Some(1)));
}

#[test]
fn only_an_object_without_an_equal_copy_is_lost() {
    let mut world = shop();
    let route = || put("shop/cart", routed(vec![federated("HTTPRoute", "canary", "v1 1")]));
    let check = |world: &TestFederation| {
        let mut what_if = WhatIfState::new(&world.state);
        what_if.assume(&name("east"), &WhatIfAssumption::NotExported(key("shop/cart"))).unwrap();
        let diff = compare(&world.state, &what_if, usize::MAX);
        assert_eq!(diff.lost_copies, OnlyCopy::in_cluster(&world.state, world.id("east")));
        (diff.lost_copies, diff.owner_changes.len())
    };
    world.put("east", vec![route()]);
    let only = OnlyCopy { service: key("shop/cart"), objects: vec!["HTTPRoute shop/canary".to_owned()] };
    assert_eq!(check(&world), (vec![only], 1));
    world.put("west", vec![route()]);
    assert_eq!(check(&world), (vec![], 0));
}

#[test]
fn a_requirement_that_no_other_exporter_has_ends_with_its_cluster() {
    let (mut world, mut requiring) = (shop(), http());
    requiring.spec.as_mut().unwrap().protection.required_policy = Some("deny".to_owned());
    let lost = |world: &TestFederation| OnlyCopy::in_cluster(&world.state, world.id("east"));
    world.put("east", vec![put("shop/cart", requiring.clone())]);
    assert_eq!(lost(&world)[0].objects, ["the requirement of the AccessPolicy shop/deny"]);
    world.put("east", vec![sealane_core::command::CatalogChange::RemoveExport { service: key("shop/cart") }]);
    assert_eq!(lost(&world).len(), 1);
    world.put("west", vec![put("shop/cart", requiring)]);
    assert_eq!(lost(&world), []);
}

#[test]
fn a_required_policy_leaves_out_the_exporters_that_do_not_report_it() {
    let mut world = shop();
    let (mut protected, mut requiring) = (http(), http());
    protected.spec.as_mut().unwrap().protection.enforced_policies.insert("deny".to_owned());
    requiring.spec.as_mut().unwrap().protection.required_policy = Some("deny".to_owned());
    world.put("east", vec![put("shop/cart", protected)]);
    let mut what_if = WhatIfState::new(&world.state);
    what_if.assume(&name("east"), &WhatIfAssumption::Exported(key("shop/cart"), requiring)).unwrap();
    let [left_out] = &compare(&world.state, &what_if, usize::MAX).unprotected[..] else { panic!("not one") };
    assert_eq!((left_out.policy.as_str(), &left_out.clusters), ("deny", &[name("west")].into()));
}

#[test]
fn a_transfer_selects_what_the_new_owner_exports_and_names_what_it_drops() {
    let mut world = shop();
    world.put("east", vec![put("shop/cart", routed(vec![federated("HTTPRoute", "canary", "v1 1")]))]);
    let plan = |from, to, named: &[&str]| {
        TransferPlan::new(&world.state, &name(from), &name(to), named.iter().map(|it| key(it)).collect())
    };
    let all = plan("east", "west", &[]).unwrap();
    assert_eq!(all.services, [key("shop/cart")].into());
    assert_eq!(all.dropped, ["HTTPRoute shop/canary for shop/cart"]);
    let none = plan("west", "east", &[]).unwrap();
    assert_eq!((none.services.len(), none.not_exported), (0, 1));
    assert!(matches!(plan("west", "east", &["shop/till"]), Err(TransferError::NotExported { .. })));
    assert!(matches!(plan("north", "west", &["shop/cart"]), Err(TransferError::OtherOwner { .. })));
    assert_eq!(plan("east", "east", &[]), Err(TransferError::SameCluster(name("east"))));
    assert_eq!(plan("east", "east", &["shop/cart"]).unwrap().services, all.services);
    assert_eq!(plan("east", "south", &[]), Err(TransferError::NoCluster(name("south"))));
}

#[test]
fn a_transfer_tells_dropped_from_replaced_configuration() {
    let export = |spec: &str, policy: Option<&str>| {
        let route = sealane_core::model::routing::FederatedObject {
            spec: spec.into(),
            ..federated("HTTPRoute", "canary", "v1 1")
        };
        let mut export = routed(vec![route]);
        export.spec.as_mut().unwrap().protection.required_policy = policy.map(str::to_owned);
        vec![put("shop/cart", export)]
    };
    let route = "HTTPRoute shop/canary for shop/cart";
    let requirement = "the requirement of the AccessPolicy shop/deny for shop/cart";
    for (in_west, dropped, replaced) in [
        (export("{}", Some("deny")), vec![], vec![]),
        (export(r#"{"rules":[]}"#, None), vec![requirement], vec![route]),
        (export("{}", Some("other")), vec![], vec![requirement]),
    ] {
        let mut world = shop();
        world.put("east", export("{}", Some("deny")));
        world.put("west", in_west);
        let plan = TransferPlan::preview(&world.state, &name("east"), &name("west"), [].into()).unwrap();
        assert_eq!(plan.dropped, dropped);
        assert_eq!(plan.replaced, replaced);
    }
}

#[test]
fn the_preview_of_a_transfer_covers_the_services_of_later_requests() {
    let mut world = TestFederation::of(&["east", "west"]);
    for (cluster, routes) in [("east", vec![federated("HTTPRoute", "canary", "v1 1")]), ("west", vec![])] {
        for n in 0..=super::MAX_TRANSFERRED_SERVICES {
            world.put(cluster, vec![put(&format!("shop/s{n}"), routed(routes.clone()))]);
        }
    }
    let counts = |plan: TransferPlan| (plan.services.len(), plan.remaining, plan.dropped.len(), plan.omitted);
    let (east, west) = (name("east"), name("west"));
    assert_eq!(
        TransferPlan::new(&world.state, &east, &west, [].into()).map(counts),
        Ok((1_000, 1, 1_000, 0))
    );
    assert_eq!(
        TransferPlan::preview(&world.state, &east, &west, [].into()).map(counts),
        Ok((1_000, 1, 1_000, 1))
    );
}

/// A flat network: `east` and `west` export `cart`, only `west` exports `till`, and `north` exports nothing.
fn shop() -> TestFederation {
    let mut world = TestFederation::of(&["east", "west", "north"]);
    for cluster in ["east", "west", "north"] {
        world.put(
            cluster,
            vec![sealane_core::command::CatalogChange::PutProfile {
                network: "flat".parse().unwrap(),
                locality: Default::default(),
                probes: vec![sealane_core::testing::address(1)],
            }],
        );
    }
    for (cluster, service) in [("east", "shop/cart"), ("west", "shop/cart"), ("west", "shop/till")] {
        export(&mut world, cluster, service);
    }
    world
}

#[test]
fn callers_fail_over_and_lose_exclusive_services() {
    let world = shop();
    let mut what_if = WhatIfState::new(&world.state);
    what_if.take_down(&[name("west")].into()).unwrap();
    let expected =
        ["east shop/till west -> ", "north shop/till west -> ", "north shop/cart east,west -> east"];
    assert_eq!(describe_shifts(&world.state, &what_if), expected);
    assert_eq!(compare(&world.state, &what_if, 1).shifts.len(), 1, "what is lost comes first");
}

#[test]
fn a_withdrawn_cluster_stays_so_when_its_last_witness_is_gone() {
    let mut world = shop();
    world.lapse("west");
    world.put("east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    let mut what_if = WhatIfState::new(&world.state);
    what_if.take_down(&[name("east")].into()).unwrap();
    assert_eq!(describe_shifts(&world.state, &what_if), ["north shop/cart east -> "]);
}

#[test]
fn an_export_may_come_or_go() {
    let world = shop();
    let mut what_if = WhatIfState::new(&world.state);
    what_if.assume(&name("west"), &WhatIfAssumption::NotExported(key("shop/till"))).unwrap();
    what_if.assume(&name("east"), &WhatIfAssumption::Exported(key("shop/till"), http())).unwrap();
    let expected =
        ["east shop/till west -> east", "north shop/till west -> east", "west shop/till west -> east"];
    assert_eq!(describe_shifts(&world.state, &what_if), expected);
    let mut export = http();
    export.importers = Some([name("east")].into());
    let mut what_if = WhatIfState::new(&world.state);
    what_if.assume(&name("west"), &WhatIfAssumption::Exported(key("shop/till"), export)).unwrap();
    assert_eq!(describe_shifts(&world.state, &what_if), ["north shop/till west -> "]);
}

#[test]
fn endpoints_may_fail() {
    let world = shop();
    let mut what_if = WhatIfState::new(&world.state);
    let at = AddressSelector::At(["10.0.0.1".to_owned()].into());
    what_if.assume(&name("east"), &WhatIfAssumption::EndpointsNotReady(key("shop/cart"), at)).unwrap();
    assert_eq!(
        describe_shifts(&world.state, &what_if),
        ["east shop/cart east -> west", "north shop/cart east,west -> west"]
    );
}

#[test]
fn unknown_targets_are_rejected() {
    let world = shop();
    let mut what_if = WhatIfState::new(&world.state);
    let unknown = what_if.take_down(&[name("south")].into());
    assert_eq!(unknown, Err(WhatIfError::NoCluster(name("south"))));
    let at = AddressSelector::At(["10.9.9.9".to_owned()].into());
    let refused = what_if
        .assume(&name("east"), &WhatIfAssumption::EndpointsNotReady(key("shop/cart"), at))
        .unwrap_err();
    let why = "cluster east has no endpoint at 10.9.9.9; known addresses: 10.0.0.1";
    assert_eq!(refused.to_string(), why);
    let refused =
        what_if.assume(&name("east"), &WhatIfAssumption::NotExported(key("shop/till"))).unwrap_err();
    assert!(refused.to_string().starts_with("cluster east does not export shop/till"), "{refused}");
}

/// The traffic shifts of a what-if simulation, found by brute force over every import of every cluster.
fn all(state: &State, what_if: &WhatIfState) -> BTreeSet<(String, ServiceKey)> {
    let (now, then) = (ViewComputation::new(state), what_if.computation());
    let services: BTreeSet<ServiceKey> =
        state.services().chain(what_if.state().services()).cloned().collect();
    let importers = what_if.state().clusters.values().filter(|cluster| !what_if.down.contains(&cluster.id));
    let mut all = BTreeSet::new();
    for importer in importers {
        let before = state.clusters.get(&importer.id).unwrap();
        let moved = services
            .iter()
            .filter(|s| now.preferred_clusters(before, s) != then.preferred_clusters(importer, s));
        all.extend(moved.map(|service| (importer.name.to_string(), service.clone())));
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn empty_assumptions_are_a_noop_and_all_changes_are_reported(steps in steps(), down in 0usize..4, gateways in 0usize..4) {
        let (mut world, mut last) = (TestFederation::busy(), None);
        for step in &steps {
            if let Some(command) = world.next(step, last.as_ref()) {
                world.run(command.principal.clone(), command.action.clone());
                last = Some(command);
            }
        }
        let state = &world.state;
        let mut what_if = WhatIfState::new(state);
        prop_assert_eq!(compare(state, &what_if, usize::MAX), super::WhatIfDiff::default());
        // Ignore errors: the simulation rejects assumptions about non-members and clusters that never connected.
        let _ = what_if.assume(&name(CLUSTERS[gateways]), &WhatIfAssumption::GatewaysNotReady(AddressSelector::All));
        let _ = what_if.take_down(&[name(CLUSTERS[down])].into());
        let difference = compare(state, &what_if, usize::MAX);
        let found: BTreeSet<_> =
            difference.shifts.iter().map(|shift| (shift.importer.to_string(), shift.service.clone())).collect();
        prop_assert_eq!(found, all(state, &what_if));
    }
}
