//! Startup and shutdown of the proxy.

pub(crate) mod admin;
pub(crate) mod args;
mod saved_addresses;
mod spare_worker;

use crate::config::builder::SnapshotBuilder;
use crate::config::persist::ConfigStore;
use crate::config::snapshot::SharedConfig;
use crate::connections::{ConnectionRegistry, Drain, StatsReporter};
use crate::context::ProxyContext;
use crate::control::discovery::DiscoveryClient;
use crate::control::endpoint_discovery;
use crate::control::initial_sync::{self, InitialSync};
use crate::control::lane_probe;
use crate::control::queries::ProxyQueryHandler;
use crate::dns::{Resolver, forwarder};
use crate::identity::{DelegatedCertCache, IdentityManager, IdentitySources};
use crate::inbound::capture::{self as inbound_capture, InboundCapture};
use crate::inbound::revocation;
use crate::io::splice::PipePool;
use crate::listen::app_health;
use crate::listen::conn_limit::{ConnectionLimiter, ListenerLimits};
use crate::listen::port_listeners;
use crate::outbound::{capture, listeners, syn_check};
use crate::role::gateway::gateway_port::GatewayPortServer;
use crate::role::ingress::IngressServer;
use crate::role::{gateway, sidecar};
use crate::session::memory_budget;
use crate::supervisor::SupervisorLink;
use crate::telemetry::capture_check;
use crate::telemetry::metrics::ProxyMetrics;
use crate::telemetry::sinks::otlp;
use crate::workload_api;
use anyhow::{Context as _, bail};
use args::{Args, Role};
use futures::future::OptionFuture;
use sealane_core::labels::IDENTITY_HEADER;
use sealane_proto::agent::v1 as wire;
use sealane_runtime::file::{self, FileLock};
use sealane_runtime::{acceptor, aligned_timer};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

/// Capacity of the queue of probe results for the agent: a few seconds' worth for many peers.
const PROBE_RESULT_QUEUE_LEN: usize = 1024;

/// A draining proxy with outbound listeners exits only after it has had no connection for this long, because its application
/// may be about to open one.
const DRAIN_IDLE_PERIOD: Duration = Duration::from_secs(1);

/// How long blocking work, such as a DNS lookup or file I/O, may delay the exit.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a proxy until SIGTERM or SIGINT, then drains it.
///
/// # Errors
/// Fails if the proxy cannot start: an address is in use, the directory is unusable, or the identity is refused.
pub fn run(args: Args) -> anyhow::Result<()> {
    if let Some((flag, why)) = args.inapplicable_flag() {
        bail!("{flag} does not apply to this role, so remove it: {why}");
    }
    let runtime = args.runtime().context("cannot start the runtime")?;
    let ended = runtime.block_on(run_until_signal(args));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    ended
}

