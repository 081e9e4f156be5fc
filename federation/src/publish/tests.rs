use super::*;
use sealane_core::command::{Action, AdminAction, CatalogChange, Command};
use sealane_core::compute::compute;
use sealane_core::identity::{FederationId, InstanceId, Principal, SessionId};
use sealane_core::model::service::{Export, InvalidExportReason};
use sealane_core::name::{ClusterName, Namespace, ServiceAccount, ServiceKey, TrustDomain};
use sealane_core::state::{CatalogLimits, NamespaceGrant, TokenScope};
use sealane_core::time::Millis;
use sealane_core::view::ViewItem;
use sealane_federation_consensus::state_machine::StateMachine;
use sealane_proto::Wire;
use sealane_proto::federation::v1 as pb;

/// A test fixture: a state machine driven by commands, and its view publisher.
struct PublisherFixture {
    machine: FederationMachine,
    publisher: ViewPublisher,
    index: u64,
    sequences: BTreeMap<u64, u64>,
}

impl PublisherFixture {
    fn new(clusters: u64) -> Self {
        let machine = FederationMachine::restore(std::iter::empty()).unwrap();
        let publisher = ViewPublisher::new(machine.clone());
        let mut bench = PublisherFixture { machine, publisher, index: 0, sequences: BTreeMap::new() };
        let trust_domain = TrustDomain::parse("fed").unwrap();
        bench.apply(
            None,
            Action::Found {
                federation: FederationId([1; 16]),
                trust_domain,
                limits: CatalogLimits::default(),
            },
        );
        (1..=clusters).for_each(|n| bench.join(n));
        bench.publish();
        bench
    }

    fn apply(&mut self, principal: Option<Principal>, action: Action) {
        self.index += 1;
        let command = Command { min_version: 1, at: Millis(self.index), principal, action };
        self.machine.apply(self.index, 1, &command.encode()).unwrap();
    }

    fn publish(&self) {
        self.publisher.advance(self.machine.clone());
    }

    fn name(n: u64) -> ClusterName {
        ClusterName::parse(&format!("c{n}")).unwrap()
    }

    fn join(&mut self, n: u64) {
        let byte = u8::try_from(n).unwrap();
        let trust_domain = TrustDomain::parse(&format!("c{n}.fed")).unwrap();
        let scope = TokenScope::Cluster {
            identities: NamespaceGrant::all(),
            name: Self::name(n),
            trust_domain,
            exports: NamespaceGrant::all(),
            imports: NamespaceGrant::all(),
        };
        let action = AdminAction::CreateToken { hash: [byte; 32], scope, expires: Millis(u64::MAX) };
        self.admin(byte, action);
        self.apply(None, Action::Join { token: [byte; 32], key: [byte; 32], not_after: Millis(u64::MAX) });
        let (cluster, session, instance) = (ClusterId(n), SessionId([byte; 16]), InstanceId([byte; 16]));
        self.apply(
            Some(Principal::Agent(Self::name(n))),
            Action::OpenSession { cluster, session, instance, uid: None, resume: None },
        );
        self.write(n, CatalogChange::PutInterest { namespaces: [Namespace::parse("shop").unwrap()].into() });
    }

    fn admin(&mut self, key: u8, action: AdminAction) {
        let admin = Principal::Admin(ServiceAccount::parse("root").unwrap());
        self.apply(Some(admin), Action::Admin { key: [key; 16], action });
    }

    fn write(&mut self, n: u64, change: CatalogChange) {
        let sequence = self.sequences.entry(n).or_default();
        *sequence += 1;
        let (cluster, session) = (ClusterId(n), SessionId([u8::try_from(n).unwrap(); 16]));
        let action = Action::Catalog { cluster, session, sequence: *sequence, changes: vec![change] };
        self.apply(Some(Principal::Agent(Self::name(n))), action);
    }

    fn export(&mut self, n: u64, service: &str) {
        let export =
            Export { spec: Err(InvalidExportReason::NoService), importers: None, created: Millis(0) };
        let service = ServiceKey::parse(service).unwrap();
        self.write(n, CatalogChange::PutExport { service, export });
    }

    fn computed_view(&self, n: u64) -> BTreeMap<ViewKey, ViewItem> {
        compute(&self.machine.state, ClusterId(n)).0.items
    }
}

