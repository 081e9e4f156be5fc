//! `sealane-agent`: see the crate `sealane_agent`.

use clap::Parser;
use sealane_runtime::error_text::report_fatal_error;
use std::process::ExitCode;

fn main() -> ExitCode {
    let args = sealane_agent::Args::parse();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(anyhow::Error::from);
    match runtime.and_then(|runtime| runtime.block_on(sealane_agent::run(args))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_fatal_error("sealane-agent", error.as_ref()),
    }
}
