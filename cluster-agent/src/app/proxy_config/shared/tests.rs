use super::*;
use sealane_agent_model::ip_allocator::AddressAllocator;
use sealane_agent_model::proxy_config::AssignedAddresses;
use sealane_agent_model::proxy_config::testing::{catalog, direct, held, import, name, own};
use sealane_agent_sink::kubernetes::ImportAddresses;
use sealane_core::model::service::Tier;
use sealane_core::name::ServiceKey;
use sealane_core::view::ViewItem;
use std::collections::BTreeMap;

type SharedConfigReceiver = watch::Receiver<Option<Arc<SharedProxyConfig>>>;

/// Builds a view that imports the given services, each from one cluster.
fn imports(index: u64, services: &[(&str, &str)]) -> Arc<CachedView> {
    let item = |(service, cluster): &(&str, &str)| {
        ViewItem::Import(import(service, vec![direct(cluster, Tier::Remote)]))
    };
    Arc::new(held(index, services.iter().map(item).collect()))
}

/// Waits until the proxy configuration imports `service` from `cluster`. `addressed` says whether the import must have an
/// address or must have none.
async fn until(receiver: &mut SharedConfigReceiver, service: &str, cluster: &str, addressed: bool) {
    let key: ServiceKey = name(service);
    let has = |common: &Option<Arc<SharedProxyConfig>>| {
        let outbound = common.as_ref().and_then(|common| common.outbound.get(&key));
        outbound.is_some_and(|outbound| {
            let from = outbound.import.candidates[0].cluster.as_str();
            from == cluster && outbound.addresses.is_empty() != addressed
        })
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), receiver.wait_for(has)).await;
    assert!(matches!(waited, Ok(Ok(_))), "{service} of {cluster}");
}

/// The senders for all inputs of the proxy configuration, except the view of the federation.
struct TestConfigSenders {
    roots: watch::Sender<PublishedRoots>,
    catalog: watch::Sender<Option<Arc<LocalCatalog>>>,
    verdicts: watch::Sender<Arc<LaneVerdicts>>,
    foreign: watch::Sender<Option<Arc<ForeignConfig>>>,
    gateway_ports: watch::Sender<Arc<GatewayPortMap>>,
    outside: watch::Sender<ExternalGatewayAddresses>,
    outcome: watch::Sender<SinkStatus>,
}

impl TestConfigSenders {
    fn new() -> Self {
        TestConfigSenders {
            roots: watch::Sender::new(PublishedRoots { bundle: own().bundle, track_holders: false }),
            catalog: watch::Sender::new(Some(catalog(&[]))),
            verdicts: watch::Sender::default(),
            foreign: watch::Sender::new(Some(Arc::default())),
            gateway_ports: watch::Sender::default(),
            outside: watch::Sender::new(Some(vec![])),
            outcome: watch::Sender::default(),
        }
    }

    fn inputs(&self, view: &watch::Sender<Arc<CachedView>>) -> SharedConfigInputs {
        SharedConfigInputs {
            own: Arc::new(own()),
            roots: self.roots.subscribe(),
            external_addresses: self.outside.subscribe(),
            cached_view: view.subscribe(),
            catalog: self.catalog.subscribe(),
            verdicts: self.verdicts.subscribe(),
            foreign: self.foreign.subscribe(),
            gateway_ports: self.gateway_ports.subscribe(),
            outcome: self.outcome.subscribe(),
        }
    }
}

#[tokio::test]
async fn no_proxy_config_before_import_addresses_are_loaded() {
    let (senders, view) = (TestConfigSenders::new(), watch::Sender::new(imports(1, &[("shop/web", "west")])));
    senders.outcome.send_modify(|outcome| outcome.addresses_pending = true);
    let (assigned, common) = (watch::Sender::new(ImportAddresses::new()), watch::Sender::default());
    let mut receiver: SharedConfigReceiver = common.subscribe();
    let addressing = AddressSource::cluster(assigned.subscribe());
    tokio::spawn(run_shared_config_builder(
        senders.inputs(&view),
        addressing,
        common,
        CancellationToken::new(),
    ));
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(receiver.borrow().is_none());
    let addresses = AssignedAddresses::provisional(vec!["10.96.0.7".parse().unwrap()]);
    assigned.send_modify(|assigned| drop(assigned.insert(name("shop/web"), Arc::new(addresses))));
    senders.outcome.send_modify(|outcome| outcome.addresses_pending = false);
    until(&mut receiver, "shop/web", "west", true).await;
}

#[tokio::test(start_paused = true)]
async fn full_disk_still_updates_proxies_and_reports_new_imports() {
    let directory = tempfile::tempdir().unwrap();
    let state_dir = directory.path().join("state");
    std::fs::create_dir(&state_dir).unwrap();
    let range = "127.9.0.0/24".parse().unwrap();
    let addresses = AddressAllocator::open(&state_dir.join("addresses.json"), range).unwrap();
    let view = watch::Sender::new(imports(1, &[("shop/web", "west")]));
    let senders = TestConfigSenders::new();
    let troubles: watch::Sender<Arc<BTreeMap<ServiceKey, String>>> = watch::Sender::default();
    let common = watch::Sender::default();
    let mut receiver: SharedConfigReceiver = common.subscribe();
    let addressing = AddressSource::LocalRange(addresses, troubles.clone());
    tokio::spawn(run_shared_config_builder(
        senders.inputs(&view),
        addressing,
        common,
        CancellationToken::new(),
    ));
    until(&mut receiver, "shop/web", "west", true).await;

    // Simulate a full disk: no file can be created.
    std::fs::remove_dir_all(&state_dir).unwrap();
    view.send_replace(imports(2, &[("shop/web", "north"), ("shop/new", "west")]));
    until(&mut receiver, "shop/web", "north", true).await;
    until(&mut receiver, "shop/new", "west", false).await;
    assert_eq!(troubles.borrow().keys().collect::<Vec<_>>(), [&name::<ServiceKey>("shop/new")]);

    std::fs::create_dir(&state_dir).unwrap();
    until(&mut receiver, "shop/new", "west", true).await;
    assert!(troubles.borrow().is_empty());
}
