//! An incrementally updated zone equals one built from scratch.

use super::*;
use proptest::prelude::*;

/// A change to the zone's inputs.
#[derive(Debug, Clone)]
enum ZoneTestStep {
    /// Sets or deletes an import.
    Import(u8, Option<(bool, u8)>),
    /// A namespace is created or deleted.
    Namespace(u8),
    /// An import's address changes or is removed.
    Address(u8, Option<u8>),
}

fn step() -> impl Strategy<Value = ZoneTestStep> {
    prop_oneof![
        4 => (0u8..8, proptest::option::of((any::<bool>(), 0u8..3))).prop_map(|(at, what)| ZoneTestStep::Import(at, what)),
        1 => (0u8..2).prop_map(ZoneTestStep::Namespace),
        2 => (0u8..8, proptest::option::of(0u8..3)).prop_map(|(at, what)| ZoneTestStep::Address(at, what)),
    ]
}

fn key(at: u8) -> ServiceKey {
    name(&format!("ns-{}/svc-{at}", at % 2))
}

fn candidates(count: u8) -> Vec<Candidate> {
    (0..count).map(|n| direct("west", None, &format!("10.2.0.{n}"))).collect()
}

#[derive(Default)]
struct ZoneTestState {
    common: SharedProxyConfig,
    interest: BTreeSet<sealane_core::name::Namespace>,
}

impl ZoneTestState {
    fn apply(&mut self, step: &ZoneTestStep) {
        match step {
            ZoneTestStep::Import(at, None) => drop(self.common.outbound.remove(&key(*at))),
            ZoneTestStep::Import(at, Some((headless, count))) => {
                let kind = if *headless { ServiceType::Headless } else { ServiceType::ClusterSetIp };
                let (service, address) = (key(*at).to_string(), format!("127.9.0.{count}"));
                let (key, value) = outbound(&service, kind, ports(), candidates(*count), &[&address]);
                self.common.outbound.insert(key, value);
            }
            ZoneTestStep::Namespace(at) => {
                let namespace = name(&format!("ns-{at}"));
                if !self.interest.remove(&namespace) {
                    self.interest.insert(namespace);
                }
            }
            ZoneTestStep::Address(at, what) => {
                if let Some(outbound) = self.common.outbound.get_mut(&key(*at)) {
                    let addresses = what.map(|last| IpAddr::from([10, 96, 0, last])).into_iter().collect();
                    let assigned = AssignedAddresses::provisional(addresses);
                    *outbound =
                        Arc::new(OutboundService::of(outbound.import.clone(), assigned, outbound.traffic));
                }
            }
        }
    }

    fn common(&self) -> Arc<SharedProxyConfig> {
        let mut common = self.common.clone();
        let interest = Arc::new(self.interest.clone());
        common.catalog = Arc::new(LocalCatalog { interest, ..LocalCatalog::default() });
        Arc::new(common)
    }
}

fn entries(zone: &DnsZone) -> Vec<Option<ZoneEntry>> {
    (0..8).map(|at| zone.entry(&key(at)).map(|e| ZoneEntry::clone(e))).collect()
}

proptest! {
    #[test]
    fn incremental_zone_matches_full_rebuild(
        steps in proptest::collection::vec((step(), any::<bool>()), 0..60)
    ) {
        let mut world = ZoneTestState::default();
        let mut zone = DnsZone::new(world.common(), &[]);
        for (step, check_now) in steps {
            world.apply(&step);
            if check_now {
                zone = zone.next(world.common());
                let anew = DnsZone::new(world.common(), &[]);
                prop_assert_eq!(entries(&zone), entries(&anew));
                prop_assert_eq!(zone.len(), anew.len());
            }
        }
    }
}

/// The DNS zone is published once its inputs are loaded, and is then updated when they change.
#[tokio::test]
async fn zone_updater_waits_for_inputs_and_tracks_them() {
    let (sender, common) = watch::channel(None);
    let (zone_sender, mut zone) = watch::channel(None);
    let (told, stop) = (watch::Sender::default(), CancellationToken::new());
    let (proxies_reconnected, published) =
        (CancellationToken::new(), watch::Sender::new(ImportAddresses::new()));
    let task = tokio::spawn(run_zone_updater(
        ZoneInputs {
            common,
            nameservers: vec![],
            proxies_reconnected: proxies_reconnected.clone(),
            published: published.subscribe(),
        },
        zone_sender,
        told,
        stop.clone(),
    ));
    tokio::task::yield_now().await;
    assert!(zone.borrow().is_none(), "nothing is known");
    let with = |addresses: &[&str]| {
        let cart = outbound("shop/cart", ServiceType::ClusterSetIp, ports(), vec![], addresses);
        let pets = vec![direct("west", Some("pet-0"), "10.2.0.1")];
        super::common(&["shop"], vec![cart, outbound("shop/pets", ServiceType::Headless, ports(), pets, &[])])
    };
    let question = "cart.shop.svc.clusterset.local A";
    let answer =
        |zone: &watch::Receiver<Option<Arc<DnsZone>>>| ask(zone.borrow().as_ref().unwrap(), question);
    sender.send_replace(Some(with(&[])));
    zone.changed().await.unwrap();
    assert_eq!(answer(&zone), "ServFail");
    published.send_modify(|imports| drop(imports.insert(name("shop/cart"), Arc::default())));
    sender.send_replace(Some(with(&["10.96.0.7"])));
    zone.changed().await.unwrap();
    assert_eq!(answer(&zone), "NoError\nan cart.shop.svc.clusterset.local. A 10.96.0.7");

    // An import that was exported during the agent's outage resolves only after the proxies are back.
    let questions = ["pets.shop.svc.clusterset.local A", "pet-0.west.pets.shop.svc.clusterset.local A"];
    assert_eq!(questions.map(|question| ask(zone.borrow().as_ref().unwrap(), question)), ["ServFail"; 2]);
    proxies_reconnected.cancel();
    zone.changed().await.unwrap();
    assert!(
        questions.iter().all(|question| ask(zone.borrow().as_ref().unwrap(), question).ends_with("10.2.0.1"))
    );
    stop.cancel();
    task.await.unwrap();
}
