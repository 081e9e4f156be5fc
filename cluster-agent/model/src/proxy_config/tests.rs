use super::testing::peer;
use super::testing::*;
use super::*;
use crate::catalog::{ExportBackend, endpoint_id};
use proptest::prelude::*;
use sealane_core::model::service::Tier;
use sealane_core::state::LaneVerdict;
use sealane_core::view::{Candidate, CandidateRoute};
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
        |edge| LaneVerdicts::from([(name("edge"), (edge, None)), (name("east"), (LaneVerdict::Down, None))]);
    let avoided = apply_lane_verdicts(&start, &verdicts(LaneVerdict::Down));
    let expected = [("east", Tier::Local), ("west", Tier::Remote), ("edge", Tier::Avoided)];
    assert_eq!(tiers(&avoided), expected, "and local ones are local whatever a probe says");
    assert_eq!(apply_lane_verdicts(&avoided, &verdicts(LaneVerdict::Up)), start);
    assert!(
        Arc::ptr_eq(&apply_lane_verdicts(&start, &LaneVerdicts::new()), &start),
        "nothing known changes nothing"
    );
}

#[test]
fn invalid_field_does_not_drop_the_rest_of_an_import() {
    let tidied = |protocol: &str, seconds: u32| {
        let mut web = Import::clone(&import("shop/web", vec![direct("west", Tier::Remote)]));
        web.ports[0].app_protocol = Some(protocol.to_owned());
        web.session_affinity_timeout_s = Some(seconds);
        let made =
            OutboundService::of(Arc::new(web), AssignedAddresses::default(), TrafficPolicy::Local).import;
        assert_eq!((made.ports.len(), made.candidates.len()), (1, 1));
        (made.ports[0].app_protocol.clone(), made.session_affinity_timeout_s)
    };
    assert_eq!(tidied("https", 10), (Some("https".to_owned()), Some(10)));
    assert_eq!(tidied("my protocol", 0), (None, None));
}

#[test]
fn local_endpoints_come_from_the_catalog_not_the_view() {
    let stale = import("shop/web", vec![direct("east", Tier::Local), direct("west", Tier::Remote)]);
    let addresses = |import: &Import| -> Vec<(String, EndpointId)> {
        let one = |c: &Candidate| match &c.path {
            CandidateRoute::Direct { id, .. } => (c.cluster.to_string(), id.clone()),
            CandidateRoute::Gateway { .. } => panic!("one network"),
        };
        import.candidates.iter().map(one).collect()
    };
    let west = ("west".to_owned(), endpoint_id("west"));
    let here = |pods: &[&str]| with_local_endpoints(&stale, &own(), Some(&Arc::new(shard(pods))), true);
    let replaced = here(&["web-2"]);
    assert_eq!(addresses(&replaced), [("east".to_owned(), endpoint_id("web-2")), west.clone()]);
    assert_eq!(addresses(&here(&[])), [west], "and none is none");
    assert!(Arc::ptr_eq(
        &with_local_endpoints(&replaced, &own(), Some(&Arc::new(shard(&["web-2"]))), true),
        &replaced
    ));
    assert!(
        Arc::ptr_eq(&with_local_endpoints(&stale, &own(), None, true), &stale),
        "what is not read yet takes nothing away"
    );
    let theirs = import("shop/web", vec![direct("west", Tier::Remote)]);
    let mine = Arc::new(shard(&["web-2"]));
    assert!(
        Arc::ptr_eq(&with_local_endpoints(&theirs, &own(), Some(&mine), true), &theirs),
        "the store does not count our export"
    );
}

