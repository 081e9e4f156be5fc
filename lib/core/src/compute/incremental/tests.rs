use super::affected;
use crate::apply::events::StateEvents;
use crate::command::{CatalogChange, Command};
use crate::compute::{ViewComputation, compute};
use crate::diagnostics::invariants::{check, check_view};
use crate::identity::ClusterId;
use crate::state::{LaneVerdict, State};
use crate::testing::histories::{HistoryStep, steps};
use crate::testing::{
    TestFederation, bundle, endpoint, gateway, http, interest, key, lanes, name, put, put_endpoints,
};
use crate::view::{Standing, View, ViewKey};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// Views as a publisher caches them, updated only through `affected`.
struct CachedViews(BTreeMap<ClusterId, View>);

impl CachedViews {
    fn of(state: &State) -> Self {
        let computation = ViewComputation::new(state);
        CachedViews(state.clusters.keys().map(|id| (*id, computation.view(*id))).collect())
    }

    fn forward(&mut self, before: &State, after: &State, events: &StateEvents) {
        self.0.retain(|id, _| after.clusters.contains_key(id));
        for id in after.clusters.keys() {
            self.0.entry(*id).or_default();
        }
        let computation = ViewComputation::new(after);
        for (cluster, key) in affected(before, after, events) {
            let items = &mut self.0.get_mut(&cluster).unwrap().items;
            match computation.item(cluster, &key) {
                Some(item) => items.insert(key, item),
                None => items.remove(&key),
            };
        }
    }
}

/// Runs a generated sequence of commands. After every `batch` commands, the incrementally updated views must equal the full
/// computation, and all invariants must hold.
fn check_history(steps: &[HistoryStep], batch: usize) -> Result<(), TestCaseError> {
    let mut world = TestFederation::busy();
    let (mut cached, mut last): (_, Option<Command>) = (CachedViews::of(&world.state), None);
    let (mut before, mut events, mut pending) = (world.state.clone(), StateEvents::default(), 0);
    for step in steps {
        // For a join step, `next` also applies the command that creates the join token. That affects no view, so its change
        // events are not needed.
        let Some(command) = world.next(step, last.as_ref()) else { continue };
        let earlier = world.state.clone();
        let applied = world.run(command.principal.clone(), command.action.clone());
        prop_assert!(
            world.state.meta.revision > earlier.meta.revision && world.state.meta.now >= earlier.meta.now
        );
        only_dirty_records_changed(&earlier, &world.state, &applied.dirty)?;
        if matches!(step, HistoryStep::RepeatLast) {
            once_only(&earlier, &world.state)?;
        }
        events.merge(applied.events);
        (last, pending) = (Some(command), pending + 1);
        if pending >= batch {
            cached.forward(&before, &world.state, &events);
            full(&cached, &world.state)?;
            (before, events, pending) = (world.state.clone(), StateEvents::default(), 0);
        }
    }
    let rebuilt = State::from_records(world.state.records()).unwrap();
    prop_assert_eq!(&rebuilt, &world.state);
    Ok(())
}

fn full(cached: &CachedViews, state: &State) -> Result<(), TestCaseError> {
    prop_assert_eq!(check(state), vec![]);
    prop_assert_eq!(cached.0.len(), state.clusters.len());
    for (id, view) in &cached.0 {
        let (whole, report) = compute(state, *id);
        prop_assert_eq!(view, &whole, "the held view of {} is stale", id);
        prop_assert_eq!(check_view(state, *id, &whole, &report), vec![]);
    }
    Ok(())
}

/// Checks that writing the dirty records over the earlier state yields the later state. The store relies on this.
fn only_dirty_records_changed(
    before: &State,
    after: &State,
    dirty: &BTreeSet<crate::state::RecordKey>,
) -> Result<(), TestCaseError> {
    let mut records: BTreeMap<_, _> = before.records().map(|record| (record.key(), record)).collect();
    for key in dirty {
        match after.record(key) {
            Some(record) => records.insert(key.clone(), record),
            None => records.remove(key),
        };
    }
    prop_assert_eq!(&State::from_records(records.into_values()).unwrap(), after);
    Ok(())
}

/// Asserts that a repeated command changed only the revision and the time.
fn once_only(before: &State, after: &State) -> Result<(), TestCaseError> {
    let mut same = after.clone();
    same.meta.revision = before.meta.revision;
    same.meta.now = before.meta.now;
    prop_assert_eq!(&same, before);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn incremental_views_match_full_computation(steps in steps(), batch in 1usize..4) {
        check_history(&steps, batch)?;
    }

    #[test]
    fn replay_is_deterministic(steps in steps()) {
        let (mut world, mut last) = (TestFederation::busy(), None);
        for step in &steps {
            if let Some(command) = world.next(step, last.as_ref()) {
                world.run(command.principal.clone(), command.action.clone());
                last = Some(command);
            }
        }
        // Replay the log on a second replica. Halfway through, rebuild it from its records, as from a snapshot.
        let mut other = State::empty();
        for (place, (index, command)) in world.log.iter().enumerate() {
            if place == world.log.len() / 2 {
                other = State::from_records(other.records()).unwrap();
            }
            other.apply(*index, command).unwrap();
        }
        prop_assert_eq!(other, world.state);
    }
}

fn set(world: &TestFederation, items: &[(&str, ViewKey)]) -> BTreeSet<(ClusterId, ViewKey)> {
    items.iter().map(|(cluster, key)| (world.id(cluster), key.clone())).collect()
}

