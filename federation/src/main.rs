//! The program `sealane-federation`.

use clap::Parser;
use sealane_runtime::error_text::report_fatal_error;
use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    match sealane_federation::run(sealane_federation::Args::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_fatal_error("sealane-federation", error.as_ref()),
    }
}
