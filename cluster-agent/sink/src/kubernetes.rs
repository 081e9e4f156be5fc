//! The sink of a Kubernetes cluster: ServiceImports, derived Services, EndpointSlices and conditions, by server-side
//! apply.
//!
//! What decides is pure: [`plan`] holds what should be against what was seen ([`cache`]), for one service at a time. Laws: only
//! the holder of the Lease writes; nothing is written before everything was read once, and nothing of others is
//! touched; what was written at a higher revision stays; an object is removed only if it has our label and our entry in
//! its `managedFields`. All replicas watch, so that the next holder need not read first.

mod api;
pub mod cache;
pub mod capture_events;
pub mod effect;
mod events;
pub mod gateways;
mod invalid_names;
mod messages;
mod metrics;
pub mod objects;
pub mod plan;
pub mod policies;
mod preflight;
mod reconciler;
pub mod schema;
mod status_owner;
mod timers;
mod write_guard;
mod writer;

pub use metrics::SinkMetrics;
pub use preflight::{GroundError, unclaimed};

use crate::{Outcome, service_cidrs};
use api::{Resources, Versions};
use cache::object::Kind;
use cache::reflector::{EVENTS, QUIET, WatchEvent};
use events::Teller;
use gateways::{Gateways, Trust, turned};
use kube::Client;
use objects::derived::Marks;
use plan::Setting;
use reconciler::Conductor;
use schema::Missing;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::desired::{Acknowledged, Confirmed, Edition, Sources};
use sealane_agent_model::gateway_ports::{Doors, Listening};
use sealane_agent_model::proxy_config::{Common, Given};
use sealane_agent_model::shared_map::Shared;
use sealane_agent_model::view::Held;
use sealane_core::identity::FederationId;
use sealane_core::model::service::IpFamily;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::cidr::Cidr;
use sealane_core::reply::{Refusal, RefusalCode};
use sealane_core::time::Revision;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch as channel};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use write_guard::{Footing, Stand, Verdict};
use writer::{Done, Writer};

/// Waits between tries to find the ground that the sink stands on.
const GROUND: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));
/// How often it is looked whether the cluster still serves what it did. A kind that can not be read is a reason to look after
/// the longest of the waits above.
const SURVEY: Duration = Duration::from_secs(300);
/// How often status is told at most.
const STATUS: Duration = Duration::from_secs(1);
/// How many events are taken in before steps are planned.
const BATCH: usize = 256;
/// How many steps that are about no service are under way at once.
const ASIDES: usize = 4;
/// How long steps under way may take to end.
const ENDING: Duration = sealane_agent_k8s::leader_election::WRITE;

/// The clusterset addresses of imports.
pub type ImportAddresses = Shared<ServiceKey, Given>;

/// What the sink is made of.
#[derive(Debug)]
pub struct Inputs {
    /// This cluster.
    pub cluster: ClusterName,
    /// The federation.
    pub federation: FederationId,
    /// The namespace that the agent runs in.
    pub namespace: String,
    /// This replica, as Events name it.
    pub replica: String,
    /// What derived Services bear beside what they need.
    pub marks: Marks,
    /// The view.
    pub held: channel::Receiver<Arc<Held>>,
    /// What proxies run by.
    pub common: channel::Receiver<Option<Arc<Common>>>,
    /// Exports that the store refused.
    pub refused: channel::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// What the store acknowledged of the exports.
    pub acknowledged: channel::Receiver<Acknowledged>,
    /// Which of that the view is about.
    pub confirmed: Confirmed,
    /// Where the addresses of imports are told, as the API server has them, once they were read: in every replica.
    pub assigned: channel::Sender<ImportAddresses>,
    /// Where the doors are told that slices record, once these were read: in every replica.
    pub doors: channel::Sender<Arc<Doors>>,
    /// This cluster's gateways, with the doors at which they listen.
    pub listening: channel::Receiver<Arc<Listening>>,
    /// The addresses of the cluster's Services; empty until they are known.
    pub ranges: channel::Receiver<Vec<Cidr>>,
    /// Where the sink tells what came of writing.
    pub outcome: channel::Sender<Outcome>,
    /// Where it tells what is wrong with services, as the cluster's objects show it. Every replica does that.
    pub troubles: channel::Sender<Arc<BTreeMap<ServiceKey, String>>>,
    /// Where it is counted.
    pub metrics: Arc<SinkMetrics>,
    /// Changes when the API server may have been restored from a backup: everything is then listed anew.
    pub restored: channel::Receiver<u64>,
    /// Whether the federation said goodbye, as of the last look.
    pub over: bool,
}

