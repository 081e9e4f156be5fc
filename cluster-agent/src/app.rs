//! The composition root: the agent's components, their startup order and shutdown.

mod bootstrap;
mod channels;
mod dns_server;
mod import_addresses;
mod injection;
mod lease_holder;
mod legacy_gateway;
mod loops;
mod maintenance;
mod node_outage;
mod platform;
mod shutdown;
mod source;
mod tasks;

use crate::args::{Args, Command, RotateRootArgs, RunArgs, WorkloadTokenArgs};
use crate::connection_stats::Sources;
use crate::dns;
use crate::health::gateways::{self, Doorbell, Lookout, Outlook};
use crate::health::peer_probe;
use crate::proxy_api::config_service::{ConfigService, PROBES};
use crate::proxy_api::listener::proxies;
use crate::status::Reporter;
use crate::status::admin::{self, Admin};
use crate::status::metrics::Metrics;
use crate::status::startup::Waiting;
use crate::uplink::{self, AccessLoop, ExportLoop, WatchLoop, diagnostics, replica_reports};
use anyhow::{Context, bail};
use bootstrap::Begun;
use channels::Channels;
use import_addresses::Addressing;
use platform::Place;
use sealane_agent_identity::ca::{Ca, Gate};
use sealane_agent_identity::enroll::{self, GivenToken};
use sealane_agent_identity::expiry_warning;
use sealane_agent_identity::federation_client::Store;
use sealane_agent_identity::key_store::{Credentials, Vault};
use sealane_agent_identity::state_dir::{Membership, Serving, StateDir, StateError};
use sealane_agent_identity::token_grant::Claim;
use sealane_agent_identity::workload::{
    Grants, IdentityService, Pods, await_agent, make_workload_token, write_workload_token,
};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::catalog::Own;
use sealane_agent_model::desired::Confirmed;
use sealane_agent_model::index::Index;
use sealane_agent_model::ip_allocator::Addresses;
use sealane_agent_model::view::{self, Held};
use sealane_agent_sink;
use sealane_agent_sink::files::Writer;
use sealane_agent_sink::kubernetes::ImportAddresses;
use sealane_agent_source::EVENTS;
use sealane_core::identity::InstanceId;
use sealane_core::name::{ClusterUid, NetworkName};
use sealane_proto::agent::v1::config_server::ConfigServer;
use sealane_proto::agent::v1::identity_server::IdentityServer;
use sealane_runtime::acceptor;
use sealane_trust::tls::Identity;
use shutdown::Ending;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, RwLock};
use std::time::Duration;
use tasks::Tasks;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const ENDING: Duration = Duration::from_secs(8);

/// Runs the subcommand.
///
/// # Errors
/// Fails if the subcommand fails. The error includes advice.
pub async fn run(args: Args) -> anyhow::Result<()> {
    args.log.start();
    match args.command {
        Command::Run(args) => run_agent(*args).await,
        Command::WorkloadToken(args) => workload_token(args).await,
        Command::RotateRoot(args) => rotate_root(args).await,
    }
}

async fn rotate_root(args: RotateRootArgs) -> anyhow::Result<()> {
    await_agent(&args.dir).await?;
    let said = match args.status {
        true => vec![sealane_agent_identity::root_rotation::command::progress(&args.dir).await?],
        false => sealane_agent_identity::root_rotation::command::rotate(&args.dir, args.now).await?,
    };
    for sentence in said {
        writeln!(std::io::stdout().lock(), "{sentence}")?;
    }
    Ok(())
}

async fn workload_token(args: WorkloadTokenArgs) -> anyhow::Result<()> {
    let claim = match (&args.namespace, &args.service_account) {
        _ if args.gateway => Claim::Gateway,
        (Some(namespace), Some(account)) => Claim::workload(namespace, account),
        _ => bail!("specify --namespace and --service-account, or --gateway"),
    };
    await_agent(&args.dir).await?;
    if args.out == Path::new("-") {
        let mut token = make_workload_token(&args.dir, claim, args.ttl).await?;
        token.push(b'\n');
        return Ok(std::io::stdout().lock().write_all(&token)?);
    }
    write_workload_token(&args.dir, claim, args.ttl, &args.out).await?;
    let (out, seconds) = (args.out.display(), args.ttl.as_secs());
    writeln!(std::io::stdout().lock(), "wrote {out} (single use, valid for at most {seconds} s)")?;
    Ok(())
}

