use super::{Fact, Shift, Supposed, Unfit, Which, compare};
use crate::compute::Computation;
use crate::name::ServiceKey;
use crate::state::{LaneVerdict, State};
use crate::testing::histories::{CLUSTERS, steps};
use crate::testing::{World, endpoint, http, key, lanes, name, put, put_endpoints};
use proptest::prelude::*;
use std::collections::BTreeSet;

fn export(world: &mut World, cluster: &str, service: &str) {
    world.put(cluster, vec![put(service, http()), put_endpoints(service, vec![endpoint(cluster, 1)])]);
}

/// Formats each traffic shift as `importer service before -> after`.
fn told(state: &State, supposed: &Supposed) -> Vec<String> {
    let list = |names: &BTreeSet<_>| names.iter().map(ToString::to_string).collect::<Vec<String>>().join(",");
    let difference = compare(state, supposed, usize::MAX);
    assert_eq!(difference.left, 0);
    let one = |shift: &Shift| {
        let (before, after) = (list(&shift.before), list(&shift.after));
        format!("{} {} {before} -> {after}", shift.importer, shift.service)
    };
    difference.shifts.iter().map(one).collect()
}

/// A flat network: `east` and `west` export `cart`, only `west` exports `till`, and `north` exports nothing.
fn shop() -> World {
    let mut world = World::of(&["east", "west", "north"]);
    for cluster in ["east", "west", "north"] {
        world.put(
            cluster,
            vec![crate::command::CatalogChange::PutProfile {
                network: "flat".parse().unwrap(),
                locality: Default::default(),
                probes: vec![crate::testing::address(1)],
            }],
        );
    }
    for (cluster, service) in [("east", "shop/cart"), ("west", "shop/cart"), ("west", "shop/till")] {
        export(&mut world, cluster, service);
    }
    world
}

#[test]
fn callers_move_to_the_cluster_that_is_left_and_lose_what_nobody_else_has() {
    let world = shop();
    let mut supposed = Supposed::new(&world.state);
    supposed.take_down(&[name("west")].into()).unwrap();
    let expected =
        ["east shop/till west -> ", "north shop/till west -> ", "north shop/cart east,west -> east"];
    assert_eq!(told(&world.state, &supposed), expected);
    assert_eq!(compare(&world.state, &supposed, 1).shifts.len(), 1, "what is lost comes first");
}

#[test]
fn a_withdrawn_cluster_stays_so_when_its_last_witness_is_gone() {
    let mut world = shop();
    world.lapse("west");
    world.put("east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    let mut supposed = Supposed::new(&world.state);
    supposed.take_down(&[name("east")].into()).unwrap();
    assert_eq!(told(&world.state, &supposed), ["north shop/cart east -> "]);
}

#[test]
fn an_export_may_come_or_go() {
    let world = shop();
    let mut supposed = Supposed::new(&world.state);
    supposed.suppose(&name("west"), &Fact::NotExported(key("shop/till"))).unwrap();
    supposed.suppose(&name("east"), &Fact::Exported(key("shop/till"), http())).unwrap();
    let expected =
        ["east shop/till west -> east", "north shop/till west -> east", "west shop/till west -> east"];
    assert_eq!(told(&world.state, &supposed), expected);
    let mut export = http();
    export.importers = Some([name("east")].into());
    let mut supposed = Supposed::new(&world.state);
    supposed.suppose(&name("west"), &Fact::Exported(key("shop/till"), export)).unwrap();
    assert_eq!(told(&world.state, &supposed), ["north shop/till west -> "]);
}

#[test]
fn endpoints_may_fail() {
    let world = shop();
    let mut supposed = Supposed::new(&world.state);
    let at = Which::At(["10.0.0.1".to_owned()].into());
    supposed.suppose(&name("east"), &Fact::EndpointsNotReady(key("shop/cart"), at)).unwrap();
    assert_eq!(
        told(&world.state, &supposed),
        ["east shop/cart east -> west", "north shop/cart east,west -> west"]
    );
}

#[test]
fn what_is_not_there_can_not_fail() {
    let world = shop();
    let mut supposed = Supposed::new(&world.state);
    let stranger = supposed.take_down(&[name("south")].into());
    assert_eq!(stranger, Err(Unfit::NoCluster(name("south"))));
    let at = Which::At(["10.9.9.9".to_owned()].into());
    let refused =
        supposed.suppose(&name("east"), &Fact::EndpointsNotReady(key("shop/cart"), at)).unwrap_err();
    let why = "cluster east has no endpoint at 10.9.9.9; known addresses: 10.0.0.1";
    assert_eq!(refused.to_string(), why);
    let refused = supposed.suppose(&name("east"), &Fact::NotExported(key("shop/till"))).unwrap_err();
    assert!(refused.to_string().starts_with("cluster east does not export shop/till"), "{refused}");
}

/// The shifts, found by checking every import of every cluster.
fn all(state: &State, supposed: &Supposed) -> BTreeSet<(String, ServiceKey)> {
    let (now, then) = (Computation::new(state), supposed.computation());
    let services: BTreeSet<ServiceKey> =
        state.services().union(&supposed.state().services()).cloned().collect();
    let importers = supposed.state().clusters.values().filter(|cluster| !supposed.down.contains(&cluster.id));
    let mut all = BTreeSet::new();
    for importer in importers {
        let before = state.clusters.get(&importer.id).unwrap();
        let moved = services.iter().filter(|s| now.called(before, s) != then.called(importer, s));
        all.extend(moved.map(|service| (importer.name.to_string(), service.clone())));
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nothing_supposed_changes_nothing_and_no_change_is_missed(steps in steps(), down in 0usize..4, gateways in 0usize..4) {
        let (mut world, mut last) = (World::busy(), None);
        for step in &steps {
            if let Some(command) = world.next(step, last.as_ref()) {
                world.run(command.principal.clone(), command.action.clone());
                last = Some(command);
            }
        }
        let state = &world.state;
        let mut supposed = Supposed::new(state);
        prop_assert_eq!(compare(state, &supposed, usize::MAX), super::Difference::default());
        // Non-members and clusters that never connected cannot fail, so ignore the errors.
        let _ = supposed.suppose(&name(CLUSTERS[gateways]), &Fact::GatewaysNotReady(Which::All));
        let _ = supposed.take_down(&[name(CLUSTERS[down])].into());
        let difference = compare(state, &supposed, usize::MAX);
        let found: BTreeSet<_> =
            difference.shifts.iter().map(|shift| (shift.importer.to_string(), shift.service.clone())).collect();
        prop_assert_eq!(found, all(state, &supposed));
    }
}
