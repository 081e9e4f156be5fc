use super::testing::peer;
use super::testing::*;
use super::*;
use crate::catalog::{Backend, endpoint_id};
use proptest::prelude::*;
use sealane_core::view::{Candidate, Path};
use std::collections::BTreeMap;

fn tiers(import: &Import) -> Vec<(&str, Tier)> {
    import.candidates.iter().map(|c| (c.cluster.as_str(), c.tier)).collect()
}

#[test]
fn a_lane_that_is_down_is_avoided_and_comes_back() {
    let local = direct("east", Tier::Local);
    let start = import(
        "shop/web",
        vec![local, direct("edge", Tier::Remote), gateway_candidate("west", Tier::Remote)],
    );
    let verdicts =
        |edge| Verdicts::from([(name("edge"), (edge, None)), (name("east"), (LaneVerdict::Down, None))]);
    let avoided = avoid(&start, &verdicts(LaneVerdict::Down));
    let expected = [("east", Tier::Local), ("west", Tier::Remote), ("edge", Tier::Avoided)];
    assert_eq!(tiers(&avoided), expected, "and local ones are local whatever a probe says");
    assert_eq!(avoid(&avoided, &verdicts(LaneVerdict::Up)), start);
    assert!(Arc::ptr_eq(&avoid(&start, &Verdicts::new()), &start), "nothing known changes nothing");
}

#[test]
fn what_an_api_server_refuses_takes_nothing_else_of_an_import_with_it() {
    let tidied = |protocol: &str, seconds: u32| {
        let mut web = Import::clone(&import("shop/web", vec![direct("west", Tier::Remote)]));
        web.ports[0].app_protocol = Some(protocol.to_owned());
        web.session_affinity_timeout_s = Some(seconds);
        let made = Outbound::of(Arc::new(web), Given::default(), Traffic::Local).import;
        assert_eq!((made.ports.len(), made.candidates.len()), (1, 1));
        (made.ports[0].app_protocol.clone(), made.session_affinity_timeout_s)
    };
    assert_eq!(tidied("https", 10), (Some("https".to_owned()), Some(10)));
    assert_eq!(tidied("my protocol", 0), (None, None));
}

#[test]
fn own_endpoints_are_the_catalog_s_whatever_the_store_has_heard_of() {
    let stale = import("shop/web", vec![direct("east", Tier::Local), direct("west", Tier::Remote)]);
    let addresses = |import: &Import| -> Vec<(String, EndpointId)> {
        let one = |c: &Candidate| match &c.path {
            Path::Direct { id, .. } => (c.cluster.to_string(), id.clone()),
            Path::Gateway { .. } => panic!("one network"),
        };
        import.candidates.iter().map(one).collect()
    };
    let west = ("west".to_owned(), endpoint_id("west"));
    let here = |pods: &[&str]| at_home(&stale, &own(), Some(&Arc::new(shard(pods))), true);
    let replaced = here(&["web-2"]);
    assert_eq!(addresses(&replaced), [("east".to_owned(), endpoint_id("web-2")), west.clone()]);
    assert_eq!(addresses(&here(&[])), [west], "and none is none");
    assert!(Arc::ptr_eq(&at_home(&replaced, &own(), Some(&Arc::new(shard(&["web-2"]))), true), &replaced));
    assert!(
        Arc::ptr_eq(&at_home(&stale, &own(), None, true), &stale),
        "what is not read yet takes nothing away"
    );
    let theirs = import("shop/web", vec![direct("west", Tier::Remote)]);
    let mine = Arc::new(shard(&["web-2"]));
    assert!(
        Arc::ptr_eq(&at_home(&theirs, &own(), Some(&mine), true), &theirs),
        "the store does not count our export"
    );
}