/// What the exports of a cluster say that was removed.
fn removal() -> Refusal {
    let message = "this cluster was removed from the federation".to_owned();
    Refusal { code: RefusalCode::Forbidden, message }
}

impl Inputs {
    fn sources(&mut self) -> Option<(Sources, [Revision; 2])> {
        // What was refused is known before that the store answered, and is read after it.
        let acknowledged = self.acknowledged.borrow_and_update().clone();
        let held = self.held.borrow_and_update().clone();
        let mut confirmed = self.confirmed.follow(&acknowledged, held.revision);
        let mut refused = self.refused.borrow_and_update().clone();
        // Nothing is known as a whole before there is one.
        let common = self.common.borrow_and_update().clone()?;
        let revisions = [common.revision, common.changed];
        self.over = held.is_over();
        if self.over {
            let exports = common.catalog.shards.keys().cloned();
            refused = Arc::new(exports.map(|service| (service, removal())).collect());
            // Nobody else has a say in them any more.
            confirmed = Edition::all(&common.catalog.shards);
        }
        Some((Sources { common, exports: held.items.clone(), refused, confirmed }, revisions))
    }
}

/// Writes what follows from the view into the cluster, while the leadership lasts, until `stop`. Where the cluster comes to
/// serve something else, such as another version of the CRDs, it begins anew.
pub async fn run(client: Client, mut inputs: Inputs, leadership: Leadership, stop: CancellationToken) {
    loop {
        let ground = stop.run_until_cancelled(stand(&client, &inputs)).await;
        let Some((resources, standing)) = ground else { return };
        let (sender, events) = mpsc::channel(EVENTS);
        let mut watches = JoinSet::new();
        for kind in [Kind::Import, Kind::Export, Kind::Service, Kind::Slice] {
            watches.spawn(cache::reflector::watch(
                resources.clone(),
                kind,
                inputs.restored.clone(),
                sender.clone(),
                QUIET,
            ));
        }
        drop(sender);
        let sink = Sink::new(client.clone(), resources, standing, inputs, leadership.clone());
        inputs = sink.serve(events, &stop).await;
        if stop.is_cancelled() {
            return;
        }
    }
}

/// What the cluster serves.
#[derive(Debug)]
struct Standing {
    families: Vec<IpFamily>,
    versions: Versions,
    missing: Missing,
}

impl Standing {
    fn is_of(&self, setting: &Setting) -> bool {
        let Standing { families, versions, missing } = self;
        (families, versions, missing) == (&setting.families, &setting.versions, &setting.missing)
    }
}

/// Finds out what the cluster serves, for as long as that takes.
async fn stand(client: &Client, inputs: &Inputs) -> (Resources, Standing) {
    let mut backoff = Backoff::new(GROUND.0, GROUND.1);
    loop {
        match survey(client, &inputs.namespace, &inputs.marks).await {
            Ok(standing) => {
                let fields = standing.missing.names();
                if !fields.is_empty() {
                    tracing::warn!(
                        ?fields,
                        "the installed CRD of ServiceImports lacks these fields: the agent leaves them out"
                    );
                }
                return (Resources::new(client.clone(), standing.versions), standing);
            }
            Err(error) => {
                tracing::warn!(error = %error, "cannot write into the cluster yet: trying again");
                let error = Some(error.to_string());
                inputs.outcome.send_if_modified(|o| o.written(0, Vec::new(), error));
            }
        }
        sleep(backoff.pause()).await;
    }
}

async fn survey(client: &Client, namespace: &str, marks: &Marks) -> Result<Standing, GroundError> {
    let versions = preflight::versions(client).await?;
    let missing = preflight::missing(client, &versions.of(Kind::Import)).await?;
    let families = preflight::families(client, namespace, marks).await?;
    Ok(Standing { families, versions, missing })
}