async fn run_agent(args: RunArgs) -> anyhow::Result<()> {
    let source = args.source()?;
    let ending = Ending::on_signal(args.linger)?;
    let state = StateDir::create(&args.dir)?;
    let _lock = state.lock()?;
    // Serve the admin endpoints while waiting to join.
    let waiting = Waiting::new(&args.projected);
    let (tasks, admin) = (Tasks::new(ending.stop.clone()), Admin::new(waiting.clone()));
    let listener = bind("--admin-listen", args.admin_listen)?;
    tasks.spawn(admin::serve(listener, admin.clone(), ending.stop.clone()));
    // Detect local misconfiguration before the join token is consumed.
    let ground = Ground::take(&args, source).await?;
    let begun = Begun::reach(&state, &args, &ground.place, &waiting);
    let begun = ending.asked.run_until_cancelled(begun).await.transpose()?;
    // No proxy is served yet, so there is nothing to drain.
    let Some(begun) = begun else { return Ok(()) };
    let agent = Agent::new(args, state, begun, ending.asked)?;
    admin.run(admin::Running { reporter: agent.reporter.clone(), metrics: agent.metrics.clone() });
    agent.serve(ground, tasks, ending.stop).await
}

fn bind(flag: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    acceptor::bind(address).with_context(|| format!("{flag}: cannot listen on {address}"))
}

/// The host resources that the agent acquires at startup: its ports and its output directory.
struct Ground {
    listener: TcpListener,
    dns: Vec<dns::Sockets>,
    /// Where proxies dial the agent, as HOST:PORT.
    advertised: String,
    place: Place,
}

impl Ground {
    async fn take(args: &RunArgs, source: crate::args::Source) -> anyhow::Result<Self> {
        let listener = bind("--listen", args.listen)?;
        let dns = dns_server::bind(&args.dns_listen).await?;
        let local = listener.local_addr()?;
        let advertised = match &args.advertise {
            Some(address) => address.clone(),
            None if local.ip().is_unspecified() => {
                bail!(
                    "proxies cannot dial {local} (--listen): set --advertise HOST:PORT to an address where \
                     they reach the agent"
                )
            }
            None => local.to_string(),
        };
        Ok(Ground { listener, dns, advertised, place: Place::take(source, &args.dir).await? })
    }
}

/// The long-lived state of a running agent.
struct Agent {
    args: RunArgs,
    uid: Option<ClusterUid>,
    state: StateDir,
    vault: Vault,
    credentials: Credentials,
    given: Option<GivenToken>,
    store: Arc<Store>,
    own: Arc<Own>,
    ca: Arc<Ca>,
    serving: Identity,
    reporter: Reporter,
    metrics: Arc<Metrics>,
    channels: Channels,
}

/// The inputs of the sink.
struct SinkParts {
    place: Place,
    /// Publishes the addresses that the API server assigned to imports.
    assigned: watch::Sender<ImportAddresses>,
    leadership: Leadership,
    index: Arc<RwLock<Index>>,
}

impl Agent {
    fn new(args: RunArgs, state: StateDir, begun: Begun, asked: CancellationToken) -> anyhow::Result<Self> {
        let Begun { uid, vault, credentials, ca, given } = begun;
        let (identity, roots) = enroll::load(&credentials).context(
            "the agent's identity is damaged (agent.pem and federation.pem in --dir, or the Secret sealane-agent-identity): \
             restore it from a backup, or remove the cluster and let it join again",
        )?;
        let (membership, ca) = (credentials.membership.clone(), Arc::new(ca));
        let own = Arc::new(Own {
            cluster: membership.cluster.clone(),
            trust_domain: membership.trust_domain.clone(),
            network: args.network.clone().unwrap_or_else(|| NetworkName::of_cluster(&membership.cluster)),
            locality: args.locality(),
            gateways: args.gateways.clone(),
            allowed: args.allowed.clone(),
            on_kubernetes: uid.is_some(),
            traffic: args.traffic,
            selector: args.interest_selector.clone(),
            bundle: ca.record(),
        });
        let view = last_view(&state, &membership);
        let channels = Channels::new(view, state.removed()?, args.ephemeral, ca.record());
        let store = Arc::new(Store::new(membership, identity, roots));
        let serving = ca.own_identity(args.svid_ttl)?;
        let reporter = Reporter {
            parts: channels.parts(),
            store: store.clone(),
            serving: serving.clone(),
            // Per process, not per directory: an agent with a copied directory must not pass for this one.
            instance: InstanceId(sealane_trust::random()?),
            held: channels.held.subscribe(),
            catalog: channels.catalog.subscribe(),
            refused: channels.answers.refused(),
            lanes: channels.lanes.subscribe(),
            troubles: channels.troubles.subscribe(),
            ending: asked,
        };
        Ok(Agent {
            args,
            uid,
            state,
            vault,
            credentials,
            given,
            store,
            own,
            ca,
            serving,
            reporter,
            metrics: Arc::new(Metrics::of(channels.experiences.totals())),
            channels,
        })
    }

