//! Tests of drains and of the identity grant.

use crate::command::{Action, AddCluster, AdminAction};
use crate::model::drain::DrainSpec;
use crate::reply::{RefusalCode, Reply};
use crate::state::{NamespaceGrant, State};
use crate::testing::{TestFederation, added, http, name, put};
use crate::time::Millis;

fn kept(world: &TestFederation, cluster: &str) -> Option<u8> {
    Some(world.state.cluster_named(&name(cluster))?.drain.as_ref()?.spec.keep_percent)
}

fn join(world: &mut TestFederation, cluster: &str) {
    let action = Action::JoinByIssuer {
        proof: world.proof(cluster, [9; 32]),
        key: [1; 32],
        not_after: Millis(1 << 40),
    };
    assert!(matches!(world.run(None, action).reply, Reply::Joined(_)));
}

#[test]
fn a_refused_drain_changes_nothing() {
    let mut world = TestFederation::of(&["east", "west"]);
    assert_eq!(world.drain("west", 10), Reply::Done);
    let before = world.state.clusters.clone();
    for (cluster, keep, code) in [
        ("north", 0, RefusalCode::NotFound),
        ("west", 101, RefusalCode::Invalid),
        ("east", 0, RefusalCode::Invalid),
    ] {
        assert!(
            matches!(world.drain(cluster, keep), Reply::Refused(refusal) if refusal.code == code),
            "{cluster}"
        );
    }
    assert_eq!(world.state.clusters, before);
    assert_eq!([world.drain("west", 0), world.undrain("east")], [Reply::Done, Reply::Done]);
}

#[test]
fn a_drain_reaches_the_cluster_itself_and_its_partners_and_is_stored() {
    let mut world = TestFederation::of(&["east", "west", "far"]);
    world.put("far", vec![crate::testing::interest(&[])]);
    world.put("west", vec![put("shop/cart", http())]);
    world.lapse("west");
    world.drain("west", 10);
    let knows = |world: &TestFederation| {
        ["east", "west", "far"].map(|c| world.peer(c, "west").is_some_and(|peer| peer.drain.is_some()))
    };
    assert_eq!(knows(&world), [true, true, false]);
    let mut restored = State::from_records(world.state.records()).unwrap();
    restored.restore_to_new_server(Millis(5_000), String::new(), String::new());
    assert_eq!(restored.clusters[&world.id("west")].drain, world.state.clusters[&world.id("west")].drain);
    world.undrain("west");
    assert_eq!((knows(&world), world.peer("west", "west")), ([false; 3], None));
}

#[test]
fn a_drain_expires_only_after_its_time() {
    let mut world = TestFederation::of(&["east", "west"]);
    world.admin(AdminAction::Drain {
        name: name("west"),
        spec: DrainSpec { duration_ms: Some(500), ..DrainSpec::default() },
    });
    for expected in [Some(0), None] {
        world.run(None, Action::ExpireDrain { cluster: world.id("west") });
        assert_eq!(kept(&world, "west"), expected);
        world.at += 500;
    }
}

#[test]
fn a_declared_admission_acts_only_when_its_field_changes() {
    let mut world = TestFederation::of(&["blue"]);
    let declare = |world: &mut TestFederation, drained| {
        assert_eq!(
            world.admin(AdminAction::AddCluster(AddCluster { drained, declared: true, ..added("green") })),
            Reply::Done
        );
        kept(world, "green")
    };
    declare(&mut world, true);
    assert!(matches!(world.admin(AdminAction::Undrain { name: name("green") }), Reply::Refused(_)));
    join(&mut world, "green");
    assert_eq!(kept(&world, "green"), Some(0));
    assert_eq!(declare(&mut world, false), None);
    world.drain("green", 50);
    assert_eq!(declare(&mut world, false), Some(50));
    world.undrain("green");
    assert_eq!(declare(&mut world, true), Some(0));
    world.undrain("green");
    assert_eq!(declare(&mut world, true), None);
    world.state.admissions.clear();
    assert_eq!(declare(&mut world, true), None, "the Admission was deleted and created again");
}

#[test]
fn partners_learn_the_identity_grant_which_a_member_cannot_change() {
    let mut world = TestFederation::of(&["east"]);
    let shop = NamespaceGrant { namespaces: vec!["shop".to_owned()] };
    let add =
        |identities| AdminAction::AddCluster(AddCluster { identities: Some(identities), ..added("test") });
    assert_eq!(Action::Admin { key: [0; 16], action: add(shop.clone()) }.version(), 11);
    world.admin(add(shop.clone()));
    join(&mut world, "test");
    world.open("test", crate::testing::instance(1)).unwrap();
    world.put("test", vec![put("shop/cart", http())]);
    assert_eq!(world.peer("east", "test").unwrap().identities, shop);
    assert!(matches!(world.admin(add(NamespaceGrant::all())), Reply::Refused(_)));
}