struct Sink {
    client: Client,
    inputs: Inputs,
    leadership: Leadership,
    conductor: Conductor,
    setting: Setting,
    writer: Writer,
    footing: Footing,
    /// Whether slices are believed about the gateways.
    trust: Trust,
    /// The look at the ground that is under way.
    looks: JoinSet<Result<(), GroundError>>,
    /// The survey that is under way.
    surveys: JoinSet<Result<Standing, GroundError>>,
    /// When the last one began.
    surveyed: Instant,
    workers: JoinSet<Done>,
    /// What is written beside the services.
    asides: JoinSet<Done>,
}

/// What the sink wakes for.
enum Wake {
    Stop,
    Observed(Option<WatchEvent>),
    Done(Result<Done, JoinError>),
    Looked(Result<Result<(), GroundError>, JoinError>),
    Surveyed(Result<Standing, GroundError>),
    Sources,
    Gateways,
    Leadership,
    Time,
}

impl Sink {
    fn new(
        client: Client,
        resources: Resources,
        standing: Standing,
        mut inputs: Inputs,
        leadership: Leadership,
    ) -> Self {
        let conductor = Conductor::new(Instant::now(), inputs.metrics.clone());
        let teller = Teller::new(resources.clone(), &inputs.replica, conductor.limiter());
        let setting = Setting {
            cluster: inputs.cluster.clone(),
            families: standing.families,
            versions: standing.versions,
            missing: standing.missing,
            federation: inputs.federation,
            revision: Revision::default(),
            changed: Revision::default(),
            now: clock::now(),
            marks: inputs.marks.clone(),
            gateways: Gateways {
                listening: inputs.listening.borrow_and_update().clone(),
                ..Gateways::default()
            },
            addressed: service_cidrs::share(&inputs.ranges.borrow()),
        };
        Sink {
            client,
            conductor,
            setting,
            writer: Writer { resources, teller, leadership: leadership.clone() },
            leadership,
            inputs,
            footing: Footing::new(GROUND),
            trust: Trust::default(),
            looks: JoinSet::new(),
            surveys: JoinSet::new(),
            surveyed: Instant::now(),
            workers: JoinSet::new(),
            asides: JoinSet::new(),
        }
    }

    /// Gives the inputs back when it was stopped, or the cluster serves something else.
    async fn serve(mut self, mut events: mpsc::Receiver<WatchEvent>, stop: &CancellationToken) -> Inputs {
        let mut told = Instant::now();
        self.follow();
        loop {
            let (leads, now) = (self.leadership.may_write(), Instant::now());
            self.conductor.forgive(now);
            let term = self.leadership.term().filter(|_| leads);
            self.footing.stand(term.map(|term| Stand { term, over: self.inputs.over }));
            // It counts from when this replica can write: to read a large cluster takes a while.
            self.trust(term.filter(|_| self.conductor.knows()), now);
            if self.conductor.knows() && self.footing.look(now) {
                self.look();
            }
            if self.footing.is_clear() {
                self.dispatch();
            }
            if told <= now {
                told = now + STATUS;
                if self.footing.is_clear() || !leads {
                    self.tell();
                }
                self.inputs.metrics.tell(self.conductor.counted(now));
            }
            let due = self.surveyed + if self.conductor.reads_all() { SURVEY } else { GROUND.1 };
            if due <= now && self.surveys.is_empty() {
                self.surveyed = now;
                let (client, namespace) = (self.client.clone(), self.inputs.namespace.clone());
                let marks = self.inputs.marks.clone();
                self.surveys.spawn(async move { survey(&client, &namespace, &marks).await });
            }
            // Which is soon enough for a survey too.
            let wakes = [self.footing.wakes(), self.conductor.wakes(), Some(told)];
            let wakes = wakes.into_iter().flatten().min().unwrap_or(told);
            match self.wake(&mut events, wakes, leads, stop).await {
                Wake::Stop => break,
                Wake::Observed(None) | Wake::Done(Err(_)) | Wake::Looked(Err(_)) => {
                    // A part of it panicked, and was logged: what does not write must not hold the Lease.
                    stop.cancel();
                    break;
                }
                Wake::Observed(Some(event)) => self.observe(event, &mut events),
                Wake::Done(Ok(done)) => self.conductor.done(done, Instant::now()),
                Wake::Looked(Ok(found)) => self.looked(found),
                Wake::Surveyed(Ok(found)) if !found.is_of(&self.setting) => {
                    let (before, now) = (self.setting.versions, found.versions);
                    tracing::warn!(
                        ?before,
                        ?now,
                        "the API server changed what it serves: the agent reads everything again"
                    );
                    break;
                }
                // What can not be seen now is looked at again.
                Wake::Surveyed(_) => {}
                Wake::Sources => self.follow(),
                Wake::Gateways => self.listen(),
                Wake::Leadership => self.conductor.doubt(),
                Wake::Time => {}
            }
        }
        // What was sent is answered, or given up, before the Lease is.
        let ended = async {
            while self.workers.join_next().await.is_some() {}
            while self.asides.join_next().await.is_some() {}
            while self.looks.join_next().await.is_some() {}
        };
        let _ = tokio::time::timeout(ENDING, ended).await;
        self.inputs
    }

