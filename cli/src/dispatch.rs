//! Dispatches the command line to its command, on a suitable runtime.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
mod proxy;
mod remote;

use crate::args::{self, Args, ClusterCommand, Command, FederationArgs, FederationCommand, ServerCommand};
use crate::commands::access::{self, AccessCommand};
use crate::commands::mesh::{self, MeshCommand};
use crate::commands::users::{self, AdminCommand, OperatorCommand, ReaderCommand};
use crate::commands::{clusters, drain, explain, history, services, status, transfer, what_if};
use crate::controller::{self, KubernetesCommand};
use crate::k8s::hub::{HubCluster, ServerAccess};
use crate::options::GlobalArgs;
use crate::{backup, commands, completion, convert, dns, federation_root, install, uninstall, validate};
use anyhow::{Context, Result, bail, ensure};
use sealane_api::config_objects::ConfigCategory;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::exit::CommandFailure;
use sealane_client::output::OutputFormat;
use sealane_client::rest::StatusClient;
use sealane_core::state::UserRole;
use sealane_runtime::key_exchange::PostQuantumArgs;
use std::future::Future;
use std::process::ExitCode;
use tokio::runtime::{Builder, Runtime};

/// Runs the command.
///
/// # Errors
/// Returns the command's error; [`sealane_client::exit::code`] maps it to the exit code.
pub fn run(args: Args) -> Result<ExitCode> {
    let Args { global, post_quantum, command } = args;
    post_quantum.install();
    let _copies = crate::transcode::TemporaryCopies;
    if !command.queries_servers() {
        reject_global_options(&global, command.has_format())?;
    }
    if let Some(context) = &global.federation_context {
        ensure!(
            global.context.is_none(),
            "--credentials and --federation-context both select the federation: give only one of them"
        );
        if !runs_locally(&command) {
            let hub = HubCluster::new(context);
            // Ask for confirmation locally: the command in the server's pod has no terminal.
            if let Command::Cluster(ClusterCommand::Remove { name, yes: false }) = &command {
                run_single_threaded(commands::remove::confirm(ServerAccess::Kubernetes(&hub), name))?;
            }
            if let Command::Cluster(ClusterCommand::Drain(args)) = &command {
                run_single_threaded(args.confirm(ServerAccess::Kubernetes(&hub)))?;
            }
            if let Command::Cluster(ClusterCommand::Transfer(args)) = &command {
                run_single_threaded(args.confirm(&hub))?;
            }
            let ended = hub.relay(&command, std::env::args_os())?;
            if let Command::Cluster(ClusterCommand::Remove { name, .. }) = &command
                && ended == ExitCode::SUCCESS
            {
                run_single_threaded(install::delete_managed(&hub, name))?;
            }
            return Ok(ended);
        }
    }
    match command {
        Command::Federation(args) => federation(args, post_quantum)?,
        Command::FederationRoot(command) => {
            run_single_threaded(federation_root::run(command, global.output))?
        }
        Command::Agent(args) => multi_thread_runtime()?.block_on(sealane_agent::run(args))?,
        Command::Problem { code } => commands::problem::run(code, global.output)?,
        Command::Completion { shell } => completion::script(shell)?,
        Command::Complete { words } => {
            run_single_threaded(completion::complete(&args::command_with_descriptions(), &words))?
        }
        Command::Kubernetes(KubernetesCommand::Enter(args)) => {
            run_multi_threaded_logged("info", controller::enter(args))?
        }
        Command::Kubernetes(KubernetesCommand::Attend(args)) => {
            run_single_threaded_logged("info", controller::attend(args))?
        }
        Command::Kubernetes(KubernetesCommand::Crds(args)) => {
            run_multi_threaded_logged("info", controller::crds(args))?
        }
        Command::Restore(args) => run_multi_threaded_logged("info", backup::restore(*args))?,
        Command::Uninstall(args) => run_multi_threaded_logged("info", uninstall::uninstall(args))?,
        Command::Dns(command) => run_single_threaded(dns::run(command, global.output))?,
        Command::Mesh(MeshCommand::Add(args)) => run_single_threaded(mesh::add::run(&args, global.output))?,
        Command::Admin(AdminCommand::Recover(args)) => {
            run_single_threaded(users::recover::run(&args, global.output))?
        }
        Command::Proxies(args) => run_single_threaded(commands::proxies::run(&args, global.output))?,
        Command::Check(args) => return run_single_threaded(commands::check::run(global, *args)),
        Command::Convert(args) => return convert::run(&args, global.output),
        Command::Validate(args) => return validate::run(&args, global.output),
        #[cfg(target_os = "linux")]
        command if command.needs_linux() => return linux::run(command),
        #[cfg(not(target_os = "linux"))]
        command if command.needs_linux() => bail!(crate::needs_linux::NeedsLinux::of_this_process()),
        command => run_single_threaded(administer(global, command))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether a command must run on this machine: it reads or writes local files, compares with this program's version, or
/// opens a browser.
fn runs_locally(command: &Command) -> bool {
    matches!(
        command,
        Command::Cluster(ClusterCommand::Add(_))
            | Command::Admin(AdminCommand::Create(_))
            | Command::Operator(OperatorCommand::Create(_))
            | Command::Reader(ReaderCommand::Create(_))
            | Command::Upgrade(_)
            | Command::Ui(_)
    )
}

/// Rejects global options that precede a command that queries no server. A user who means kubectl's `--context` would
/// otherwise act on the wrong cluster.
fn reject_global_options(global: &GlobalArgs, has_format: bool) -> Result<()> {
    ensure!(
        global.context.is_none() && global.federation_context.is_none(),
        "this command does not ask the federation's servers, so --credentials and --federation-context have no effect here. \
         For the context of a kubeconfig, use --kube-context"
    );
    ensure!(
        (has_format || global.output == OutputFormat::default()) && !global.consistent,
        "{} no effect here: only commands that query the federation's servers use {}",
        if has_format { "--consistent has" } else { "--output and --consistent have" },
        if has_format { "it" } else { "them" }
    );
    Ok(())
}

fn federation(args: FederationArgs, post_quantum: PostQuantumArgs) -> Result<()> {
    let FederationArgs { command, log } = args;
    match command {
        FederationCommand::Install(args) => {
            log.start();
            multi_thread_runtime()?.block_on(install::federation(args))
        }
        FederationCommand::Server(command) => multi_thread_runtime()?
            .block_on(sealane_federation::run(sealane_federation::Args { command, log, post_quantum })),
    }
}

async fn administer(global: GlobalArgs, command: Command) -> Result<()> {
    if let Some(context) = &global.federation_context {
        let hub = HubCluster::new(context);
        let servers = ServerAccess::Kubernetes(&hub);
        match &command {
            Command::Cluster(ClusterCommand::Add(args)) => {
                return install::add_cluster(servers, args, global.output).await;
            }
            Command::Upgrade(args) => return commands::upgrade::run(servers, *args, global.output).await,
            Command::Reader(ReaderCommand::Create(args)) => {
                return users::create::run(servers, UserRole::Reader, args, global.output).await;
            }
            Command::Operator(OperatorCommand::Create(args)) => {
                return users::create::run(servers, UserRole::Operator, args, global.output).await;
            }
            Command::Admin(AdminCommand::Create(args)) => {
                return users::create::run(servers, UserRole::Admin, args, global.output).await;
            }
            Command::Ui(args) => return commands::ui::run_via_port_forward(&hub, *args, global.output).await,
            // No other command gets here with `--federation-context`: all others were already run in a server's pod.
            _ => {}
        }
    }
    let directory = global.credentials_dir();
    let context = AdminContext::load(&directory)?;
    context.check_expiry()?;
    let format = global.output;
    let mut client = StatusClient::new(context.clone());
    let result = match command {
        Command::Token(command) => commands::token::run(&context, command, format).await,
        Command::Admin(command) => command.run(&context, global.consistent, format).await,
        Command::Operator(command) => command.run(&context, global.consistent, format).await,
        Command::Reader(command) => command.run(&context, global.consistent, format).await,
        Command::Ui(args) => {
            client.refresh_members().await;
            return commands::ui::run(client, args, format).await;
        }
        Command::Cluster(ClusterCommand::Remove { name, yes }) => {
            if !yes {
                commands::remove::confirm(ServerAccess::Direct(&context), &name).await?;
            }
            commands::remove::cluster(&context, &name, format).await
        }
        Command::Cluster(ClusterCommand::Add(args)) => {
            install::add_cluster(ServerAccess::Direct(&context), &args, format).await
        }
        Command::Upgrade(args) => commands::upgrade::run(ServerAccess::Direct(&context), args, format).await,
        Command::Cluster(ClusterCommand::Drain(args)) => drain::drain(&context, &args, format).await,
        Command::Cluster(ClusterCommand::Undrain { name }) => drain::undrain(&context, &name, format).await,
        Command::Cluster(ClusterCommand::Transfer(args)) => transfer::run(&context, &args, format).await,
        Command::Cluster(ClusterCommand::ExpireLeases) => {
            commands::expire_leases::expire(&context, format).await
        }
        Command::Backup(args) => backup::backup(&context, &args, format).await,
        Command::Diagnose(args) => commands::diagnose::run(&client, &args, format).await,
        Command::Server(ServerCommand::RaiseVersion) => {
            commands::raise_version::raise(&context, format).await
        }
        Command::Server(ServerCommand::Remove { id }) => commands::remove::server(&context, id, format).await,
        command => return show(client.consistent(global.consistent), command, format).await,
    };
    // Refresh the saved server addresses afterwards, because the command may have changed the federation's members.
    if !matches!(
        result.as_ref().map_err(anyhow::Error::downcast_ref),
        Err(Some(CommandFailure::Unreachable { .. }))
    ) {
        client.refresh_members().await;
    }
    result
}

/// Runs a read-only command.
///
/// # Errors
/// Fails if no server responds, or the requested object does not exist.
async fn show(mut client: StatusClient, command: Command, format: OutputFormat) -> Result<()> {
    let watch = command.watch();
    let show = async || {
        let result = once(client.clone(), &command, format).await;
        // Refresh the saved server addresses after the command. `sealane status` saves them itself, but only in its own copy
        // of the client, so it needs this refresh only with `--watch`.
        if client.last_responder().is_some() && (watch.watch || !matches!(command, Command::Status(_))) {
            client.refresh_members().await;
        }
        result
    };
    watch.show(show).await
}

async fn once(client: StatusClient, command: &Command, format: OutputFormat) -> Result<()> {
    match command {
        Command::Status(args) => status::run(client, *args, format).await,
        Command::Clusters { name: None, .. } => clusters::all(&client, format).await,
        Command::Clusters { name: Some(name), .. } => clusters::one(&client, name, format).await,
        Command::Services { service: None, .. } => services::all(&client, format).await,
        Command::Services { service: Some(service), .. } => services::one(&client, service, format).await,
        Command::Endpoints { asked: what_if_args, .. } => {
            services::endpoints(&client, what_if_args, format).await
        }
        Command::Explain { asked, request, .. } => explain::run(&client, asked, request, format).await,
        Command::Mesh(MeshCommand::Show(args)) => mesh::show::run(&client, args, format).await,
        Command::Routes(args) => {
            commands::config_objects::run(&client, ConfigCategory::Routes, args, format).await
        }
        Command::Policies(args) => {
            commands::config_objects::run(&client, ConfigCategory::Policies, args, format).await
        }
        Command::Access(AccessCommand::Suggest(args)) => access::suggest(&client, args, format).await,
        Command::Stat(args) => commands::stat::run(&client, args, format).await,
        Command::Tap(args) => commands::tap::run(&client, args, format).await,
        Command::Wait(args) => commands::wait::run(&client, args, format).await,
        Command::History(what_if_args) => history::run(&client, what_if_args, format).await,
        Command::WhatIf(what_if_args) => what_if::run(&client, what_if_args, format).await,
        _ => bail!("this is not a read-only command"),
    }
}

fn multi_thread_runtime() -> Result<Runtime> {
    Builder::new_multi_thread().enable_all().build().context("cannot start the runtime")
}

/// Runs a command on one thread, with warnings logged to standard error.
fn run_single_threaded<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    run_single_threaded_logged("warn", work)
}

fn run_single_threaded_logged<T>(level: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    init_logging(level)?;
    Builder::new_current_thread().enable_all().build().context("cannot start the runtime")?.block_on(work)
}

fn run_multi_threaded_logged<T>(level: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    init_logging(level)?;
    multi_thread_runtime()?.block_on(work)
}

fn init_logging(level: &str) -> Result<()> {
    sealane_log::start_from_env(level).context("SEALANE_LOG")
}
