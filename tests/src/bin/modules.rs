//! Regenerates the committed input and output tables in the Terraform modules' READMEs.

use anyhow::Result;
use clap::{Parser, Subcommand};
use sealane_tests::terraform::{all, tables};
use std::io::Write;

/// Writes the files that are generated from the Terraform modules.
#[derive(Debug, Parser)]
#[command(name = "modules")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Regenerate the tables of inputs and outputs in the modules' READMEs.
    Update,
}

fn main() -> Result<()> {
    let Command::Update = Cli::parse().command;
    let mut out = std::io::stdout().lock();
    for module in all()? {
        let (path, text) = (tables::readme(&module), tables::updated(&module)?);
        std::fs::write(&path, text)?;
        writeln!(out, "{}", path.display())?;
    }
    Ok(())
}