    async fn wake(
        &mut self,
        events: &mut mpsc::Receiver<WatchEvent>,
        wakes: Instant,
        leads: bool,
        stop: &CancellationToken,
    ) -> Wake {
        tokio::select! {
            () = stop.cancelled() => Wake::Stop,
            event = events.recv() => Wake::Observed(event),
            Some(done) = self.workers.join_next() => Wake::Done(done),
            Some(found) = self.looks.join_next() => Wake::Looked(found),
            Some(Ok(found)) = self.surveys.join_next() => Wake::Surveyed(found),
            Ok(()) = self.inputs.common.changed() => Wake::Sources,
            Ok(()) = self.inputs.held.changed() => Wake::Sources,
            Ok(()) = self.inputs.refused.changed() => Wake::Sources,
            Ok(()) = self.inputs.acknowledged.changed() => Wake::Sources,
            Ok(()) = self.inputs.listening.changed() => Wake::Gateways,
            () = self.leadership.writable(), if !leads => Wake::Leadership,
            () = sleep_until(wakes) => Wake::Time,
        }
    }

    fn follow(&mut self) {
        if let Some((sources, revisions)) = self.inputs.sources() {
            [self.setting.revision, self.setting.changed] = revisions;
            self.conductor.follow(sources);
            self.conductor.catch_up();
        }
    }

    /// Believes what slices say of the gateways, for a while after this replica began to write.
    fn trust(&mut self, term: Option<u32>, now: Instant) {
        let trusting = self.trust.lasts(term, now);
        if std::mem::replace(&mut self.setting.gateways.trusting, trusting) != trusting {
            self.conductor.reopen_all();
        }
    }

    /// Takes in which gateways listen where.
    fn listen(&mut self) {
        let now = self.inputs.listening.borrow_and_update().clone();
        let before = std::mem::replace(&mut self.setting.gateways.listening, now.clone());
        if self.setting.gateways.trusting && before.keys().ne(now.keys()) {
            // Those that slices have count while they are ready.
            self.conductor.reopen_all();
        } else {
            self.conductor.reopen(&turned(&before, &now));
        }
    }

    fn observe(&mut self, first: WatchEvent, events: &mut mpsc::Receiver<WatchEvent>) {
        self.conductor.observe(first);
        for _ in 1..BATCH {
            match events.try_recv() {
                Ok(event) => self.conductor.observe(event),
                Err(_) => break,
            }
        }
        if let Some(doors) = self.conductor.doors() {
            watch_ext::tell(&self.inputs.doors, doors.clone());
        }
        let Some(assigned) = self.conductor.assigned() else { return };
        self.inputs.assigned.send_if_modified(|told| {
            let differs = told != assigned;
            if differs {
                told.clone_from(assigned);
            }
            differs
        });
        // The agent is not ready before it knows the doors, too: gateways would take them for gone, and close them.
        if self.conductor.doors().is_some() {
            self.inputs.outcome.send_if_modified(|outcome| std::mem::take(&mut outcome.addresses_awaited));
        }
    }

    /// Begins to see to it that nobody else federates this cluster.
    fn look(&mut self) {
        let other = preflight::other_controller(&self.conductor.observed);
        let (client, leadership, over) = (self.client.clone(), self.leadership.clone(), self.inputs.over);
        let names = [self.setting.cluster.to_string(), self.inputs.federation.to_string()];
        self.looks.spawn(async move {
            other?;
            if over {
                return preflight::disown(&client, &leadership).await;
            }
            preflight::properties(&client, &leadership, names.each_ref().map(String::as_str)).await
        });
    }