#[test]
fn each_proxy_gets_its_part_and_nothing_when_that_did_not_change() {
    let web = ViewItem::Import(import("shop/web", vec![direct("west", Tier::Remote)]));
    let view = held(1, vec![web.clone(), exported("shop/cart", &["west"]), peer("west")]);
    let mut world = ConfigTestState::new(
        view,
        catalog(&[("shop/cart", shard(&["cart-0", "cart-1"])), ("shop/x", shard(&["x-0"]))]),
    );
    let first = Arc::new(world.build(&SharedProxyConfig::default()));
    let (cart, nobody) = (ProxyConfigRole::Sidecar(Some(pod("cart-0"))), ProxyConfigRole::Sidecar(None));
    let mut sidecar = SentProxyConfig::default();
    let (whole, deletes) = sidecar.next_delta(&cart, &first);
    let peers = [ProxyConfigItemKey::Peer(name("east")), ProxyConfigItemKey::Peer(name("west"))];
    let mut expected =
        vec![ProxyConfigItemKey::Outbound(name("shop/web")), ProxyConfigItemKey::Inbound(name("shop/cart"))];
    expected.extend(peers.clone());
    assert_eq!((keys(&whole), deletes), (expected, vec![]));
    let ProxyConfigItem::Inbound(inbound) = &whole[1] else { panic!() };
    assert_eq!(inbound.importers, BTreeSet::from([name("east"), name("west")]));
    assert_eq!(inbound.ports[0].targets.len(), 1, "its own pod and no other");
    let mut gateway = SentProxyConfig::default();
    let mut expected =
        vec![ProxyConfigItemKey::Inbound(name("shop/cart")), ProxyConfigItemKey::Inbound(name("shop/x"))];
    expected.extend(peers);
    assert_eq!(keys(&gateway.next_delta(&ProxyConfigRole::Gateway, &first).0), expected);
    assert_eq!(SentProxyConfig::default().next_delta(&nobody, &first).0.len(), 3, "a client alone");

    // The sidecar gets no configuration delta if only the view's revision and an unrelated pod change.
    world.held = held(2, vec![web, exported("shop/cart", &["west"]), peer("west")]);
    world.catalog =
        catalog(&[("shop/cart", shard(&["cart-0", "cart-1"])), ("shop/x", shard(&["x-0", "x-1"]))]);
    let second = Arc::new(world.build(&first));
    assert_eq!(sidecar.next_delta(&cart, &second), (vec![], vec![]));
    let (upserts, deletes) = gateway.next_delta(&ProxyConfigRole::Gateway, &second);
    assert_eq!((keys(&upserts), deletes), (vec![ProxyConfigItemKey::Inbound(name("shop/x"))], vec![]));
    assert!(Arc::ptr_eq(
        &first.outbound[&name::<ServiceKey>("shop/web")],
        &second.outbound[&name::<ServiceKey>("shop/web")]
    ));

    // The sidecar's inbound service is deleted when its pod stops backing the service, and is sent again when the pod
    // returns.
    world.catalog = catalog(&[("shop/cart", shard(&["cart-1"])), ("shop/x", shard(&["x-0"]))]);
    let third = Arc::new(world.build(&second));
    assert_eq!(
        sidecar.next_delta(&cart, &third),
        (vec![], vec![ProxyConfigItemKey::Inbound(name("shop/cart"))])
    );
    let (upserts, deletes) = sidecar.next_delta(&cart, &second);
    assert_eq!((keys(&upserts), deletes), (vec![ProxyConfigItemKey::Inbound(name("shop/cart"))], vec![]));

    // Removing a local export removes it from the proxy's configuration immediately, even if the view from the servers still
    // lists it.
    world.catalog = catalog(&[("shop/x", shard(&["x-0"]))]);
    let fourth = Arc::new(world.build(&second));
    assert_eq!(
        sidecar.next_delta(&cart, &fourth),
        (vec![], vec![ProxyConfigItemKey::Inbound(name("shop/cart"))])
    );
}