    async fn serve(self, ground: Ground, tasks: Tasks, stop: CancellationToken) -> anyhow::Result<()> {
        let Ground { listener, dns, advertised, place } = ground;
        let trust_domain = self.own.trust_domain.to_string();
        let root = self.ca.root_pem();
        let api_server = place.api_server()?;
        self.state.set_serving(&Serving { agent: vec![advertised], trust_domain, root, api_server })?;
        // Import addresses assigned by the API server: the sink publishes them for the proxy configuration.
        let assigned = watch::Sender::new(ImportAddresses::new());
        let addressing = match &place {
            Place::Files { .. } => {
                let addresses = Addresses::open(&self.state.addresses(), self.args.address_range)?;
                Addressing::Own(addresses, self.channels.troubles.clone())
            }
            Place::Kubernetes { .. } => {
                self.channels.outcome.send_modify(|outcome| outcome.addresses_awaited = true);
                Addressing::cluster(assigned.subscribe())
            }
        };
        let writers = TaskTracker::new();
        let lease = self.channels.lease.clone();
        let leadership = place.leadership(&tasks, &writers, (&self.state, lease), &stop)?;
        self.spawn_local(&tasks, &stop, addressing);
        let watched = expiry_warning::Watched {
            store: self.store.clone(),
            serving: self.serving.clone(),
            ca: self.ca.clone(),
            is_given: self.args.root_dir.is_some(),
            federation: self.channels.answers.expiring(),
            leadership: leadership.clone(),
            bell: place.bell(),
        };
        tasks.spawn(expiry_warning::keep_warning(watched, stop.clone()));
        let index = self.spawn_source(&tasks, &stop, &place)?;
        self.spawn_uplink(&tasks, &stop, &leadership, &index);
        let injected = self.spawn_injection(&tasks, &stop, &place, (&index, &leadership))?;
        let reading = self.channels.findings.reading();
        let pods = Pods::new(index.clone(), reading, place.reviews(), &self.own.trust_domain)
            .with_gateways(place.home().map(|home| home.gateway))
            .with_bell(place.bell());
        let roots = (injected, self.channels.roots.subscribe());
        maintenance::spawn(&place, (&tasks, &writers), roots, &leadership, &stop);
        let witness = place.gateways(&index, &self.channels.proxies);
        tasks.spawn(gateways::follow(witness, self.channels.gateways.clone(), stop.clone()));
        self.spawn_gateways(&tasks, &stop, &place, &leadership);
        let access = AccessLoop {
            index: index.clone(),
            catalog: self.channels.catalog.subscribe(),
            proxies: self.channels.proxies.subscribe(),
            others: self.channels.others.subscribe(),
            told: self.channels.access.clone(),
        };
        tasks.spawn(uplink::keep_telling_access(access, stop.clone()));
        let sink = SinkParts { place, assigned, leadership: leadership.clone(), index: index.clone() };
        self.spawn_sink(&tasks, &writers, &stop, sink);
        writers.close();
        let gate = Gate::of(&self.ca);
        self.spawn_roots(&tasks, &stop, &gate, (&leadership, &pods));
        self.spawn_services(&tasks, &stop, listener, &gate, (index, pods));
        self.spawn_dns(&tasks, &stop, dns);
        tasks.spawn(loops::keep_removed(self.state.clone(), self.channels.removal.subscribe(), stop.clone()));
        tasks.spawn(loops::announce(self.reporter.clone(), stop.clone()));
        stop.cancelled().await;
        tasks.close();
        if tokio::time::timeout(ENDING, tasks.wait()).await.is_err() {
            tracing::warn!(open = tasks.len(), "shutdown timed out: some tasks are still running");
        }
        tasks.outcome()
    }

