use super::*;
use sealane_agent_model::ip_allocator::Addresses;
use sealane_agent_model::proxy_config::Given;
use sealane_agent_model::proxy_config::testing::{catalog, direct, held, import, name, own};
use sealane_agent_sink::kubernetes::ImportAddresses;
use sealane_core::model::service::Tier;
use sealane_core::view::ViewItem;

type Told = watch::Receiver<Option<Arc<Common>>>;

/// Builds a view that imports the given services, each from one cluster.
fn imports(index: u64, services: &[(&str, &str)]) -> Arc<Held> {
    let item = |(service, cluster): &(&str, &str)| {
        ViewItem::Import(import(service, vec![direct(cluster, Tier::Remote)]))
    };
    Arc::new(held(index, services.iter().map(item).collect()))
}

/// Waits until the proxy configuration has `service` from `cluster`, with or without an address.
async fn until(told: &mut Told, service: &str, cluster: &str, addressed: bool) {
    let key: ServiceKey = name(service);
    let has = |common: &Option<Arc<Common>>| {
        let outbound = common.as_ref().and_then(|common| common.outbound.get(&key));
        outbound.is_some_and(|outbound| {
            let from = outbound.import.candidates[0].cluster.as_str();
            from == cluster && outbound.addresses.is_empty() != addressed
        })
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), told.wait_for(has)).await;
    assert!(matches!(waited, Ok(Ok(_))), "{service} of {cluster}");
}

/// All inputs of the proxy configuration except the view.
struct Known {
    roots: watch::Sender<Published>,
    catalog: watch::Sender<Option<Arc<Catalog>>>,
    verdicts: watch::Sender<Arc<Verdicts>>,
    doors: watch::Sender<Arc<Doors>>,
    outside: watch::Sender<Outside>,
    outcome: watch::Sender<Outcome>,
}

impl Known {
    fn new() -> Self {
        Known {
            roots: watch::Sender::new(Published { bundle: own().bundle, matters: false }),
            catalog: watch::Sender::new(Some(catalog(&[]))),
            verdicts: watch::Sender::default(),
            doors: watch::Sender::default(),
            outside: watch::Sender::new(Some(vec![])),
            outcome: watch::Sender::default(),
        }
    }

    fn inputs(&self, view: &watch::Sender<Arc<Held>>) -> CommonInputs {
        CommonInputs {
            own: Arc::new(own()),
            roots: self.roots.subscribe(),
            outside: self.outside.subscribe(),
            held: view.subscribe(),
            catalog: self.catalog.subscribe(),
            verdicts: self.verdicts.subscribe(),
            doors: self.doors.subscribe(),
            outcome: self.outcome.subscribe(),
        }
    }
}

#[tokio::test]
async fn proxies_are_told_nothing_before_the_addresses_of_imports_were_read() {
    let (known, view) = (Known::new(), watch::Sender::new(imports(1, &[("shop/web", "west")])));
    known.outcome.send_modify(|outcome| outcome.addresses_awaited = true);
    let (assigned, common) = (watch::Sender::new(ImportAddresses::new()), watch::Sender::default());
    let mut told: Told = common.subscribe();
    let addressing = Addressing::cluster(assigned.subscribe());
    tokio::spawn(make_common(known.inputs(&view), addressing, common, CancellationToken::new()));
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(told.borrow().is_none());
    let given = Given::so_far(vec!["10.96.0.7".parse().unwrap()]);
    assigned.send_modify(|assigned| drop(assigned.insert(name("shop/web"), Arc::new(given))));
    known.outcome.send_modify(|outcome| outcome.addresses_awaited = false);
    until(&mut told, "shop/web", "west", true).await;
}

#[tokio::test(start_paused = true)]
async fn while_the_disk_is_full_changes_reach_proxies_and_new_imports_are_told_to_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("state");
    std::fs::create_dir(&place).unwrap();
    let range = "127.9.0.0/24".parse().unwrap();
    let addresses = Addresses::open(&place.join("addresses.json"), range).unwrap();
    let view = watch::Sender::new(imports(1, &[("shop/web", "west")]));
    let known = Known::new();
    let troubles: watch::Sender<Arc<BTreeMap<ServiceKey, String>>> = watch::Sender::default();
    let common = watch::Sender::default();
    let mut told: Told = common.subscribe();
    let addressing = Addressing::Own(addresses, troubles.clone());
    tokio::spawn(make_common(known.inputs(&view), addressing, common, CancellationToken::new()));
    until(&mut told, "shop/web", "west", true).await;

    // Simulate a full disk: no file can be created.
    std::fs::remove_dir_all(&place).unwrap();
    view.send_replace(imports(2, &[("shop/web", "north"), ("shop/new", "west")]));
    until(&mut told, "shop/web", "north", true).await;
    until(&mut told, "shop/new", "west", false).await;
    assert_eq!(troubles.borrow().keys().collect::<Vec<_>>(), [&name::<ServiceKey>("shop/new")]);

    std::fs::create_dir(&place).unwrap();
    until(&mut told, "shop/new", "west", true).await;
    assert!(troubles.borrow().is_empty());
}
