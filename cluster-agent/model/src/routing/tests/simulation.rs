//! Random exports, edits, losses, drains and returns in virtual time, checked against the rules of ADR 68 and ADR 69.

use super::federation::{Agent, CART, CLUSTERS, Federation, SERVICES};
use super::*;
use proptest::prelude::*;
use sealane_core::command::{Action, AdminAction};
use sealane_core::state::State;
use sealane_core::testing::key;

/// A version of the route: the name of its rule.
type Version = Option<String>;

#[derive(Debug, Clone, Copy)]
enum Event {
    Export(bool),
    /// Applies a version of the route, or deletes it.
    Edit(Option<u8>),
    /// Applies the version that is in force.
    Copy,
    Ready(bool),
    Lose,
    Return,
    Drain(u8),
    Undrain,
    Replace,
    Transfer,
}

/// Each step is a cluster, its event, and the ticks until the next one. `None` waits until all agents are current.
fn steps() -> impl Strategy<Value = Vec<(usize, Event, Option<u8>)>> {
    let event = prop_oneof![
        3 => prop::bool::weighted(0.6).prop_map(Event::Export),
        2 => prop::option::weighted(0.8, 0u8..3).prop_map(Event::Edit),
        3 => Just(Event::Copy),
        1 => prop::bool::weighted(0.6).prop_map(Event::Ready),
        2 => Just(Event::Lose),
        2 => Just(Event::Return),
        3 => prop::sample::select(vec![0, 0, 30]).prop_map(Event::Drain),
        2 => Just(Event::Undrain),
        1 => Just(Event::Replace),
        1 => Just(Event::Transfer),
    ];
    prop::collection::vec((0..CLUSTERS.len(), event, prop::option::weighted(0.4, 0u8..3)), 1..12)
}

fn spec(version: &str) -> Value {
    let mut spec = route_spec(CART, &["Service shop/v1"]);
    spec["rules"][0]["name"] = json!(version);
    spec
}

fn route_key() -> ObjectKey {
    ObjectKey { kind: ObjectKind::HttpRoute, namespace: name("shop"), name: "r".to_owned() }
}

/// The version that a cluster's callers get.
fn applied(agent: &Agent) -> Version {
    agent.config.routes.routing_for(&target(CART), None)?.ports.get(&80)?.rules[0].name.clone()
}

fn own_copy(agent: &Agent) -> Version {
    agent.config.routes.objects().get(&route_key())?.rules()[0].name.clone()
}

fn version_of(object: &FederatedObject) -> Version {
    serde_json::from_str::<Value>(&object.spec).unwrap()["rules"][0]["name"].as_str().map(str::to_owned)
}

/// What the servers have.
#[derive(Debug, PartialEq)]
struct Stored {
    in_force: Version,
    owner: Option<String>,
    /// The copy of each exporter.
    copies: BTreeMap<String, Version>,
}

impl Stored {
    fn of(state: &State) -> Self {
        let cart = key("shop/cart");
        let copies = state
            .exporters(&cart)
            .map(|one| (one.cluster.name.to_string(), one.spec.routing.first().and_then(version_of)));
        Stored {
            in_force: state.service_config(&cart).objects().next().and_then(version_of),
            owner: state.service_config(&cart).owner.map(|owner| owner.cluster.name.to_string()),
            copies: copies.collect(),
        }
    }

    /// The rules for one command that is no transfer. `owned` are the clusters that have been the owner.
    fn check_change(&self, after: &Stored, owned: &BTreeSet<String>) {
        let of_owner = after.owner.as_ref().and_then(|owner| after.copies[owner].clone());
        assert!(
            after.in_force == of_owner || (of_owner.is_none() && after.in_force == self.in_force),
            "only the owner changes it"
        );
        if self.owner.as_ref().is_some_and(|owner| after.copies.contains_key(owner))
            && after.owner != self.owner
        {
            assert!(
                after.owner.iter().all(|owner| owned.contains(owner) && !self.copies.contains_key(owner)),
                "nobody takes over"
            );
        }
        let is_edit = self
            .copies
            .iter()
            .any(|(cluster, copy)| after.copies.get(cluster).is_some_and(|now| now != copy));
        if !is_edit && self.in_force.is_some() && after.copies.values().any(|copy| *copy == self.in_force) {
            assert!(after.in_force.is_some(), "an equal copy outlasts any export and any cluster");
        }
    }
}

