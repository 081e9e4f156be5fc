//! The commands that need Linux: the proxies, their packet rules, and the demo.

use super::{proxy, run_multi_threaded_logged, run_single_threaded};
use crate::args::Command;
use anyhow::{Result, bail};
use sealane_demo::{echo_app, harness};
use std::process::ExitCode;

/// Runs a command for which [`Command::needs_linux`] is true.
pub(super) fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Proxy(args) => proxy::run(*args)?,
        Command::Capture(args) => capture(&args)?,
        Command::NodeProxy(args) => sealane_node::run(*args)?,
        Command::Demo(args) => return run_multi_threaded_logged("warn", sealane_demo::run(args)),
        Command::App(args) => run_single_threaded(echo_app::run(args))?,
        Command::Call(args) => run_single_threaded(echo_app::call::run(args))?,
        Command::Overhear(args) => run_single_threaded(echo_app::sniff::run(args))?,
        Command::Guard { directory } => harness::cleanup::wait_and_clean_up(&directory)?,
        _ => bail!("this command does not need Linux"),
    }
    Ok(ExitCode::SUCCESS)
}

fn capture(args: &sealane_capture::CaptureArgs) -> Result<()> {
    run_single_threaded(async {
        if let Some(warning) = sealane_capture::write(args)? {
            tracing::warn!(%warning, "wrote the capture rules without the reports of UDP");
        }
        let Some(port) = args.wait_for_admin_port else { return Ok(()) };
        sealane_node::wait_for_sidecar(port.get()).await
    })
}