/// A federation of four members in which `west` exports `shop/cart`. Only `east`, `west` and `edge` have the namespace.
fn shop() -> TestFederation {
    let mut world = TestFederation::of(&["east", "west", "edge", "idle"]);
    world.put("idle", vec![interest(&[])]);
    let gateways = CatalogChange::PutGateways { gateways: vec![gateway("west", 1, 1)] };
    world.put(
        "west",
        vec![gateways, put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("west", 1)])],
    );
    world.put("west", vec![put("shop/till", http())]);
    world
}

fn touched(
    world: &mut TestFederation,
    cluster: &str,
    changes: Vec<CatalogChange>,
) -> BTreeSet<(ClusterId, ViewKey)> {
    let before = world.state.clone();
    let applied = world.applied(cluster, changes);
    affected(&before, &world.state, &applied.events)
}

#[test]
fn an_endpoint_flap_touches_its_importers_and_nothing_else() {
    let mut world = shop();
    let mut flapped = endpoint("west", 1);
    flapped.ready = false;
    let items = touched(&mut world, "west", vec![put_endpoints("shop/cart", vec![flapped])]);
    let cart = ViewKey::Import(key("shop/cart"));
    assert_eq!(items, set(&world, &[("east", cart.clone()), ("west", cart.clone()), ("edge", cart)]));
}

#[test]
fn a_lane_touches_its_reporter_alone_while_the_verdict_stands() {
    let mut world = shop();
    let items = touched(&mut world, "east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    let imports = ["shop/cart", "shop/till"].map(|s| ("east", ViewKey::Import(key(s))));
    assert_eq!(items, set(&world, &imports));
    // Reporting the same health check verdict for a lane again changes no view, even with a different round-trip time.
    assert_eq!(touched(&mut world, "east", vec![lanes(&[("west", LaneVerdict::Down)])]), BTreeSet::new());
}

#[test]
fn standing_change_affects_all_related_clusters() {
    let mut world = shop();
    world.lapse("west");
    let items = touched(&mut world, "east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    let mut expected = Vec::new();
    for importer in ["east", "west", "edge"] {
        expected.extend(["shop/cart", "shop/till"].map(|s| (importer, ViewKey::Import(key(s)))));
    }
    expected.extend(["east", "edge"].map(|c| (c, ViewKey::Peer(name("west")))));
    assert_eq!(items, set(&world, &expected));
}

#[test]
fn removing_last_export_removes_its_witness() {
    let mut world = shop();
    let only =
        |importer: &str| crate::model::service::Export { importers: Some([name(importer)].into()), ..http() };
    world.put("west", vec![put("shop/cart", only("east")), put("shop/till", only("edge"))]);
    world.lapse("west");
    world.put("east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    let west = world.id("west");
    assert_eq!(crate::compute::liveness::verdict(&world.state, west).standing, Standing::Withdrawn);
    // East was the only cluster whose health check of west counted (a witness). It stops counting once it imports nothing
    // from west.
    let items = touched(&mut world, "west", vec![CatalogChange::RemoveExport { service: key("shop/cart") }]);
    assert_eq!(crate::compute::liveness::verdict(&world.state, west).standing, Standing::Suspect);
    assert!(items.contains(&(world.id("edge"), ViewKey::Import(key("shop/till")))));
}

#[test]
fn a_new_bundle_touches_peers_and_no_import() {
    let mut world = shop();
    let items = touched(&mut world, "west", vec![CatalogChange::PutBundle { bundle: bundle("west", 2) }]);
    assert_eq!(items, set(&world, &["east", "edge"].map(|c| (c, ViewKey::Peer(name("west"))))));
}

#[test]
fn a_first_bundle_touches_the_imports_that_waited_for_it() {
    let mut world = shop();
    world.join("late");
    world.open("late", crate::testing::instance(1)).unwrap();
    world.put("late", vec![put("shop/cart", http())]);
    let items = touched(&mut world, "late", vec![CatalogChange::PutBundle { bundle: bundle("late", 1) }]);
    let cart = ViewKey::Import(key("shop/cart"));
    let mut expected: Vec<_> = ["east", "west", "edge"].map(|c| (c, cart.clone())).to_vec();
    expected.extend(["east", "west", "edge"].map(|c| (c, ViewKey::Peer(name("late")))));
    assert_eq!(items, set(&world, &expected));
}

#[test]
fn a_batch_is_recomputed_as_one() {
    let mut events = StateEvents::default();
    let shard = |existed, export| crate::apply::events::ShardEvent { existed, export };
    for (existed, export) in [(false, true), (true, false), (true, true)] {
        let mut next = StateEvents::default();
        next.shards.insert((key("shop/cart"), ClusterId(1)), shard(existed, export));
        next.lanes.insert((ClusterId(1), ClusterId(2)));
        events.merge(next);
    }
    let mut expected = StateEvents::default();
    expected.shards.insert((key("shop/cart"), ClusterId(1)), shard(false, true));
    expected.lanes.insert((ClusterId(1), ClusterId(2)));
    assert_eq!(events, expected);
}

#[test]
fn unchanged_write_affects_nothing() {
    let mut world = shop();
    let before = world.state.shard(&key("shop/cart"), world.id("west")).unwrap().clone();
    let again = vec![
        put("shop/cart", http()),
        put_endpoints("shop/cart", vec![endpoint("west", 1)]),
        interest(&["shop"]),
    ];
    let applied = world.applied("west", again);
    assert_eq!(applied.events, StateEvents::default());
    assert_eq!(*world.state.shard(&key("shop/cart"), world.id("west")).unwrap(), before);
}
