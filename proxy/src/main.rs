//! The entry point of the proxy binary.

use clap::Parser;
use sealane_runtime::error_text::report_fatal_error;
use std::process::ExitCode;

fn main() -> ExitCode {
    match sealane_proxy::run(sealane_proxy::Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_fatal_error("sealane-proxy", error.as_ref()),
    }
}
