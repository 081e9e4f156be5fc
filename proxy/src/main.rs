//! The entry point of the proxy binary.

use anyhow::Context;
use clap::Parser;
use sealane_runtime::error_text::report_fatal_error;
use sealane_runtime::key_exchange::PostQuantumArgs;
use std::process::ExitCode;

/// musl's allocator is slow, and has one lock for all workers (ADR 73).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// In `sealane`, `--post-quantum` is a global option, so the proxy's own arguments cannot define it again.
#[derive(Parser)]
#[command(name = "sealane-proxy")]
struct ProgramArgs {
    #[command(flatten)]
    post_quantum: PostQuantumArgs,
    #[command(flatten)]
    args: sealane_proxy::Args,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_fatal_error("sealane-proxy", error.as_ref()),
    }
}

fn run() -> anyhow::Result<()> {
    // The call in `sealane proxy` does not survive its `exec`.
    sealane_runtime::process::disable_core_dumps().context("cannot disable core dumps")?;
    let ProgramArgs { post_quantum, args } = ProgramArgs::parse();
    post_quantum.install();
    sealane_proxy::run(args)
}