#[test]
fn stray_endpoints_are_sent_only_for_legacy_exports() {
    let mut stray = shard(&["cart-0"]);
    stray.backends.values_mut().for_each(|backend| backend.endpoint.stray = true);
    let targets = |strict: Option<bool>| {
        let status = strict.map(|strict| {
            let ViewItem::Export(mut status) = exported("shop/cart", &["west"]) else { panic!() };
            Arc::make_mut(&mut status).strict = strict;
            ViewItem::Export(status)
        });
        let view = held(1, status.into_iter().collect());
        let common = ConfigTestState::new(view, catalog(&[("shop/cart", stray.clone())]))
            .build(&SharedProxyConfig::default());
        let common = Arc::new(common);
        let count = |role: ProxyConfigRole| -> usize {
            let (upserts, _) = SentProxyConfig::default().next_delta(&role, &common);
            let targets = upserts.iter().map(|item| match item {
                ProxyConfigItem::Inbound(inbound) => inbound.ports[0].targets.len(),
                ProxyConfigItem::Outbound(_)
                | ProxyConfigItem::GatewayImport(_)
                | ProxyConfigItem::Peer(_) => 0,
            });
            targets.sum()
        };
        [count(ProxyConfigRole::Gateway), count(ProxyConfigRole::Sidecar(Some(pod("cart-0"))))]
    };
    assert_eq!(targets(None), [0, 0], "the store has not said yet that it is an old one");
    assert_eq!((targets(Some(true)), targets(Some(false))), ([0, 0], [1, 1]));
}

#[test]
fn draining_endpoints_are_served_while_none_is_ready() {
    let served = |ready: &[&str], pods: &[&str], pod: Option<&str>| {
        let mut shard = shard(pods);
        for backend in shard.backends.values_mut() {
            let is_ready = ready.iter().any(|pod| backend.endpoint.id == endpoint_id(pod));
            (backend.endpoint.ready, backend.endpoint.draining) = (is_ready, !is_ready);
        }
        let serves = |backend: &ExportBackend| pod.is_none_or(|name| backend.pod == Some(self::pod(name)));
        let inbound = per_proxy::inbound(&name("shop/cart"), &shard, BTreeSet::new(), serves).unwrap();
        inbound.ports[0].targets.iter().filter(|target| target.ready).count()
    };
    let both = ["cart-0", "cart-1"];
    assert_eq!(served(&both, &both, None), 2);
    assert_eq!(served(&["cart-0"], &both, None), 1);
    assert_eq!(served(&[], &both, None), 2);
    assert_eq!(served(&["cart-0"], &both, Some("cart-1")), 1, "a caller that dials this pod is served");
}

fn keys(items: &[ProxyConfigItem]) -> Vec<ProxyConfigItemKey> {
    let key = |item: &ProxyConfigItem| match item {
        ProxyConfigItem::Outbound(o) => ProxyConfigItemKey::Outbound(o.import.service.clone()),
        ProxyConfigItem::GatewayImport(e) => ProxyConfigItemKey::Outbound(e.import.service.clone()),
        ProxyConfigItem::Inbound(i) => ProxyConfigItemKey::Inbound(i.service.clone()),
        ProxyConfigItem::Peer(p) => ProxyConfigItemKey::Peer(p.name.clone()),
    };
    items.iter().map(key).collect()
}

#[test]
fn lane_change_updates_every_import_behind_it() {
    let items = vec![ViewItem::Import(import("shop/web", vec![direct("west", Tier::Remote)])), peer("west")];
    let mut world = ConfigTestState::new(held(1, items), catalog(&[]));
    let up = world.build(&SharedProxyConfig::default());
    world.verdicts = LaneVerdicts::from([(name("west"), (LaneVerdict::Down, None))]);
    let down = world.build(&up);
    assert_eq!(tiers(&down.outbound[&name::<ServiceKey>("shop/web")].import), [("west", Tier::Avoided)]);
    world.verdicts = LaneVerdicts::from([(name("west"), (LaneVerdict::Up, None))]);
    let again = world.build(&down);
    assert_eq!(tiers(&again.outbound[&name::<ServiceKey>("shop/web")].import), [("west", Tier::Remote)]);
}