    /// Spawns the loop that builds the shared proxy configuration.
    fn spawn_local(&self, tasks: &Tasks, stop: &CancellationToken, addressing: Addressing) {
        let c = &self.channels;
        tasks.spawn(loops::make_common(
            loops::CommonInputs {
                own: self.own.clone(),
                roots: c.roots.subscribe(),
                outside: c.outside.subscribe(),
                held: c.held.subscribe(),
                catalog: c.catalog.subscribe(),
                verdicts: c.verdicts.subscribe(),
                doors: c.doors.subscribe(),
                outcome: c.outcome.subscribe(),
            },
            addressing,
            c.common.clone(),
            stop.clone(),
        ));
    }

    /// Spawns the loops that write the output directory.
    fn spawn_output(&self, tasks: &Tasks, stop: &CancellationToken, out: &Path, writer: Writer) {
        let c = &self.channels;
        tasks.spawn(loops::write_output(
            loops::OutputInputs {
                held: c.held.subscribe(),
                common: c.common.subscribe(),
                refused: c.answers.refused(),
                acknowledged: c.answers.acknowledged(),
                confirmed: Confirmed::default(),
            },
            writer,
            c.outcome.clone(),
            stop.clone(),
        ));
        let path = out.join("status.json");
        tasks.spawn(loops::write_status(self.reporter.clone(), path, stop.clone()));
    }

    fn spawn_uplink(
        &self,
        tasks: &Tasks,
        stop: &CancellationToken,
        leadership: &Leadership,
        index: &Arc<RwLock<Index>>,
    ) {
        let c = &self.channels;
        let export = ExportLoop {
            opened: 0,
            leadership: leadership.clone(),
            store: self.store.clone(),
            instance: self.reporter.instance,
            own: self.own.clone(),
            uid: self.uid.clone(),
            catalog: c.catalog.subscribe(),
            lanes: c.verdicts.subscribe(),
            outside: c.outside.subscribe(),
            gateways: c.gateways.subscribe(),
            roots: c.roots.subscribe(),
            answers: c.answers.clone(),
            removal: c.removal.clone(),
        };
        tasks.spawn(uplink::keep_exporting(export, stop.clone()));
        let watch = WatchLoop {
            store: self.store.clone(),
            held: c.held.clone(),
            leadership: leadership.clone(),
            troubles: c.told_to_store(),
            told: c.view_stream.clone(),
            removal: c.removal.clone(),
            summaries: Sources {
                experiences: c.experiences.clone(),
                proxies: c.proxies.subscribe(),
                reading: c.findings.reading(),
                dns: self.metrics.dns.clone(),
                index: index.clone(),
                network: self.own.network.clone(),
            },
            answers: diagnostics::Answers::new(c.proxies.clone()),
        };
        tasks.spawn(uplink::keep_watching(watch, stop.clone()));
        tasks.spawn(uplink::persist(
            self.state.view(),
            self.store.membership().federation,
            c.held.subscribe(),
            c.on_disk.clone(),
            stop.clone(),
        ));
        let renewal = enroll::Renewal {
            vault: self.vault.clone(),
            kept: self.credentials.clone(),
            store: self.store.clone(),
            leadership: leadership.clone(),
            removal: c.removal.clone(),
            state: self.state.clone(),
            held: c.held.clone(),
            projected: self.args.projected.projected(self.uid.clone()),
            given: self.given.clone(),
            standing: c.standing.clone(),
        };
        renewal.begin();
        tasks.spawn(enroll::keep_renewed(renewal, stop.clone()));
    }