async fn run_until_signal(args: Args) -> anyhow::Result<()> {
    args.log.start();
    warn_forgeable_identity_header(&args);
    // A connection needs two descriptors, one more for each side whose send buffer was ever full, and two for each splice pipe.
    if let Err(error) = sealane_runtime::process::raise_descriptor_limit() {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
    aligned_timer::use_timerfd().context("cannot create a timer")?;
    let mut signals = ShutdownSignals::new().context("cannot handle signals")?;
    let drain = Drain::default();
    let proxy = serve(args.clone(), drain.clone());
    tokio::pin!(proxy);
    let background = tokio::select! {
        started = &mut proxy => started?,
        () = signals.next() => return Ok(()),
    };
    tokio::select! {
        () = signals.next() => linger(&drain, args.linger, signals.next()).await,
        () = drain.wait_draining() => {}
    }
    drain.begin();
    let idle_period = if args.has_outbound() { DRAIN_IDLE_PERIOD } else { Duration::ZERO };
    tokio::select! {
        () = drain.finish(args.drain_timeout, idle_period) => {}
        () = signals.next() => {
            drain.kill();
            drain.finish(args.drain_timeout, Duration::ZERO).await;
        }
    }
    drop(background);
    tracing::info!("stopped");
    Ok(())
}

/// Keeps accepting connections for `time`, so that load balancers can notice the shutdown.
async fn linger(drain: &Drain, time: Duration, signal: impl Future<Output = ()>) {
    if time.is_zero() {
        return;
    }
    drain.leave();
    tracing::info!(linger_ms = time.as_millis(), "stopping: still accepting connections during --linger");
    tokio::select! {
        () = tokio::time::sleep(time) => {}
        () = signal => {}
        () = drain.wait_draining() => {}
    }
}

struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl ShutdownSignals {
    fn new() -> std::io::Result<Self> {
        Ok(ShutdownSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Background tasks that stop when the proxy stops.
#[derive(Debug)]
pub(crate) struct BackgroundTasks {
    tasks: Vec<tokio::task::JoinHandle<()>>,
    /// The locks on the state directory and the key directory.
    _directories: Vec<FileLock>,
}

impl BackgroundTasks {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(tokio::spawn(task));
    }

    /// Spawns an accept loop that a sidecar keeps during its drain. A worker ends it, because its successor accepts from the
    /// same socket.
    fn spawn_listener(
        &mut self,
        args: &Args,
        drain: &Drain,
        accept: impl Future<Output = ()> + Send + 'static,
    ) {
        let (drain, is_shared) = (drain.clone(), args.node_worker);
        self.spawn(async move {
            tokio::select! {
                biased;
                () = drain.wait_draining(), if is_shared => {}
                () = accept => {}
            }
        });
    }
}

impl Drop for BackgroundTasks {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// The listeners. They are bound first, so that an address in use fails the start at once.
struct ProxyListeners {
    admin: TcpListener,
    probes: Option<TcpListener>,
    health: Option<TcpListener>,
    traffic: TrafficListeners,
}

/// The listeners for peers and applications.
struct TrafficListeners {
    /// The port for other proxies. An ingress has none.
    inbound: Option<TcpListener>,
    outbound: Vec<(TcpListener, crate::config::snapshot::ImportPort)>,
    capture: Option<TcpListener>,
    capture_inbound: Option<TcpListener>,
    workload_api: Option<UnixListener>,
}

impl ProxyListeners {
    /// Binds the listeners, or receives them from the supervisor.
    async fn open(args: &Args) -> anyhow::Result<(Self, Option<Arc<SupervisorLink>>)> {
        if !args.node_worker {
            return Ok((Self::bind(args)?, None));
        }
        let (supervisor, [inbound, capture, capture_inbound, admin]) = SupervisorLink::open().await?;
        let (inbound, capture, capture_inbound) = (Some(inbound), Some(capture), Some(capture_inbound));
        let traffic =
            TrafficListeners { inbound, outbound: Vec::new(), capture, capture_inbound, workload_api: None };
        Ok((ProxyListeners { admin, probes: None, health: None, traffic }, Some(Arc::new(supervisor))))
    }

    fn bind(args: &Args) -> anyhow::Result<Self> {
        let at = |flag, address: SocketAddr| {
            acceptor::bind(address).with_context(|| format!("{flag}: cannot listen on {address}"))
        };
        let outbound = args.outbound.iter().map(|e| Ok((at("--outbound", e.listen)?, e.import.clone())));
        let admin = at("--admin", args.admin)?;
        let probes = args.probe_port.map(|port| SocketAddr::new(args.listen_ip(), port));
        let probes = probes.map(|address| at("--probe-port", address)).transpose()?;
        let traffic = TrafficListeners {
            inbound: args.inbound.map(|address| at("--inbound", address)).transpose()?,
            outbound: outbound.collect::<anyhow::Result<_>>()?,
            capture: args.capture.map(|address| at("--capture", address)).transpose()?,
            capture_inbound: args.capture_inbound.map(|a| at("--capture-inbound", a)).transpose()?,
            workload_api: args.workload_api.as_deref().map(workload_api::bind).transpose()?,
        };
        let health = args.health_listen.map(|address| at("--health-listen", address)).transpose()?;
        Ok(ProxyListeners { admin, probes, health, traffic })
    }

    fn own_addresses(&self, advertise: Option<SocketAddr>) -> std::io::Result<Vec<SocketAddr>> {
        let TrafficListeners { inbound, outbound, capture, capture_inbound, .. } = &self.traffic;
        let probes = self.probes.as_ref();
        let listeners = [
            Some(&self.admin),
            probes,
            self.health.as_ref(),
            inbound.as_ref(),
            capture.as_ref(),
            capture_inbound.as_ref(),
        ];
        let all = listeners.into_iter().flatten().chain(outbound.iter().map(|(listener, _)| listener));
        all.map(TcpListener::local_addr).chain(advertise.map(Ok)).collect()
    }
}

impl TrafficListeners {
    /// Starts accepting connections. Inbound ones wait until the agent has had time to update a saved configuration.
    fn open(
        self,
        background: &mut BackgroundTasks,
        context: &Arc<ProxyContext>,
        args: &Args,
        delegated_certs: Option<Arc<DelegatedCertCache>>,
        sync_state: watch::Receiver<InitialSync>,
    ) {
        if let Some(delegated_certs) = delegated_certs {
            let limiter = ConnectionLimiter::new(limits(args).for_gateway_ports());
            let port_server =
                GatewayPortServer::new(Arc::clone(context), limiter, Arc::clone(&delegated_certs));
            background.spawn(port_listeners::serve(port_server, args.listen_ip()));
            background.spawn(delegated_certs.run_eviction());
        }
        for (listener, import) in self.outbound {
            let (service, port) = (&import.service, import.port);
            if !context.current.load().outbound.get(service).is_some_and(|o| o.ports.contains_key(&port)) {
                tracing::warn!(%service, port, "--outbound names a service or port that is not currently imported: connections to it \
                     are refused until it is");
            }
            background.spawn(listeners::serve(Arc::clone(context), listener, import));
        }
        if let Some(listener) = self.workload_api {
            background.spawn(workload_api::serve(Arc::clone(context), listener));
        }
        if let Some(channel) = context.supervisor.as_ref().and_then(|link| link.workload_api.clone()) {
            background.spawn_listener(
                args,
                &context.connections.drain,
                workload_api::serve_received(Arc::clone(context), channel),
            );
        }
        if args.listen_imports {
            background.spawn(listeners::sync_listeners(Arc::clone(context)));
        }
        if let Some(listener) = self.capture {
            background.spawn_listener(
                args,
                &context.connections.drain,
                capture::serve(Arc::clone(context), listener),
            );
            if let Some(trial) = args.test_capture {
                let test =
                    capture_check::run_capture_test(Arc::clone(&context.metrics), trial, args.node_worker);
                background.spawn_listener(args, &context.connections.drain, test);
            }
        }
        let (context, role, limits) = (Arc::clone(context), args.role, limits(args));
        let public_ports = (role == Role::Ingress)
            .then(|| port_listeners::serve(IngressServer::new(Arc::clone(&context)), args.listen_ip()));
        background.spawn(async move {
            if !initial_sync::wait(sync_state).await {
                tracing::warn!(
                    "the agent has sent no configuration, so the saved policies apply until it does"
                );
            }
            // Use separate connection limiters, so that plaintext callers cannot use up the slots of callers with a proxy.
            let limiter = || ConnectionLimiter::new(limits.clone());
            let mtls = async {
                match (role, self.inbound) {
                    (Role::Sidecar, Some(port)) => {
                        sidecar::serve(Arc::clone(&context), limiter(), port).await
                    }
                    (Role::Gateway, Some(port)) => {
                        gateway::serve(Arc::clone(&context), limiter(), port).await
                    }
                    (Role::Ingress, _) | (_, None) => {}
                }
            };
            let plaintext = self
                .capture_inbound
                .map(|listener| inbound_capture::serve(Arc::clone(&context), limiter(), listener));
            tokio::join!(mtls, OptionFuture::from(plaintext), OptionFuture::from(public_ports));
        });
    }
}

async fn export_spans(context: Arc<ProxyContext>) {
    otlp::run_exporter(&context.metrics.sinks, || context.identity.current().spiffe_id, context.mark).await;
}

/// Starts all listeners and tasks, and returns once the proxy is serving.
async fn serve(args: Args, drain: Drain) -> anyhow::Result<BackgroundTasks> {
    let mut background = BackgroundTasks { tasks: Vec::new(), _directories: lock_directories(&args)? };
    warn_without_pod(&args);
    let (listeners, supervisor) = ProxyListeners::open(&args).await?;
    if let Some(supervisor) = &supervisor {
        background.spawn(Arc::clone(supervisor).send_heartbeats(drain.clone()));
    }
    let own_addresses = listeners.own_addresses(args.advertise)?;
    let metrics = Arc::new(ProxyMetrics::new());
    let admin_state = Arc::new(admin::ProxyAdminState {
        context: OnceLock::new(),
        awaits_mesh: AtomicBool::new(false),
        awaits_gateway: AtomicBool::new(false),
        wait_reason: crate::identity::wait_reason::IdentityWaitReason::default(),
        metrics: Arc::clone(&metrics),
        drain: drain.clone(),
    });
    let admin_address = listeners.admin.local_addr()?;
    tracing::info!(address = %admin_address, "admin listener started");
    let admin = admin::serve(Arc::clone(&admin_state), listeners.admin, admin_proxy_header(&args));
    background.spawn_listener(&args, &drain, admin);
    if let Some(listener) = listeners.health {
        background.spawn(admin::health::serve(Arc::clone(&admin_state), listener));
    }
    if let Some(listener) = listeners.probes {
        // Serve the application's health probes before the proxy has an identity, because the application's health does not
        // depend on it.
        background.spawn(app_health::serve(args.app_probe.clone(), listener));
    }

    let mark = socket_mark(&args);
    let resolver = start_resolver(&args, mark, &mut background)?;
    let identity_manager = obtain_identity(&args, mark, &admin_state).await?;
    let current = SharedConfig::new();
    let context = Arc::new(ProxyContext {
        identity: identity_manager.identity.clone(),
        delegated_certs: (args.role == Role::Gateway).then(|| identity_manager.delegated_certs()),
        exit_certificates: args.exit_certificates.clone(),
        connections: ConnectionRegistry::new(Arc::clone(&metrics), current.policy_changes.clone(), drain),
        current,
        metrics: Arc::clone(&metrics),
        pipes: PipePool::new(args.max_pipes),
        mark,
        resolver,
        own_addresses,
        memory_budget: Arc::default(),
        pending_migrations: Arc::default(),
        preconnects: Default::default(),
        rate_limiters: Default::default(),
        tokens: Default::default(),
        max_outbound: args.max_connections.get(),
        http_limits: args.http_limits(),
        identity_header_ports: args.identity_header_ports.clone(),
        supervisor,
    });
    if args.capture_dns {
        background.spawn(crate::outbound::egress::datagrams::serve(Arc::clone(&context)));
    }
    let inbound_address = listeners.traffic.inbound.as_ref().map(TcpListener::local_addr).transpose()?;
    let discovery = discovery_client(&args, &context, &identity_manager, inbound_address);
    let (results, probed) = mpsc::channel(PROBE_RESULT_QUEUE_LEN);
    background.spawn(identity_manager.run_renewal(metrics, discovery.welcomed()));
    let sync_state = discovery.initial_sync();
    background.spawn(discovery.run(probed));
    background.spawn(endpoint_discovery::run(Arc::clone(&context)));
    supervise_connections(&args, &context, &mut background);
    background.spawn(export_spans(Arc::clone(&context)));
    if args.probe || args.role == Role::Gateway {
        background.spawn(lane_probe::run_probes(Arc::clone(&context), results));
    }
    wait_configured(&context.current, &args, &admin_state).await;
    listeners.traffic.open(&mut background, &context, &args, context.delegated_certs.clone(), sync_state);
    port_listeners::wait_first_bind_attempt(&context.current).await;
    let spiffe_id = context.identity.current().spiffe_id;
    // Setting the admin listener's proxy context cannot fail, because it is set only here.
    let _ = admin_state.context.set(Arc::clone(&context));
    if let Some(supervisor) = &context.supervisor {
        background.spawn(syn_check::serve(Arc::clone(&context)));
        supervisor.set_ready();
    }
    tracing::info!(role = %args.role.as_str(), inbound = inbound_address.map(tracing::field::display), admin = %admin_address, %spiffe_id, "ready");
    Ok(background)
}

/// Starts the tasks that end open connections: for revocations, for the drain of a cluster, and for the memory budget.
fn supervise_connections(args: &Args, context: &Arc<ProxyContext>, background: &mut BackgroundTasks) {
    background.spawn(revocation::run_revocation(Arc::clone(context), args.revoked_timeout));
    background.spawn(crate::outbound::cluster_drain::run(Arc::clone(context)));
    background.spawn(memory_budget::enforce_budget(Arc::clone(&context.memory_budget)));
}

/// Captured DNS queries are forwarded from now on, because they need no identity and no configuration.
fn start_resolver(
    args: &Args,
    mark: Option<u32>,
    background: &mut BackgroundTasks,
) -> anyhow::Result<Arc<Resolver>> {
    let resolver = Arc::new(Resolver::load(args.resolv_conf.as_deref(), args.hosts_file.as_deref(), mark)?);
    if let Some(directory) = &args.dir {
        background.spawn(saved_addresses::restore(sealane_runtime::egress::DnsCache::system(), directory));
    }
    if args.capture_dns {
        background.spawn(forwarder::start(&resolver));
    }
    Ok(resolver)
}

async fn obtain_identity(
    args: &Args,
    mark: Option<u32>,
    admin: &admin::ProxyAdminState,
) -> anyhow::Result<IdentityManager> {
    // An uncaptured pod must not become ready. The inbound rules would also freeze an earlier connection to the agent.
    if let Some(target) = args.test_capture.filter(|_| args.wait_for_capture) {
        admin.wait_reason.set(capture_check::RULES_MISSING_MESSAGE.to_owned());
        capture_check::wait_for_rules(target).await;
        admin.wait_reason.set("waiting for the agent".to_owned());
    }
    let manager = IdentityManager::obtain(identity_sources(args, mark, admin)).await?;
    args.check_identity(&manager.identity.current().spiffe_id)?;
    Ok(manager)
}

fn identity_sources(args: &Args, mark: Option<u32>, admin: &admin::ProxyAdminState) -> IdentitySources {
    IdentitySources {
        pod: args.pod_files(),
        token: args.token_file.clone(),
        wait: args.wait_for_token,
        directory: args.dir.clone(),
        agent: args.agent.clone(),
        mark,
        wait_reason: admin.wait_reason.clone(),
    }
}

/// Creates the client of the agent, and applies the saved configuration.
fn discovery_client(
    args: &Args,
    context: &Arc<ProxyContext>,
    identity_manager: &IdentityManager,
    inbound_address: Option<SocketAddr>,
) -> DiscoveryClient {
    let mut discovery = DiscoveryClient::new(
        identity_manager.channel(),
        hello(args, inbound_address),
        SnapshotBuilder::new(identity_manager.identity.clone()),
        Arc::clone(&context.current),
        Arc::clone(&context.metrics),
        args.key_dir
            .as_deref()
            .map(ConfigStore::with_keys)
            .or_else(|| args.dir.as_deref().map(ConfigStore::new)),
    );
    discovery.set_app_ports(InboundCapture::new(args.capture_inbound, &args.capture_inbound_ports));
    discovery.set_query_handler(ProxyQueryHandler::new(Arc::clone(context)));
    discovery.report_drain(context.connections.drain.clone());
    discovery.set_requires_mesh(args.mesh);
    discovery.restore();
    discovery
        .set_stats_reporter(StatsReporter::new(Arc::clone(&context.connections), context.identity.clone()));
    discovery
}

/// The mark for the proxy's own sockets, if it captures traffic and may set one.
fn socket_mark(args: &Args) -> Option<u32> {
    let mark = (args.capture.is_some() && capture::may_mark()).then_some(capture::SOCKET_MARK);
    if args.capture.is_some() && mark.is_none() && !args.node_worker {
        // This is the normal setup of a sidecar, which has no capabilities.
        tracing::debug!("the proxy does not mark its sockets, so the redirect rule must exclude its user");
    }
    mark
}

/// Waits for the first configuration, saved or from the agent. The proxy accepts no connection before it.
async fn wait_configured(config: &SharedConfig, args: &Args, admin: &admin::ProxyAdminState) {
    let mut changes = config.changes();
    while !config.load().configured() && changes.changed().await.is_ok() {}
    while args.role == Role::Ingress && config.load().ingress.is_none() && changes.changed().await.is_ok() {}
    if config.load().lacks_gateway() {
        tracing::warn!("{}", admin::NotReady::GatewayMissing);
        admin.awaits_gateway.store(true, Ordering::Relaxed);
        while config.load().lacks_gateway() && changes.changed().await.is_ok() {}
        admin.awaits_gateway.store(false, Ordering::Relaxed);
    }
    if args.mesh && config.load().mesh.is_none() {
        tracing::warn!("{}", admin::AWAITS_MESH);
        admin.awaits_mesh.store(true, Ordering::Relaxed);
        while config.load().mesh.is_none() && changes.changed().await.is_ok() {}
        admin.awaits_mesh.store(false, Ordering::Relaxed);
    }
}

fn admin_proxy_header(args: &Args) -> admin::ProxyHeader {
    match args.proxy_protocol_from.is_empty() {
        true => admin::ProxyHeader::Rejected,
        false => admin::ProxyHeader::Optional,
    }
}

fn warn_without_pod(args: &Args) {
    if args.role == Role::Sidecar && args.pod.is_none() {
        tracing::warn!(
            "--pod is missing, so this sidecar belongs to no Service and rejects all connections to \
             Services at --inbound"
        );
    }
}

fn warn_forgeable_identity_header(args: &Args) {
    if !args.identity_header_ports.is_empty() && args.capture_inbound.is_none() {
        tracing::warn!(
            "--identity-header-ports is set without --capture-inbound: a caller that connects to the application directly \
             can forge the header {IDENTITY_HEADER}"
        );
    }
}

fn limits(args: &Args) -> ListenerLimits {
    ListenerLimits {
        total: args.max_connections.get(),
        per_source: args.max_connections_per_source.get(),
        rate: args.max_rate_per_source.get(),
        allow: args.allow_from.clone(),
        balancers: args.proxy_protocol_from.clone(),
        ..ListenerLimits::default()
    }
}

fn hello(args: &Args, inbound: Option<SocketAddr>) -> wire::ProxyHello {
    let role = match args.role {
        Role::Sidecar => wire::Role::Sidecar,
        Role::Gateway => wire::Role::Gateway,
        Role::Ingress => wire::Role::Ingress,
    };
    let pod = args.pod.as_ref();
    let mut hello = sealane_proto::hello::hello(None);
    hello.features.extend(match args.role {
        Role::Sidecar => Some(sealane_proto::hello::FEATURE_LOCAL_CALLS.to_owned()),
        Role::Gateway => Some(sealane_proto::hello::FEATURE_GATEWAY_PORTS.to_owned()),
        Role::Ingress => None,
    });
    hello.features.extend(sealane_proto::required_features::SUPPORTED.map(str::to_owned));
    hello.features.push(sealane_proto::hello::FEATURE_ROUTES.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_DRAINS.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_IDENTITY_GRANTS.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_TRAFFIC_POLICY_V2.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_SESSION_PERSISTENCE.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_SUMMARIES.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_HEALTH_ADVICE.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_EGRESS.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_EGRESS_V2.to_owned());
    hello.features.push(sealane_proto::hello::FEATURE_CLUSTER_ADDRESSES.to_owned());
    if args.node_worker {
        hello.features.push(sealane_proto::hello::FEATURE_NODE_WORKER.to_owned());
        hello.features.push(sealane_proto::hello::FEATURE_IMPORT_LOOKUPS.to_owned());
    }
    wire::ProxyHello {
        hello: Some(hello),
        role: role.into(),
        pod_namespace: pod.map(|p| p.namespace.to_string()).unwrap_or_default(),
        pod_name: pod.map(|p| p.name.clone()).unwrap_or_default(),
        inbound_address: args.advertise.or(inbound).map(|address| address.to_string()).unwrap_or_default(),
        ingress_gateway: args.gateway.clone().unwrap_or_default(),
        local_subscriptions: Vec::new(),
    }
}

fn lock_directories(args: &Args) -> anyhow::Result<Vec<FileLock>> {
    if args.key_dir.is_some() && args.key_dir == args.dir {
        bail!("--key-dir must differ from --dir: use a directory in memory, such as one in /run");
    }
    let directories = [("--dir", &args.dir), ("--key-dir", &args.key_dir)].into_iter();
    directories.filter_map(|(flag, path)| Some(lock_directory(flag, path.as_deref()?))).collect()
}

/// Creates a directory if needed, and locks it.
fn lock_directory(flag: &'static str, directory: &Path) -> anyhow::Result<FileLock> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    file::lock(directory).context(flag)
}

#[cfg(test)]
mod tests;
