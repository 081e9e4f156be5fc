//! Starts and stops the agent. The code reads in the order of the start:
//!
//! 1. Lock the state directory, serve the admin endpoints, and bind the ports.
//! 2. Load the agent's identity, or join the federation.
//! 3. Create the subsystems. Each owns its channels, and returns a handle with which the others read them.
//! 4. Start the subsystems' tasks, and open the API for proxies last.
//! 5. On shutdown, cancel all tasks together. The Lease is released only after the tasks that write under it have ended.
//!
//! Invariant: an agent that has joined starts on a full disk, and serves what it has saved.

mod agent;
mod bootstrap;
mod commands;
mod gateways;
mod handles;
mod leader_election;
mod platform;
mod proxies;
mod proxy_config;
mod resources;
mod roots;
mod shutdown;
mod sinks;
mod source;
mod state_disk;
mod tasks;
mod uplink;

use crate::args::{Args, Command, RunArgs};
use crate::status::StatusReporter;
use crate::status::admin::{self, AdminState, RunningAdminState};
use crate::status::metrics::AgentMetrics;
use crate::status::startup::StartupStatus;
use agent::Agent;
use bootstrap::AgentEnrollment;
use gateways::Gateways;
use handles::Handles;
use leader_election::LeaderElection;
use proxies::Proxies;
use proxy_config::ProxyConfig;
use resources::{StartupResources, bind};
use roots::Roots;
use sealane_agent_identity::ca::ProxyAuthenticator;
use sealane_agent_identity::state_dir::StateDir;
use shutdown::AgentShutdown;
use sinks::Sinks;
use source::Source;
use std::sync::Arc;
use tasks::TaskSupervisor;
use tokio_util::sync::CancellationToken;
use uplink::Uplink;

/// Runs the subcommand.
///
/// # Errors
/// Fails if the subcommand fails. The error includes advice.
pub async fn run(args: Args) -> anyhow::Result<()> {
    args.log.start();
    // Each proxy needs a descriptor, and a container's soft limit may be 1,024.
    if let Err(error) = sealane_runtime::process::raise_descriptor_limit() {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
    match args.command {
        Command::Run(args) => run_agent(*args).await,
        Command::WorkloadToken(args) => commands::workload_token(args).await,
        Command::RotateRoot(args) => commands::rotate_root(args).await,
    }
}

async fn run_agent(args: RunArgs) -> anyhow::Result<()> {
    let source = args.source()?;
    let shutdown = AgentShutdown::on_signal(args.linger)?;
    let state = StateDir::create(&args.dir)?;
    let _lock = state.lock()?;
    // Serve the admin endpoints while waiting to join.
    let waiting = StartupStatus::new(&args.projected);
    let (tasks, admin) = (TaskSupervisor::new(shutdown.stop.clone()), AdminState::new(waiting.clone()));
    let listener = bind("--admin-listen", args.admin_listen)?;
    tasks.spawn(admin::serve(listener, admin.clone(), shutdown.stop.clone()));
    // Detect local misconfiguration before the join token is consumed.
    let resources = StartupResources::acquire(&args, source).await?;
    let enrollment = AgentEnrollment::load_or_join(&state, &args, &resources.platform, &waiting);
    let enrollment = shutdown.requested.run_until_cancelled(enrollment).await.transpose()?;
    // The agent stopped before it enrolled. It serves no proxy yet, so there is nothing to drain.
    let Some(enrollment) = enrollment else { return Ok(()) };
    let agent = Agent::new(args, state, enrollment, tasks, shutdown)?;
    serve(&agent, resources, &admin).await
}

/// Runs the subsystems until the agent stops. They live that long, because a loop ends when one of its channels closes.
async fn serve(agent: &Agent, resources: StartupResources, admin: &AdminState) -> anyhow::Result<()> {
    let StartupResources { listener, dns, advertised, platform } = resources;
    let (election, election_handle) = LeaderElection::new(&platform);
    let (source, source_handle) = Source::new(agent, &platform);
    let (uplink, uplink_handle) = Uplink::new(agent)?;
    let (config, config_handle) = ProxyConfig::new();
    let (proxies, proxies_handle) = Proxies::new();
    let (gateways, gateways_handle) = Gateways::new();
    let (roots, roots_handle) = Roots::new(agent);
    let (sinks, sinks_handle) = Sinks::new();
    let handles = &Handles {
        metrics: Arc::new(AgentMetrics::of(proxies_handle.connection_stats.totals())),
        election: election_handle,
        source: source_handle,
        uplink: uplink_handle,
        config: config_handle,
        proxies: proxies_handle,
        gateways: gateways_handle,
        roots: roots_handle,
        sinks: sinks_handle,
    };
    let reporter = handles.status_reporter(agent);
    admin.set_running(RunningAdminState { reporter: reporter.clone(), metrics: handles.metrics.clone() });
    state_disk::start(agent, handles, &platform, advertised)?;
    if platform.is_in_cluster() {
        let monitor = crate::health::cluster_dns::monitor_zone(handles.proxies.connection_stats.clone());
        agent.tasks.spawn(agent.stop.clone().run_until_cancelled_owned(monitor));
    }

    let import_addresses = sinks.import_addresses(agent, &platform)?;
    election.start(agent, &platform);
    config.start(agent, handles, import_addresses);
    roots::start_expiry_monitor(agent, handles, &platform);
    source.start_config_history(agent, handles);
    proxies.restore_observed_calls(agent);
    config.start_ingress_translation(agent, handles, &platform);
    source.start(agent, &platform)?;
    config.start_token_keys(agent, handles, &platform);
    uplink.start(agent, handles, &platform);
    let node_mode = proxies::start_node_mode(agent, handles, &platform);
    sinks.start_range_discovery(agent, &platform);
    let root_namespaces = proxies.start_injection(agent, handles, &platform)?;
    sinks::start_maintenance(agent, handles, &platform, root_namespaces);
    gateways.start(agent, handles, &platform);
    uplink.start_policy_reporters(agent, handles);
    sinks.start_dns(agent, handles, dns);
    proxies.start_reporters(agent, handles, &platform);
    let (authenticator, pods) =
        (ProxyAuthenticator::new(&agent.ca), proxies::attestor(agent, handles, &platform));
    sinks.start(agent, handles, platform);
    agent.writers.close();
    roots.start_rotator(agent, handles, &authenticator, &pods);
    proxies.start_api(agent, handles, listener, (&authenticator, pods), node_mode);
    uplink.persist_removal(agent);
    agent.tasks.spawn(log_when_ready(reporter, agent.stop.clone()));

    agent.stop.cancelled().await;
    agent.wait_for_tasks().await
}

/// Logs once when the agent is ready to serve proxies.
async fn log_when_ready(mut reporter: StatusReporter, stop: CancellationToken) {
    while reporter.not_ready().is_some() {
        tokio::select! {
            () = stop.cancelled() => return,
            () = reporter.receivers.changed() => {}
            changed = reporter.cached_view.changed() => if changed.is_err() { return },
        }
    }
    tracing::info!(cluster = %reporter.store.membership().cluster, "ready");
}