    /// Spawns the loops that write imports. Loops that write under the Lease stop before it is released.
    fn spawn_sink(&self, tasks: &Tasks, writers: &TaskTracker, stop: &CancellationToken, parts: SinkParts) {
        let c = &self.channels;
        match parts.place {
            Place::Files { out, writer, .. } => self.spawn_output(tasks, stop, &out, writer),
            Place::Kubernetes { client, args, restored } => {
                self.spawn_reports(tasks, stop, (&client, &args.replica), &parts.index);
                let exchange = replica_reports::Exchange {
                    namespace: args.namespace.clone(),
                    replica: args.replica.clone(),
                    proxies: c.proxies.subscribe(),
                    others: c.others.clone(),
                };
                tasks.spawn(replica_reports::keep(client.clone(), exchange, stop.clone()));
                let policies = sealane_agent_sink::kubernetes::policies::Inputs {
                    index: parts.index,
                    catalog: c.catalog.subscribe(),
                    proxies: c.proxies.subscribe(),
                    others: c.others.subscribe(),
                    leadership: parts.leadership.clone(),
                };
                let run =
                    sealane_agent_sink::kubernetes::policies::keep(client.clone(), policies, stop.clone());
                tasks.spawn(writers.track_future(run));
                let membership = self.store.membership();
                let inputs = sealane_agent_sink::kubernetes::Inputs {
                    cluster: membership.cluster.clone(),
                    federation: membership.federation,
                    namespace: args.namespace.to_string(),
                    replica: args.replica,
                    marks: self.args.marks(),
                    held: c.held.subscribe(),
                    common: c.common.subscribe(),
                    refused: c.answers.refused(),
                    acknowledged: c.answers.acknowledged(),
                    confirmed: Confirmed::default(),
                    assigned: parts.assigned,
                    doors: c.doors.clone(),
                    listening: c.listening.subscribe(),
                    ranges: c.ranges.subscribe(),
                    outcome: c.outcome.clone(),
                    troubles: c.troubles.clone(),
                    metrics: self.metrics.sink.clone(),
                    restored: restored.subscribe(),
                    over: false,
                };
                let run = sealane_agent_sink::kubernetes::run(client, inputs, parts.leadership, stop.clone());
                tasks.spawn(writers.track_future(run));
            }
        }
    }

    /// Spawns the loops that record Events from proxy reports. They need no Lease: each proxy reports to one replica.
    fn spawn_reports(
        &self,
        tasks: &Tasks,
        stop: &CancellationToken,
        (client, replica): (&kube::Client, &str),
        index: &Arc<RwLock<Index>>,
    ) {
        let c = &self.channels;
        let refused = sealane_agent_sink::kubernetes::policies::events::Reports {
            index: index.clone(),
            proxies: c.proxies.subscribe(),
            replica: replica.to_owned(),
        };
        tasks.spawn(sealane_agent_sink::kubernetes::policies::events::keep_telling(
            client.clone(),
            refused,
            stop.clone(),
        ));
        let uncaptured = sealane_agent_sink::kubernetes::capture_events::Inputs {
            index: index.clone(),
            proxies: c.proxies.subscribe(),
            replica: replica.to_owned(),
        };
        tasks.spawn(sealane_agent_sink::kubernetes::capture_events::keep(
            client.clone(),
            uncaptured,
            stop.clone(),
        ));
    }

    fn spawn_source(
        &self,
        tasks: &Tasks,
        stop: &CancellationToken,
        place: &Place,
    ) -> Result<Arc<RwLock<Index>>, StateError> {
        let index = place.pod().map_or_else(Index::default, |agent| Index::of_agent_in(agent.namespace));
        let index = Arc::new(RwLock::new(index));
        let (sender, events) = mpsc::channel(EVENTS);
        place.follow(tasks, &self.state, sender)?;
        tasks.spawn(source::follow_source(
            events,
            (index.clone(), place.pod()),
            self.own.clone(),
            self.channels.catalog.clone(),
            (self.channels.findings.clone(), Lookout { home: place.home(), ..self.channels.lookout.clone() }),
            stop.clone(),
        ));
        Ok(index)
    }

