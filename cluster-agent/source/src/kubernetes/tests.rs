//! Takes every watched kind through each way in which an API server can fail to list it, in virtual time.

mod api_server;

use super::*;
use crate::UnreadableKinds;
use api_server::{Fault, MockApiServer, RETRY_AFTER};
use sealane_agent_ingress::inputs::IngressNamespaces;
use sealane_agent_model::index::{IndexChange, IngressSync, KindKnowledge};
use sealane_core::kind::{Kind, KindRequirement, WhileUnknown};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Longer than all the retries after which the source stops waiting for a kind.
const SETTLE_TIME: Duration = Duration::from_secs(150);

#[derive(Clone, Default)]
struct MemoryStore(Arc<Mutex<KindRecord>>);

impl KindRecordStore for MemoryStore {
    type Error = Infallible;

    async fn merge(&self, observed: &KindRecord) -> Result<KindRecord, Infallible> {
        let mut record = self.0.lock().unwrap();
        record.merge(observed);
        Ok(record.clone())
    }
}

impl MemoryStore {
    /// The record that an agent leaves in a cluster where these kinds have no objects, and all others have one.
    async fn written_without(empty: impl IntoIterator<Item = Kind>) -> Self {
        let (server, store) = (MockApiServer::default(), MemoryStore::default());
        empty.into_iter().for_each(|kind| server.set(kind, Some(Fault::NoObjects)));
        Agent::start(&server, &store).settle(Kind::Pod).await;
        store
    }
}

/// What the rest of the agent has been told about one kind.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    has_object: bool,
    is_reported: bool,
    waiting: Option<WhileUnknown>,
}

const HEALTHY: Outcome = Outcome { has_object: true, is_reported: false, waiting: None };

/// A running source, and the sum of its events.
struct Agent {
    events: mpsc::Receiver<SourceEvent>,
    objects: BTreeSet<Kind>,
    unreadable: UnreadableKinds,
    is_ready: bool,
    is_egress_unknown: bool,
    ingress: IngressSync,
}

impl Agent {
    fn start(server: &MockApiServer, store: &MemoryStore) -> Self {
        let (sender, events) = mpsc::channel(crate::EVENT_QUEUE_CAPACITY);
        let ingress = IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None };
        tokio::spawn(run(server.client(), store.clone(), watch::channel(0).1, Some(ingress), sender));
        Agent {
            events,
            objects: BTreeSet::new(),
            unreadable: UnreadableKinds::new(),
            is_ready: false,
            is_egress_unknown: false,
            ingress: IngressSync::Listing,
        }
    }

    async fn settle(&mut self, kind: Kind) -> Outcome {
        let deadline = Instant::now() + SETTLE_TIME;
        while let Ok(event) = timeout_at(deadline, self.events.recv()).await {
            self.apply(event.unwrap());
        }
        let waiting = [
            (!self.is_ready, WhileUnknown::AgentWaits),
            (self.is_egress_unknown, WhileUnknown::NewPodsWait),
            (self.ingress != IngressSync::Complete, WhileUnknown::GatewaysWait),
        ];
        Outcome {
            has_object: self.objects.contains(&kind),
            is_reported: self.unreadable.contains_key(kind.resource()),
            waiting: waiting.into_iter().find_map(|(waits, who)| waits.then_some(who)),
        }
    }

    fn apply(&mut self, event: SourceEvent) {
        match event {
            SourceEvent::Changed(changes) => {
                for change in changes {
                    match change {
                        IndexChange::Put(object) => self.objects.insert(object.key().kind()),
                        IndexChange::Remove(key) => self.objects.remove(&key.kind()),
                    };
                }
            }
            SourceEvent::Ready => self.is_ready = true,
            SourceEvent::Unavailable(kinds) => self.unreadable = kinds,
            SourceEvent::IngressSync(sync) => self.ingress = sync,
            SourceEvent::Unlisted(kinds) => {
                self.is_egress_unknown = kinds.get(&Kind::EgressPolicy) == Some(&KindKnowledge::Unknown);
            }
            SourceEvent::Problems(_) | SourceEvent::EndpointWatchDown(_) => {}
        }
    }
}