/// Applies all pending messages of a watcher to its items.
fn drain(watcher: &mut ViewSubscription, items: &mut BTreeMap<ViewKey, ViewItem>) {
    while let Some(kind) = watcher.pull().unwrap() {
        let Kind::Delta(delta) = kind else { continue };
        for key in delta.deletes {
            items.remove(&ViewKey::from_wire(key).unwrap());
        }
        for item in delta.upserts {
            let item = ViewItem::decode(&item).unwrap();
            let key = match &item {
                ViewItem::Import(import) => ViewKey::Import(import.service.clone()),
                ViewItem::Export(export) => ViewKey::Export(export.service.clone()),
                ViewItem::Peer(peer) => ViewKey::Peer(peer.name.clone()),
            };
            items.insert(key, item);
        }
    }
}

#[test]
fn watcher_matches_compute_after_every_change_and_gap() {
    let mut bench = PublisherFixture::new(3);
    let mut watcher = bench.publisher.watch(ClusterId(1)).unwrap();
    watcher.restart(BTreeMap::new()).unwrap();
    let mut items = BTreeMap::new();
    for step in 0..6_u64 {
        bench.export(1 + step % 3, &format!("shop/s{}", step / 2));
        bench.publish();
        drain(&mut watcher, &mut items);
        assert_eq!(items, bench.computed_view(1), "step {step}");
    }
    // Replace the state machine as a snapshot install would, so that its change journal lacks the intermediate changes.
    bench.export(1, "shop/late");
    bench.machine = FederationMachine::restore(bench.machine.records().map(Ok)).unwrap();
    bench.admin(99, AdminAction::RemoveCluster { name: PublisherFixture::name(2) });
    bench.publish();
    drain(&mut watcher, &mut items);
    assert_eq!(items, bench.computed_view(1));
    assert!(items.contains_key(&ViewKey::Export(ServiceKey::parse("shop/late").unwrap())));
}

#[tokio::test]
async fn a_watcher_wakes_for_its_own_view_only_and_ends_with_its_cluster() {
    let mut bench = PublisherFixture::new(2);
    let (mut one, mut two) =
        (bench.publisher.watch(ClusterId(1)).unwrap(), bench.publisher.watch(ClusterId(2)).unwrap());
    for watcher in [&mut one, &mut two] {
        watcher.restart(BTreeMap::new()).unwrap();
        drain(watcher, &mut BTreeMap::new());
    }
    bench.export(1, "other/x");
    bench.publish();
    one.changed().await.unwrap();
    assert!(!two.changed.has_changed().unwrap(), "an export that it does not import is none of its business");
    assert_eq!(bench.publisher.counts().watchers, 2);
    bench.admin(99, AdminAction::RemoveCluster { name: PublisherFixture::name(2) });
    bench.publish();
    assert_eq!(two.changed().await, Err(NotMemberError));
    assert_eq!(two.pull(), Err(PullError::NotMember(NotMemberError)));
    assert_eq!(bench.publisher.watch(ClusterId(2)).err(), Some(NotMemberError));
    drop(two);
    assert_eq!(bench.publisher.counts().watchers, 1);
}

#[test]
fn watchers_do_not_block_on_computation() {
    let bench = PublisherFixture::new(2);
    let mut watcher = bench.publisher.watch(ClusterId(1)).unwrap();
    watcher.restart(BTreeMap::new()).unwrap();
    // Simulate a long computation.
    let _computing = bench.publisher.lock_encodings();
    assert!(watcher.pull().unwrap().is_some());
    assert!(bench.publisher.watch(ClusterId(1)).is_ok());
}

#[test]
fn waiting_for_a_computation_holds_no_thread() {
    let bench = PublisherFixture::new(8);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.max_blocking_threads(2).enable_time().build().unwrap();
    let computing = bench.publisher.lock_encodings();
    let begun = runtime.block_on(async {
        let begin = |n| {
            let (publisher, machine) = (bench.publisher.clone(), bench.machine.clone());
            tokio::spawn(async move { publisher.watch_async(ClusterId(n), move || machine.clone()).await })
        };
        let begun: Vec<_> = (1..=8).map(begin).collect();
        tokio::task::yield_now().await;
        let other = tokio::time::timeout(Duration::from_secs(20), spawn_blocking(|| 7)).await;
        assert_eq!(other.expect("no thread is left for others").unwrap(), 7);
        begun
    });
    drop(computing);
    for watcher in begun {
        assert!(runtime.block_on(watcher).unwrap().unwrap().is_ok());
    }
}

