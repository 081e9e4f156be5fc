//! Writes the fixtures for tests against released versions: a version's data directories and the list of its interfaces.

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};
use sealane_lab::{interfaces, released};
use std::path::{PathBuf, absolute};

/// Saves the data directories of a released version, to test that later versions can open them.
#[derive(Debug, Parser)]
#[command(name = "released")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a small federation with that version's binary, and save its directories in tests/released/COMMIT.
    Write {
        /// The released version's `sealane` binary.
        program: PathBuf,
        /// The released version's short commit hash.
        commit: String,
    },
    /// List the commands, flags, routes and other interfaces of that version in tests/released/COMMIT/interfaces.txt.
    Interfaces {
        /// The released version's `sealane` binary.
        program: PathBuf,
        /// A checkout of the released version.
        source: PathBuf,
        /// The released version's short commit hash.
        commit: String,
    },
}

#[tokio::main]
async fn main() -> Result<()> {
    match Cli::parse().command {
        Command::Write { program, commit } => released::write(absolute(program)?, &folder(&commit)?).await,
        Command::Interfaces { program, source, commit } => {
            interfaces::write(absolute(program)?, &source, &folder(&commit)?).await
        }
    }
}

fn folder(commit: &str) -> Result<PathBuf> {
    let is_hash = commit.len() >= 7 && commit.bytes().all(|b| b.is_ascii_hexdigit());
    ensure!(is_hash, "{commit:?} is not the short hash of a commit");
    Ok(released::folder().join(commit))
}
