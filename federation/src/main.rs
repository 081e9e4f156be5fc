//! The program `sealane-federation`.

use clap::Parser;
use sealane_runtime::error_text::complain;
use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    match sealane_federation::run(sealane_federation::Args::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => complain("sealane-federation", error.as_ref()),
    }
}