    /// Spawns the loops that track the gateways' external addresses, their open ports, and the callers they deny.
    fn spawn_gateways(
        &self,
        tasks: &Tasks,
        stop: &CancellationToken,
        place: &Place,
        leadership: &Leadership,
    ) {
        let c = &self.channels;
        let outlook = Outlook { nodes: c.lookout.nodes.subscribe(), told: c.outside.clone() };
        place.look_outside(tasks, &self.args.gateways, outlook, stop);
        let bell = Doorbell {
            ready: c.lookout.ready.subscribe(),
            doors: c.doors.subscribe(),
            leadership: leadership.clone(),
            listening: c.listening.clone(),
        };
        tasks.spawn(gateways::keep_ringing(bell, stop.clone()));
        tasks.spawn(gateways::keep_telling_refused(c.proxies.subscribe(), place.bell(), stop.clone()));
    }

    /// Spawns the loop that tracks and rotates the cluster's root certificates.
    fn spawn_roots(
        &self,
        tasks: &Tasks,
        stop: &CancellationToken,
        gate: &Gate,
        (leadership, pods): (&Leadership, &Pods),
    ) {
        let c = &self.channels;
        let keeping = sealane_agent_identity::root_rotation::reconciler::Keeping {
            ca: self.ca.clone(),
            vault: self.vault.clone(),
            state: self.state.clone(),
            leadership: leadership.clone(),
            gate: gate.clone(),
            serving: self.serving.clone(),
            life: self.args.svid_ttl,
            given: self.args.given_root(),
            pods: pods.clone(),
            proxies: c.proxies.subscribe(),
            held: c.held.subscribe(),
            holders: c.answers.holders(),
            published: c.roots.clone(),
            told: c.root.clone(),
        };
        tasks.spawn(sealane_agent_identity::root_rotation::reconciler::keep(keeping, stop.clone()));
    }

    fn spawn_services(
        &self,
        tasks: &Tasks,
        stop: &CancellationToken,
        listener: TcpListener,
        gate: &Gate,
        (index, pods): (Arc<RwLock<Index>>, Pods),
    ) {
        let c = &self.channels;
        let (probes, lane_events) = mpsc::channel(PROBES);
        tasks.spawn(loops::keep_lanes(
            lane_events,
            c.held.subscribe(),
            c.lanes.clone(),
            c.verdicts.clone(),
            self.metrics.clone(),
            stop.clone(),
        ));
        let (held, common) = (c.held.subscribe(), c.common.subscribe());
        tasks.spawn(peer_probe::keep_asking(self.state.clone(), held, common, probes.clone(), stop.clone()));
        let grants = Arc::new(Grants::of(&self.vault, &self.ca));
        let identity = IdentityService {
            ca: self.ca.clone(),
            grants: grants.clone(),
            pods,
            trust_domain: self.own.trust_domain.clone(),
            ttl: self.args.svid_ttl,
            issued: self.metrics.issued.clone(),
        };
        let config = ConfigService {
            own: self.own.clone(),
            common: c.common.subscribe(),
            origins: c.lookout.origins.subscribe(),
            drain: c.lookout.drain.subscribe(),
            index,
            probes,
            proxies: c.proxies.clone(),
            experiences: c.experiences.clone(),
            stop: stop.clone(),
            connections: Arc::new(AtomicU64::new(1)),
        };
        let acceptor = proxies(listener, gate, &self.serving, stop);
        let routes =
            tonic::service::Routes::new(IdentityServer::new(identity)).add_service(ConfigServer::new(config));
        tasks.spawn(sealane_runtime::grpc::serve(acceptor, routes));
        let (ca, serving, ttl) = (self.ca.clone(), self.serving.clone(), self.args.svid_ttl);
        tasks.spawn(loops::upkeep(ca, serving, ttl, grants, stop.clone()));
    }
}

/// Loads the view saved by the previous run. A corrupt file is moved aside and logged; the servers resend the view.
fn last_view(state: &StateDir, membership: &Membership) -> Held {
    match view::load(&state.view(), membership.federation) {
        Ok(Some(held)) => {
            let (revision, imports) = (held.revision, held.imports().count());
            tracing::info!(
                %revision, imports,
                "serving the cached view from disk until a federation server responds"
            );
            held
        }
        Ok(None) => Held::nothing(),
        Err(error) => {
            let aside = state.view().with_extension("damaged");
            let moved = std::fs::rename(state.view(), &aside).is_ok();
            tracing::error!(
                error = %error, moved, aside = %aside.display(),
                "cannot use the cached view on disk: waiting for a federation server to send a new one"
            );
            Held::nothing()
        }
    }
}