/// A change to the inputs of the proxy configuration.
#[derive(Debug, Clone)]
enum ConfigTestStep {
    Import(u8, Option<(bool, u8)>),
    Standing(u8, Option<u8>),
    Export(u8, Option<u8>),
    Peer(u8, bool),
    Lane(u8, bool),
}

fn step() -> impl Strategy<Value = ConfigTestStep> {
    let some = |max: u8| proptest::option::of(0..max);
    prop_oneof![
        (0u8..5, proptest::option::of((any::<bool>(), 0u8..3)))
            .prop_map(|(n, made)| ConfigTestStep::Import(n, made)),
        (0u8..5, some(3)).prop_map(|(n, importers)| ConfigTestStep::Standing(n, importers)),
        (0u8..5, some(3)).prop_map(|(n, pods)| ConfigTestStep::Export(n, pods)),
        (0u8..3, any::<bool>()).prop_map(|(n, there)| ConfigTestStep::Peer(n, there)),
        (0u8..3, any::<bool>()).prop_map(|(n, up)| ConfigTestStep::Lane(n, up)),
    ]
}

fn apply_step(world: &mut ConfigTestState, step: ConfigTestStep) {
    let service = |n: u8| format!("shop/s{n}");
    let cluster = |n: u8| format!("west-{n}");
    let mut put = |key: ViewKey, item: Option<ViewItem>| match item {
        Some(item) => drop(world.held.items.insert(key, item)),
        None => drop(world.held.items.remove(&key)),
    };
    match step {
        ConfigTestStep::Import(n, made) => {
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
        ConfigTestStep::Standing(n, importers) => {
            let made = importers.map(|i| exported(&service(n), &[&cluster(i)]));
            put(ViewKey::Export(name(&service(n))), made);
        }
        ConfigTestStep::Peer(n, there) => {
            put(ViewKey::Peer(name(&cluster(n))), there.then(|| peer(&cluster(n))))
        }
        ConfigTestStep::Export(n, pods) => {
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
        ConfigTestStep::Lane(n, up) => {
            let verdict = if up { LaneVerdict::Up } else { LaneVerdict::Down };
            world.verdicts.insert(name(&cluster(n)), (verdict, None));
        }
    }
    world.held.revision.index += 1;
}

/// A proxy that applies the deltas it receives.
struct FakeProxy {
    role: ProxyConfigRole,
    sent: SentProxyConfig,
    items: BTreeMap<ProxyConfigItemKey, ProxyConfigItem>,
}

impl FakeProxy {
    fn new(role: ProxyConfigRole) -> Self {
        FakeProxy { role, sent: SentProxyConfig::default(), items: BTreeMap::new() }
    }

    fn sync(&mut self, common: &Arc<SharedProxyConfig>) {
        let (upserts, deletes) = self.sent.next_delta(&self.role, common);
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
    /// Checks that applying the deltas gives each proxy its full configuration, even a slow proxy that skips versions.
    /// `ConfigTestState::build` also compares incremental and full builds.
    #[test]
    fn deltas_converge_to_each_proxys_full_config(
        steps in proptest::collection::vec((step(), any::<bool>()), 1..24),
    ) {
        let roles = [ProxyConfigRole::Gateway, ProxyConfigRole::Sidecar(None), ProxyConfigRole::Sidecar(Some(pod("cart-1")))];
        let mut world = ConfigTestState::new(held(1, vec![]), catalog(&[]));
        let mut common = Arc::new(SharedProxyConfig::default());
        let mut proxies = roles.clone().map(FakeProxy::new);
        for (step, deliver) in steps {
            apply_step(&mut world, step);
            common = Arc::new(world.build(&common));
            if deliver {
                proxies.iter_mut().for_each(|proxy| proxy.sync(&common));
            }
        }
        for (mut proxy, role) in proxies.into_iter().zip(roles) {
            proxy.sync(&common);
            let mut anew = FakeProxy::new(role);
            anew.sync(&common);
            prop_assert_eq!(proxy.items, anew.items);
        }
    }
}
