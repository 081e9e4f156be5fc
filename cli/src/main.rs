//! `sealane`: operator commands, every component, and the demo.

use sealane::allocator::Allocator;
use sealane::args::Args;
use sealane_runtime::error_text::report_fatal_error;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    // Nearly every command holds a private key.
    if let Err(error) = sealane_runtime::process::disable_core_dumps() {
        return report_fatal_error(
            "sealane",
            anyhow::Error::new(error).context("cannot disable core dumps").as_ref(),
        );
    }
    #[cfg(target_os = "linux")]
    if let Err(error) = sealane_demo::harness::process::die_with_parent() {
        return report_fatal_error("sealane", error.as_ref());
    }
    match sealane::dispatch::run(Args::read()) {
        Ok(code) => code,
        Err(error) => {
            // The kind of error decides the exit code.
            _ = report_fatal_error("sealane", error.as_ref());
            sealane_client::exit::code(&error)
        }
    }
}
