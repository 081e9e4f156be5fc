//! Runs the simulator under the name that the manuals of 0.1 to 0.4 use: `cargo run -p sealane-tests --bin sim`.
//!
//! It calls Cargo, so that this crate does not depend on the server.

use anyhow::{Context, Result};
use std::os::unix::process::CommandExt;

fn main() -> Result<()> {
    let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
    let mut cargo = sealane_lab::binary::cargo();
    cargo.current_dir(sealane_lab::repository::root());
    cargo.args(["run", "--profile", profile, "-p", "sealane-sim", "--"]).args(std::env::args_os().skip(1));
    Err(cargo.exec()).context("cannot run cargo")
}
