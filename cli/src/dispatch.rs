//! Dispatches the command line to its command, on a suitable runtime.

mod remote;

use crate::args::{self, Args, ClusterCommand, Command, FederationArgs, FederationCommand, ServerCommand};
use crate::commands::reader::ReaderCommand;
use crate::commands::{clusters, explain, history, services, status, what_if};
use crate::controller::{self, KubernetesCommand};
use crate::k8s::hub::{Hub, Servers};
use crate::options::{GlobalArgs, credentials_from_env};
use crate::{backup, commands, completion, dns, install, uninstall};
use anyhow::{Context, Result, bail, ensure};
use sealane_client::credentials::Context as AdminContext;
use sealane_client::exit::Failure;
use sealane_client::output::Format;
use sealane_client::rest::StatusClient;
use sealane_demo::{echo_app, harness};
use std::future::Future;
use std::process::ExitCode;
use tokio::runtime::{Builder, Runtime};

/// Runs the command.
///
/// # Errors
/// When it fails; [`sealane_client::exit::code`] gives the exit code.
pub fn run(args: Args) -> Result<ExitCode> {
    let Args { global, command } = args;
    if !command.asks_servers() {
        refuse(&global, command.has_format())?;
    }
    if let Some(context) = &global.federation_context {
        ensure!(
            !names_directory(&global),
            "--credentials and --federation-context each say which federation is asked: give only one of them"
        );
        if !is_for_here(&command) {
            let hub = Hub::new(context);
            // Ask for confirmation locally: the command in the server's pod has no terminal.
            if let Command::Cluster(ClusterCommand::Remove { name, yes: false }) = &command {
                operator(commands::remove::ask(Servers::Kubernetes(&hub), name))?;
            }
            let ended = hub.relay(&command, std::env::args_os())?;
            if let Command::Cluster(ClusterCommand::Remove { name, .. }) = &command
                && ended == ExitCode::SUCCESS
            {
                operator(install::forget(&hub, name))?;
            }
            return Ok(ended);
        }
    }
    match command {
        Command::Federation(args) => federation(args)?,
        Command::Agent(args) => several()?.block_on(sealane_agent::run(args))?,
        Command::Proxy(args) => sealane_proxy::run(*args)?,
        Command::App(args) => operator(echo_app::run(args))?,
        Command::Call(args) => operator(echo_app::call::run(args))?,
        Command::Overhear(args) => operator(echo_app::sniff::run(args))?,
        Command::Capture(args) => sealane_capture::write(&args)?,
        Command::Problem { code } => commands::problem::run(code, global.output)?,
        Command::Completion { shell } => completion::script(shell)?,
        Command::Complete { words } => operator(completion::complete(&args::described(), &words))?,
        Command::Guard { directory } => harness::cleanup::stand(&directory)?,
        Command::Kubernetes(KubernetesCommand::Enter(args)) => {
            several_logged("info", controller::enter(args))?
        }
        Command::Kubernetes(KubernetesCommand::Attend(args)) => {
            operator_logged("info", controller::attend(args))?
        }
        Command::Kubernetes(KubernetesCommand::Crds(args)) => several_logged("info", controller::crds(args))?,
        Command::Restore(args) => several_logged("info", backup::restore(*args))?,
        Command::Uninstall(args) => several_logged("info", uninstall::uninstall(args))?,
        Command::Dns(command) => operator(dns::run(command, global.output))?,
        Command::Proxies(args) => operator(commands::proxies::run(&args, global.output))?,
        Command::Check(args) => return operator(commands::check::run(global, *args)),
        Command::Demo(args) => return several_logged("warn", sealane_demo::run(args)),
        command => operator(administer(global, command))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether a command must run on this machine: it reads or writes local files, compares with this program's version, or
/// opens a browser.
fn is_for_here(command: &Command) -> bool {
    match command {
        Command::Cluster(ClusterCommand::Add(_))
        | Command::Reader(ReaderCommand::Create(_))
        | Command::Upgrade(_)
        | Command::Ui(_) => true,
        Command::WhatIf(asked) => asked.file.is_some(),
        _ => false,
    }
}

/// Rejects global options before a command that queries no server. A user who means kubectl's --context would otherwise act
/// on the wrong cluster.
fn refuse(global: &GlobalArgs, has_format: bool) -> Result<()> {
    ensure!(
        !names_directory(global) && global.federation_context.is_none(),
        "this command does not ask the federation's servers, so --credentials and --federation-context have no effect here. \
         For the context of a kubeconfig, use --kube-context"
    );
    ensure!(
        (has_format || global.output == Format::default()) && !global.consistent,
        "{} no effect here: only commands that query the federation's servers use {}",
        if has_format { "--consistent has" } else { "--output and --consistent have" },
        if has_format { "it" } else { "them" }
    );
    Ok(())
}

fn federation(args: FederationArgs) -> Result<()> {
    let FederationArgs { command, log } = args;
    match command {
        FederationCommand::Install(args) => {
            log.start();
            several()?.block_on(install::federation(args))
        }
        FederationCommand::Server(command) => {
            several()?.block_on(sealane_federation::run(sealane_federation::Args { command, log }))
        }
    }
}

/// Whether the command line has --credentials, and not only the environment.
fn names_directory(global: &GlobalArgs) -> bool {
    global
        .context
        .as_ref()
        .is_some_and(|dir| credentials_from_env(std::env::var_os).all(|named| named != *dir))
}

async fn administer(global: GlobalArgs, command: Command) -> Result<()> {
    if let Some(context) = &global.federation_context {
        let hub = Hub::new(context);
        let servers = Servers::Kubernetes(&hub);
        match &command {
            Command::Cluster(ClusterCommand::Add(args)) => {
                return install::cluster_add::run(servers, args, global.output).await;
            }
            Command::Upgrade(args) => return commands::upgrade::run(servers, *args, global.output).await,
            Command::WhatIf(asked) => return commands::what_if::relay(&hub, asked, global.output).await,
            Command::Reader(ReaderCommand::Create(args)) => {
                return commands::reader::create(servers, args, global.output).await;
            }
            Command::Ui(args) => return commands::ui::run_through(&hub, *args, global.output).await,
            // Other commands were already run in a server's pod.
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
        Command::Reader(ReaderCommand::Create(args)) => {
            commands::reader::create(Servers::Dialled(&context), &args, format).await
        }
        Command::Reader(ReaderCommand::Sign(who)) => commands::reader::sign(&context, &who, format).await,
        Command::Ui(args) => {
            client.refresh_members().await;
            return commands::ui::run(client, args, format).await;
        }
        Command::Cluster(ClusterCommand::Remove { name, yes }) => {
            if !yes {
                commands::remove::ask(Servers::Dialled(&context), &name).await?;
            }
            commands::remove::cluster(&context, &name, format).await
        }
        Command::Cluster(ClusterCommand::Add(args)) => {
            install::cluster_add::run(Servers::Dialled(&context), &args, format).await
        }
        Command::Upgrade(args) => commands::upgrade::run(Servers::Dialled(&context), args, format).await,
        Command::Cluster(ClusterCommand::ExpireLeases) => {
            commands::expire_leases::lapses(&context, format).await
        }
        Command::Backup(args) => backup::backup(&context, &args, format).await,
        Command::Diagnose(args) => commands::diagnose::run(&client, &args, format).await,
        Command::Server(ServerCommand::RaiseVersion) => {
            commands::raise_version::version(&context, format).await
        }
        Command::Server(ServerCommand::Remove { id }) => commands::remove::server(&context, id, format).await,
        command => return show(client.consistent(global.consistent), command, format).await,
    };
    // Refresh afterwards, because the command may have changed the members.
    if !matches!(result.as_ref().map_err(anyhow::Error::downcast_ref), Err(Some(Failure::Unreachable(_)))) {
        client.refresh_members().await;
    }
    result
}

/// Runs a read-only command.
///
/// # Errors
/// Fails if no server responds, or the requested object does not exist.
async fn show(mut client: StatusClient, command: Command, format: Format) -> Result<()> {
    let watch = command.watch();
    let show = async || {
        let result = once(client.clone(), &command, format).await;
        // `status` saves the members itself, but only in its own copy of the client.
        if client.answered().is_some() && (watch.watch || !matches!(command, Command::Status(_))) {
            client.refresh_members().await;
        }
        result
    };
    watch.show(show).await
}

async fn once(client: StatusClient, command: &Command, format: Format) -> Result<()> {
    match command {
        Command::Status(args) => status::run(client, *args, format).await,
        Command::Clusters { name: None, .. } => clusters::all(&client, format).await,
        Command::Clusters { name: Some(name), .. } => clusters::one(&client, name, format).await,
        Command::Services { service: None, .. } => services::all(&client, format).await,
        Command::Services { service: Some(service), .. } => services::one(&client, service, format).await,
        Command::Endpoints { asked, .. } => services::endpoints(&client, asked, format).await,
        Command::Explain { asked, .. } => explain::run(&client, asked, format).await,
        Command::History(asked) => history::run(&client, asked, format).await,
        Command::WhatIf(asked) => what_if::run(&client, asked, format).await,
        _ => bail!("this is not a read-only command"),
    }
}

fn several() -> Result<Runtime> {
    Builder::new_multi_thread().enable_all().build().context("cannot start the runtime")
}

/// Runs a command on one thread, with warnings logged to standard error.
fn operator<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    operator_logged("warn", work)
}

fn operator_logged<T>(level: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    log(level)?;
    Builder::new_current_thread().enable_all().build().context("cannot start the runtime")?.block_on(work)
}

fn several_logged<T>(level: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    log(level)?;
    several()?.block_on(work)
}

fn log(level: &str) -> Result<()> {
    sealane_log::start_by_environment(level).context("SEALANE_LOG")
}