#[test]
fn each_proxy_gets_its_part_and_nothing_when_that_did_not_change() {
    let web = ViewItem::Import(import("shop/web", vec![direct("west", Tier::Remote)]));
    let view = held(1, vec![web.clone(), exported("shop/cart", &["west"]), peer("west")]);
    let mut world = World::new(
        view,
        catalog(&[("shop/cart", shard(&["cart-0", "cart-1"])), ("shop/x", shard(&["x-0"]))]),
    );
    let first = Arc::new(world.make(&Common::default()));
    let (cart, nobody) = (Role::Sidecar(Some(pod("cart-0"))), Role::Sidecar(None));
    let mut sidecar = Told::default();
    let (whole, deletes) = sidecar.tell(&cart, &first);
    let peers = [ItemKey::Peer(name("east")), ItemKey::Peer(name("west"))];
    let mut expected = vec![ItemKey::Outbound(name("shop/web")), ItemKey::Inbound(name("shop/cart"))];
    expected.extend(peers.clone());
    assert_eq!((keys(&whole), deletes), (expected, vec![]));
    let Item::Inbound(inbound) = &whole[1] else { panic!() };
    assert_eq!(inbound.importers, BTreeSet::from([name("east"), name("west")]));
    assert_eq!(inbound.ports[0].targets.len(), 1, "its own pod and no other");
    let mut gateway = Told::default();
    let mut expected = vec![ItemKey::Inbound(name("shop/cart")), ItemKey::Inbound(name("shop/x"))];
    expected.extend(peers);
    assert_eq!(keys(&gateway.tell(&Role::Gateway, &first).0), expected);
    assert_eq!(Told::default().tell(&nobody, &first).0.len(), 3, "a client alone");

    // A later revision with the same content, and a change to another pod.
    world.held = held(2, vec![web, exported("shop/cart", &["west"]), peer("west")]);
    world.catalog =
        catalog(&[("shop/cart", shard(&["cart-0", "cart-1"])), ("shop/x", shard(&["x-0", "x-1"]))]);
    let second = Arc::new(world.make(&first));
    assert_eq!(sidecar.tell(&cart, &second), (vec![], vec![]));
    let (upserts, deletes) = gateway.tell(&Role::Gateway, &second);
    assert_eq!((keys(&upserts), deletes), (vec![ItemKey::Inbound(name("shop/x"))], vec![]));
    assert!(Arc::ptr_eq(
        &first.outbound[&name::<ServiceKey>("shop/web")],
        &second.outbound[&name::<ServiceKey>("shop/web")]
    ));

    // The sidecar's own pod is replaced by another pod, and then returns.
    world.catalog = catalog(&[("shop/cart", shard(&["cart-1"])), ("shop/x", shard(&["x-0"]))]);
    let third = Arc::new(world.make(&second));
    assert_eq!(sidecar.tell(&cart, &third), (vec![], vec![ItemKey::Inbound(name("shop/cart"))]));
    let (upserts, deletes) = sidecar.tell(&cart, &second);
    assert_eq!((keys(&upserts), deletes), (vec![ItemKey::Inbound(name("shop/cart"))], vec![]));

    // Removing an export takes effect immediately, whatever the view says.
    world.catalog = catalog(&[("shop/x", shard(&["x-0"]))]);
    let fourth = Arc::new(world.make(&second));
    assert_eq!(sidecar.tell(&cart, &fourth), (vec![], vec![ItemKey::Inbound(name("shop/cart"))]));
}