    fn looked(&mut self, found: Result<(), GroundError>) {
        // Somebody may have come meanwhile.
        let found = found.and_then(|()| preflight::other_controller(&self.conductor.observed));
        match self.footing.looked(found, Instant::now()) {
            Verdict::Cleared => {
                self.conductor.doubt();
                tracing::info!(objects = self.conductor.observed.len(), "writing into the cluster");
            }
            Verdict::Same => {}
            Verdict::Refused(error) => {
                tracing::error!(error = %error, "the agent writes nothing into the cluster");
                let (objects, error) = (self.conductor.observed.len(), Some(error.to_string()));
                self.inputs.outcome.send_if_modified(|o| o.written(objects, Vec::new(), error));
            }
        }
    }

    fn dispatch(&mut self) {
        self.setting.now = clock::now();
        // Who waits for an address is looked at again by itself.
        self.setting.addressed = service_cidrs::share(&self.inputs.ranges.borrow());
        while let Some((service, effects)) = self.conductor.next(&self.setting, Instant::now()) {
            self.workers.spawn(self.writer.clone().work(service, effects));
        }
        // They are about no service: what comes of it is seen by the watch, and tried again where it is not.
        while self.asides.try_join_next().is_some() {}
        let room = ASIDES - self.asides.len();
        for (key, effects) in self.conductor.misnamed.due(&self.setting, Instant::now(), room) {
            let nobody = ServiceKey::first_of(&key.namespace);
            self.asides.spawn(self.writer.clone().work(nobody, effects));
        }
    }

    fn tell(&self) {
        let (objects, foreign, error) = self.conductor.told();
        self.inputs.outcome.send_if_modified(|outcome| outcome.written(objects, foreign, error));
        watch_ext::tell(&self.inputs.troubles, self.conductor.troubles().clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::desired::conditions;
    use sealane_agent_model::proxy_config::testing::{World, catalog, exported, held, import, name, shard};

    #[test]
    fn after_a_goodbye_nothing_is_imported_and_exports_say_so() {
        let catalog = catalog(&[("shop/web", shard(&["web-0"]))]);
        let items = vec![
            sealane_core::view::ViewItem::Import(import("shop/web", vec![])),
            exported("shop/web", &["west"]),
        ];
        let mut world = World::new(held(7, items), catalog);
        let before = world.make(&Common::default());
        let (telling, common) = channel::channel(Some(Arc::new(before.clone())));
        let (saying, held) = channel::channel(Arc::new(world.held.clone()));
        let mut inputs = Inputs {
            cluster: name("east"),
            federation: FederationId([7; 16]),
            namespace: "sealane-system".to_owned(),
            replica: "replica".to_owned(),
            marks: Marks::default(),
            held,
            common,
            refused: channel::channel(Arc::default()).1,
            acknowledged: channel::channel(Acknowledged::default()).1,
            confirmed: Confirmed::default(),
            assigned: channel::Sender::new(ImportAddresses::new()),
            doors: channel::Sender::default(),
            listening: channel::channel(Arc::default()).1,
            ranges: channel::channel(Vec::new()).1,
            outcome: channel::Sender::default(),
            troubles: channel::Sender::default(),
            metrics: Arc::default(),
            restored: channel::channel(0).1,
            over: false,
        };
        let (sources, _) = inputs.sources().unwrap();
        assert_eq!((sources.import(&name("shop/web")).is_some(), inputs.over), (true, false));

        world.held = Held::over(Revision { generation: 1, index: 9 });
        saying.send_replace(Arc::new(world.held.clone()));
        telling.send_replace(Some(Arc::new(world.make(&before))));
        let (sources, revision) = inputs.sources().unwrap();
        assert_eq!((sources.import(&name("shop/web")), revision[0].index, inputs.over), (None, 9, true));
        let web: ServiceKey = name("shop/web");
        let shard = &sources.common.catalog.shards[&web];
        let (ready, _) = &conditions(&sources, &name("shop/web"), shard, &[])[1];
        let expected = ("False", "Failed", "this cluster was removed from the federation");
        assert_eq!((ready.status, ready.reason.as_str(), ready.message.as_str()), expected);
    }
}