/// The outcomes at the agent's start and later, for a kind that has had objects.
fn expected(kind: Kind, fault: Fault) -> (Outcome, Outcome) {
    if fault == Fault::DeletedCrd && kind.requirement() != Some(KindRequirement::Required) {
        let gateways_need_it = matches!(kind, Kind::GatewayClass | Kind::Gateway | Kind::HttpRoute);
        let none = Outcome { has_object: false, ..HEALTHY };
        return (Outcome { waiting: gateways_need_it.then_some(WhileUnknown::GatewaysWait), ..none }, none);
    }
    let unknown = Outcome { has_object: false, is_reported: true, waiting: kind.while_unknown() };
    (unknown, Outcome { is_reported: true, ..HEALTHY })
}

#[tokio::test(start_paused = true)]
async fn kind_that_cannot_be_listed_is_unknown_and_only_a_deleted_crd_means_none() {
    let (store, mut wrong) = (MemoryStore::written_without([]).await, Vec::new());
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_watched()) {
        for fault in [
            Fault::Forbidden,
            Fault::TooManyRequests,
            Fault::InternalError,
            Fault::Timeout,
            Fault::DeletedCrd,
        ] {
            let server = MockApiServer::default();
            let mut agent = Agent::start(&server, &store);
            let (at_start, later) = expected(kind, fault);
            for (phase, fault_now, expected) in [
                ("at the start", Some(fault), at_start),
                ("after it", None, HEALTHY),
                ("later", Some(fault), later),
            ] {
                // A kind without a CRD cannot be deleted.
                if fault == Fault::DeletedCrd && !kind.is_custom() {
                    break;
                }
                server.set(kind, fault_now);
                let found = agent.settle(kind).await;
                if found != expected {
                    wrong.push(format!("{kind}, {fault:?} {phase}: {found:?}, not {expected:?}"));
                }
            }
            if let Some(delay) = server.shortest_retry().filter(|delay| *delay < RETRY_AFTER) {
                wrong.push(format!("{kind}: retried after {delay:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} wrong outcomes:\n{}", wrong.len(), wrong.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn agent_runs_without_a_kind_that_has_never_had_objects() {
    let is_optional = |kind: &Kind| kind.requirement() == Some(KindRequirement::Extension);
    for kind in collection::mesh_kinds().filter(is_optional) {
        // An upgraded agent has no record. It keeps running without the right, but a failure may hide objects.
        for (has_record, fault, is_unknown) in [
            (true, Fault::Forbidden, false),
            (true, Fault::InternalError, false),
            (false, Fault::Forbidden, false),
            (false, Fault::TooManyRequests, true),
        ] {
            let store =
                if has_record { MemoryStore::written_without([kind]).await } else { MemoryStore::default() };
            let server = MockApiServer::default();
            server.set(kind, Some(fault));
            let waiting = Agent::start(&server, &store).settle(kind).await.waiting;
            assert_eq!(
                waiting.filter(|who| *who != WhileUnknown::GatewaysWait),
                kind.while_unknown().filter(|_| is_unknown),
                "{kind}, {fault:?}, record: {has_record}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn kind_that_a_starting_api_server_does_not_serve_yet_is_not_empty() {
    let (server, store) = (MockApiServer::default(), MemoryStore::written_without([]).await);
    server.set(Kind::HttpRoute, Some(Fault::DeletedCrd));
    let mut agent = Agent::start(&server, &store);
    tokio::time::sleep(Duration::from_secs(5)).await;
    server.set(Kind::HttpRoute, None);
    while !agent.is_ready {
        let event = agent.events.recv().await.unwrap();
        agent.apply(event);
    }
    assert!(agent.objects.contains(&Kind::HttpRoute));
}