#[test]
fn no_proxy_is_told_of_a_stray_endpoint_unless_the_export_is_an_old_one() {
    let mut stray = shard(&["cart-0"]);
    stray.backends.values_mut().for_each(|backend| backend.endpoint.stray = true);
    let targets = |strict: Option<bool>| {
        let status = strict.map(|strict| {
            let ViewItem::Export(mut status) = exported("shop/cart", &["west"]) else { panic!() };
            Arc::make_mut(&mut status).strict = strict;
            ViewItem::Export(status)
        });
        let view = held(1, status.into_iter().collect());
        let common = World::new(view, catalog(&[("shop/cart", stray.clone())])).make(&Common::default());
        let common = Arc::new(common);
        let count = |role: Role| -> usize {
            let (upserts, _) = Told::default().tell(&role, &common);
            let targets = upserts.iter().map(|item| match item {
                Item::Inbound(inbound) => inbound.ports[0].targets.len(),
                Item::Outbound(_) | Item::Entrance(_) | Item::Peer(_) => 0,
            });
            targets.sum()
        };
        [count(Role::Gateway), count(Role::Sidecar(Some(pod("cart-0"))))]
    };
    assert_eq!(targets(None), [0, 0], "the store has not said yet that it is an old one");
    assert_eq!((targets(Some(true)), targets(Some(false))), ([0, 0], [1, 1]));
}

#[test]
fn what_drains_is_served_while_nothing_is_ready() {
    let served = |ready: &[&str], pods: &[&str], pod: Option<&str>| {
        let mut shard = shard(pods);
        for backend in shard.backends.values_mut() {
            let is_ready = ready.iter().any(|pod| backend.endpoint.id == endpoint_id(pod));
            (backend.endpoint.ready, backend.endpoint.draining) = (is_ready, !is_ready);
        }
        let serves = |backend: &Backend| pod.is_none_or(|name| backend.pod == Some(self::pod(name)));
        let inbound = per_proxy::inbound(&name("shop/cart"), &shard, BTreeSet::new(), serves).unwrap();
        inbound.ports[0].targets.iter().filter(|target| target.ready).count()
    };
    let both = ["cart-0", "cart-1"];
    assert_eq!(served(&both, &both, None), 2);
    assert_eq!(served(&["cart-0"], &both, None), 1);
    assert_eq!(served(&[], &both, None), 2);
    assert_eq!(served(&["cart-0"], &both, Some("cart-1")), 1, "whoever comes to this pod means it");
}

fn keys(items: &[Item]) -> Vec<ItemKey> {
    let key = |item: &Item| match item {
        Item::Outbound(o) => ItemKey::Outbound(o.import.service.clone()),
        Item::Entrance(e) => ItemKey::Outbound(e.import.service.clone()),
        Item::Inbound(i) => ItemKey::Inbound(i.service.clone()),
        Item::Peer(p) => ItemKey::Peer(p.name.clone()),
    };
    items.iter().map(key).collect()
}

#[test]
fn a_lane_that_turns_reaches_every_import_behind_it() {
    let items = vec![ViewItem::Import(import("shop/web", vec![direct("west", Tier::Remote)])), peer("west")];
    let mut world = World::new(held(1, items), catalog(&[]));
    let up = world.make(&Common::default());
    world.verdicts = Verdicts::from([(name("west"), (LaneVerdict::Down, None))]);
    let down = world.make(&up);
    assert_eq!(tiers(&down.outbound[&name::<ServiceKey>("shop/web")].import), [("west", Tier::Avoided)]);
    world.verdicts = Verdicts::from([(name("west"), (LaneVerdict::Up, None))]);
    let again = world.make(&down);
    assert_eq!(tiers(&again.outbound[&name::<ServiceKey>("shop/web")].import), [("west", Tier::Remote)]);
}

/// A change to the inputs of the proxy configuration.
#[derive(Debug, Clone)]
enum Step {
    Import(u8, Option<(bool, u8)>),
    Standing(u8, Option<u8>),
    Export(u8, Option<u8>),
    Peer(u8, bool),
    Lane(u8, bool),
}

fn step() -> impl Strategy<Value = Step> {
    let some = |most: u8| proptest::option::of(0..most);
    prop_oneof![
        (0u8..5, proptest::option::of((any::<bool>(), 0u8..3))).prop_map(|(n, made)| Step::Import(n, made)),
        (0u8..5, some(3)).prop_map(|(n, importers)| Step::Standing(n, importers)),
        (0u8..5, some(3)).prop_map(|(n, pods)| Step::Export(n, pods)),
        (0u8..3, any::<bool>()).prop_map(|(n, there)| Step::Peer(n, there)),
        (0u8..3, any::<bool>()).prop_map(|(n, up)| Step::Lane(n, up)),
    ]
}

