//! Writes what the tests of released versions read: the directories that a version leaves, and the list of its interfaces.

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};
use sealane_tests::{interfaces, released};
use std::path::{PathBuf, absolute};

/// Keeps what a released version stores on its disks, for the test that later versions can open it.
#[derive(Debug, Parser)]
#[command(name = "released")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a small federation with a program of that version, and keep its directories in tests/released/COMMIT.
    Write {
        /// The program `sealane` of the version.
        program: PathBuf,
        /// The short hash of its commit.
        commit: String,
    },
    /// List the commands, flags, routes and other interfaces of that version in tests/released/COMMIT/interfaces.txt.
    Interfaces {
        /// The program `sealane` of the version.
        program: PathBuf,
        /// A checkout of the version.
        source: PathBuf,
        /// The short hash of its commit.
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
