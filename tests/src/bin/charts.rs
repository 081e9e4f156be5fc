//! Regenerates the committed files that derive from the Helm charts: golden renders and README tables.

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use sealane_tests::charts::golden::GoldenRender;
use sealane_tests::charts::{CHARTS, readme, root};
use std::io::Write;

/// Writes the files that are generated from the Helm charts.
#[derive(Debug, Parser)]
#[command(name = "charts")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Regenerate tests/golden and the tables in the charts' READMEs. Review the differences before you commit them.
    Update,
}

fn main() -> Result<()> {
    let Command::Update = Cli::parse().command;
    let mut out = std::io::stdout().lock();
    let golden = root().join("tests/golden");
    for chart in CHARTS {
        // Remove the old golden renders, because a render's values file may have been deleted.
        match std::fs::remove_dir_all(golden.join(chart)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).context("tests/golden");
            }
            _ => std::fs::create_dir_all(golden.join(chart))?,
        }
        std::fs::write(readme::readme(chart), readme::updated(chart)?)?;
    }
    for golden in GoldenRender::all()? {
        std::fs::write(golden.path(), golden.render()?)?;
        writeln!(out, "{}", golden.path().display())?;
    }
    Ok(())
}