fn take(world: &mut World, step: Step) {
    let service = |n: u8| format!("shop/s{n}");
    let cluster = |n: u8| format!("west-{n}");
    let mut put = |key: ViewKey, item: Option<ViewItem>| match item {
        Some(item) => drop(world.held.items.insert(key, item)),
        None => drop(world.held.items.remove(&key)),
    };
    match step {
        Step::Import(n, made) => {
            let made = made.map(|(headless, candidates)| {
                let candidates = (0..candidates).map(|n| direct(&cluster(n), Tier::Remote)).collect();
                let mut made = Import::clone(&import(&service(n), candidates));
                if headless {
                    made.service_type = ServiceType::Headless;
                }
                ViewItem::Import(Arc::new(made))
            });
            put(ViewKey::Import(name(&service(n))), made);
        }
        Step::Standing(n, importers) => {
            let made = importers.map(|i| exported(&service(n), &[&cluster(i)]));
            put(ViewKey::Export(name(&service(n))), made);
        }
        Step::Peer(n, there) => put(ViewKey::Peer(name(&cluster(n))), there.then(|| peer(&cluster(n)))),
        Step::Export(n, pods) => {
            let shards = &mut Arc::make_mut(&mut world.catalog).shards;
            match pods {
                Some(pods) => {
                    let pods: Vec<String> = (0..=pods).map(|p| format!("cart-{p}")).collect();
                    let pods: Vec<&str> = pods.iter().map(String::as_str).collect();
                    drop(shards.insert(name(&service(n)), Arc::new(shard(&pods))));
                }
                None => drop(shards.remove(&name::<ServiceKey>(&service(n)))),
            }
        }
        Step::Lane(n, up) => {
            let verdict = if up { LaneVerdict::Up } else { LaneVerdict::Down };
            world.verdicts.insert(name(&cluster(n)), (verdict, None));
        }
    }
    world.held.revision.index += 1;
}

/// A proxy that applies the deltas it receives.
struct Kept {
    role: Role,
    told: Told,
    items: BTreeMap<ItemKey, Item>,
}

impl Kept {
    fn new(role: Role) -> Self {
        Kept { role, told: Told::default(), items: BTreeMap::new() }
    }

    fn tell(&mut self, common: &Arc<Common>) {
        let (upserts, deletes) = self.told.tell(&self.role, common);
        for item in upserts {
            let key = keys(std::slice::from_ref(&item)).remove(0);
            assert_ne!(self.items.insert(key, item.clone()), Some(item), "what did not change is not told");
        }
        for key in deletes {
            assert!(self.items.remove(&key).is_some(), "{key:?} was never told");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// `ConfigTestState::build` compares incremental and full builds. This also compares the proxies' state, including slow
    /// proxies that skip versions.
    #[test]
    fn whatever_changes_every_proxy_ends_up_with_its_whole_part(
        steps in proptest::collection::vec((step(), any::<bool>()), 1..24),
    ) {
        let roles = [Role::Gateway, Role::Sidecar(None), Role::Sidecar(Some(pod("cart-1")))];
        let mut world = World::new(held(1, vec![]), catalog(&[]));
        let mut common = Arc::new(Common::default());
        let mut proxies = roles.clone().map(Kept::new);
        for (step, told) in steps {
            take(&mut world, step);
            common = Arc::new(world.make(&common));
            if told {
                proxies.iter_mut().for_each(|proxy| proxy.tell(&common));
            }
        }
        for (mut proxy, role) in proxies.into_iter().zip(roles) {
            proxy.tell(&common);
            let mut anew = Kept::new(role);
            anew.tell(&common);
            prop_assert_eq!(proxy.items, anew.items);
        }
    }
}