#[test]
fn idle_watcher_gets_progress_for_own_writes_and_rarely_for_others() {
    let mut bench = PublisherFixture::new(2);
    let mut watcher = bench.publisher.watch(ClusterId(1)).unwrap();
    watcher.restart(BTreeMap::new()).unwrap();
    drain(&mut watcher, &mut BTreeMap::new());
    let synced = |bench: &PublisherFixture| {
        let revision = Some(bench.machine.revision().to_wire());
        Some(Kind::Synced(pb::Synced { revision, full: false }))
    };
    bench.export(2, "other/x");
    bench.publish();
    assert_eq!(watcher.progress(ProgressTrigger::Own).unwrap(), None);
    // This write does not change the view, but the agent waits for a revision that includes it, so it gets a progress
    // message.
    bench.write(1, CatalogChange::Synced { services: BTreeSet::new() });
    bench.publish();
    assert_eq!(watcher.progress(ProgressTrigger::Own).unwrap(), synced(&bench));
    bench.export(2, "other/y");
    bench.publish();
    assert_eq!(watcher.progress(ProgressTrigger::Own).unwrap(), None);
    assert_eq!(watcher.progress(ProgressTrigger::Any).unwrap(), synced(&bench));
    assert_eq!(watcher.progress(ProgressTrigger::Any).unwrap(), None);

    bench.export(1, "other/z");
    bench.publish();
    assert!(matches!(watcher.pull().unwrap(), Some(Kind::Delta(_))), "the status of its export");
    bench.export(2, "other/z2");
    bench.publish();
    assert_eq!(watcher.progress(ProgressTrigger::Own).unwrap(), None, "the delta said it");
}

#[test]
fn watcher_from_another_server_resumes_if_view_is_unchanged() {
    let mut bench = PublisherFixture::new(2);
    let _other = bench.publisher.watch(ClusterId(2)).unwrap();
    bench.export(1, "shop/a");
    bench.publish();
    let known = bench.machine.revision();
    bench.export(2, "other/x");
    bench.publish();
    let mut watcher = bench.publisher.watch(ClusterId(1)).unwrap();
    assert_eq!(watcher.resume(known).unwrap(), Ok(()));
    let head = Some(bench.machine.revision().to_wire());
    assert_eq!(watcher.pull().unwrap(), Some(Kind::Synced(pb::Synced { revision: head, full: false })));
    let earlier = Revision { index: known.index - 1, ..known };
    assert_eq!(
        watcher.resume(earlier).unwrap(),
        Err(ResumeError::Compacted { asked: earlier, oldest: known })
    );
}

#[test]
fn resume_from_skipped_revision_is_refused() {
    let mut bench = PublisherFixture::new(2);
    let mut watcher = bench.publisher.watch(ClusterId(1)).unwrap();
    bench.export(1, "shop/a");
    bench.publish();
    let before = bench.machine.revision();
    // Remove the export and add it back between two publishes. Another server may have published the revision without the
    // export, but this server skips it and sees no change.
    let service = ServiceKey::parse("shop/a").unwrap();
    bench.write(1, CatalogChange::RemoveExport { service });
    let between = bench.machine.revision();
    bench.export(1, "shop/a");
    bench.publish();
    assert_eq!(watcher.resume(between).unwrap(), Err(ResumeError::Between { asked: between }));
    assert_eq!(watcher.resume(before).unwrap(), Ok(()));
    assert_eq!(watcher.resume(bench.machine.revision()).unwrap(), Ok(()));
}

#[tokio::test]
async fn a_waiting_update_publishes_the_state_at_its_turn() {
    let mut bench = PublisherFixture::new(1);
    bench.join(2);
    let latest = Arc::new(Mutex::new(bench.machine.clone()));
    let permit = bench.publisher.0.compute_permit.clone().lock_owned().await;
    let (publisher, read) = (bench.publisher.clone(), latest.clone());
    let waiting =
        tokio::spawn(async move { publisher.advance_async(move || read.lock().unwrap().clone()).await });
    tokio::task::yield_now().await;
    bench.join(3);
    *latest.lock().unwrap() = bench.machine.clone();
    drop(permit);
    waiting.await.unwrap();
    assert_eq!(bench.publisher.head(), bench.machine.revision());
}