fn apply(world: &mut Federation, at: usize, event: Event) {
    let (in_force, cluster) = (Stored::of(&world.store.state).in_force, CLUSTERS[at]);
    let agent = &mut world.agents[at];
    match event {
        Event::Export(is_exported) => agent.set_exported(&SERVICES, is_exported),
        Event::Edit(Some(version)) => drop(agent.put("shop/r", &spec(&format!("v{version}")))),
        Event::Edit(None) => agent.delete(&route_key()),
        Event::Copy => drop(in_force.map(|version| agent.put("shop/r", &spec(&version)))),
        Event::Ready(is_ready) => agent.set_ready(is_ready),
        Event::Lose => world.lose(at),
        Event::Return => agent.lost_at = None,
        Event::Drain(keep) => drop(world.store.drain(cluster, keep)),
        Event::Undrain => drop(world.store.undrain(cluster)),
        Event::Replace => world.replace(at),
        Event::Transfer => {
            world.store.admin(AdminAction::TransferOwnership {
                services: [key("shop/cart")].into(),
                to: name(cluster),
            });
        }
    }
}

fn keep_percent(world: &Federation, at: usize) -> u8 {
    let cluster = &world.store.state.clusters[&world.store.id(CLUSTERS[at])];
    cluster.drain.as_ref().map_or(100, |drain| drain.spec.keep_percent)
}

/// The rules for the callers of every cluster that has power, once all agents are current.
fn check_callers(world: &Federation) {
    let Stored { in_force, copies, .. } = Stored::of(&world.store.state);
    let serving = || (0..CLUSTERS.len()).filter(|at| world.agents[*at].serves());
    let has_destination = serving().any(|at| keep_percent(world, at) == 100);
    for (at, agent) in world.agents.iter().enumerate().filter(|(_, agent)| agent.lost_at.is_none()) {
        let caller = CLUSTERS[at];
        if agent.serves() {
            assert_eq!(
                agent.shares("shop/db"),
                [(format!("db@{caller}"), 100)].into(),
                "no drain splits a database"
            );
        }
        // A cluster that does not export may have a route of its own.
        if !agent.exports() && own_copy(agent).is_some_and(|copy| Some(copy) != in_force) {
            continue;
        }
        assert_eq!(applied(agent), in_force, "the route of {caller}");
        if in_force.is_some() && own_copy(agent) == in_force {
            assert_eq!(agent.problems(&route_key()), [""; 0], "the equal copy of {caller}");
        }
        let shares = agent.shares("shop/cart");
        let share_of = |at: usize| {
            shares
                .iter()
                .filter(|(place, _)| place.ends_with(CLUSTERS[at]))
                .map(|(_, share)| share)
                .sum::<u32>()
        };
        for (other, called) in CLUSTERS.iter().enumerate() {
            let limit = match keep_percent(world, other) {
                _ if !world.agents[other].serves() => 0,
                0 if has_destination => 0,
                _ => 100,
            };
            assert!(share_of(other) <= limit, "{caller} calls {called}: {shares:?}");
        }
        // A sender that has power, no drain and no ready pod answers 503.
        let is_empty_sender = |other: usize| {
            let sender = &world.agents[other];
            in_force.is_some()
                && copies.get(CLUSTERS[other]) == Some(&in_force)
                && sender.lost_at.is_none()
                && !sender.serves()
        };
        if serving().next().is_some() && !(0..CLUSTERS.len()).any(is_empty_sender) {
            assert!(shares.values().sum::<u32>() >= 98, "calls of {caller} fail: {shares:?}");
        }
    }
}

/// Applies the log again, and checks what each command does to the route.
fn check_commands(world: &Federation) {
    let (mut state, mut owned) = (State::empty(), BTreeSet::new());
    for (index, command) in &world.store.log {
        let before = Stored::of(&state);
        state.apply(*index, command).unwrap();
        let after = Stored::of(&state);
        if !matches!(&command.action, Action::Admin { action: AdminAction::TransferOwnership { .. }, .. }) {
            before.check_change(&after, &owned);
        }
        owned.extend(after.owner);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]

    #[test]
    fn routes_and_drains_keep_their_rules_in_any_history(steps in steps()) {
        let mut world = Federation::new(2);
        world.agents[0].put("shop/r", &spec("v0"));
        world.settle();
        for (at, event, ticks) in steps {
            let needs_power = matches!(event, Event::Export(_) | Event::Edit(_) | Event::Copy | Event::Ready(_));
            if needs_power && world.agents[at].lost_at.is_some() {
                continue;
            }
            apply(&mut world, at, event);
            match ticks {
                Some(ticks) => (0..ticks).for_each(|_| world.tick()),
                None => {
                    world.settle();
                    check_callers(&world);
                }
            }
        }
        world.settle();
        check_callers(&world);
        check_commands(&world);
    }
}
