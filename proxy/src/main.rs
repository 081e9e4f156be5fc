//! The entry point of the proxy binary.

use anyhow::Context;
use clap::Parser;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use sealane_runtime::error_text::report_fatal_error;
use std::process::ExitCode;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_fatal_error("sealane-proxy", error.as_ref()),
    }
}

fn run() -> anyhow::Result<()> {
    // The proxy holds a private key, so disable core dumps and ptrace. The flag does not survive the `exec` in `sealane proxy`.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).context("cannot clear the dumpable flag")?;
    sealane_proxy::run(sealane_proxy::Args::parse())
}
