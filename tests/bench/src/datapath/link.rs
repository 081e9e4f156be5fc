//! Measures the mesh on an emulated long link. The table `cells` compares it with direct calls and Envoy, and the table
//! `head-of-line` measures how the streams of one session delay each other.

mod cells;
mod emulator;
mod head_of_line;
mod tun;

use super::{binary, namespace};
use crate::report::BenchReport;
use anyhow::Result;
use std::path::PathBuf;

/// The port of a gateway.
const GATEWAY_PORT: u16 = 15_443;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum LinkTable {
    /// Request rate and latency over a range of links and loads, compared with direct calls and Envoy.
    Cells,
    /// The latency that another stream of the same session adds to small requests.
    HeadOfLine,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LinkArgs {
    /// Measure only this table.
    #[arg(long, value_enum)]
    table: Option<LinkTable>,
    /// The number of repetitions, each with new processes [default: 3 for cells, 2 for head-of-line]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    repetitions: Option<u16>,
    /// The duration of each measurement. Those of head-of-line last at most 9 s.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The `sealane-proxy` binary. By default, it is the one beside `sealane`.
    #[arg(long, value_name = "PATH")]
    proxy: Option<PathBuf>,
    /// The link's bandwidth in each direction, in Mbit/s.
    #[arg(long, value_name = "MBITS", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1000))]
    bandwidth: u64,
    #[command(flatten, next_help_heading = "Options of the table cells")]
    cells: cells::CellsArgs,
    #[command(flatten, next_help_heading = "Options of the table head-of-line")]
    head_of_line: head_of_line::HeadOfLineArgs,
}

impl LinkArgs {
    fn selects(&self, table: LinkTable) -> bool {
        self.table.is_none_or(|only| only == table)
    }

    fn bytes_per_second(&self) -> u64 {
        self.bandwidth * 1_000_000 / 8
    }

    fn proxy(&self) -> Result<PathBuf> {
        super::proxy_binary(self.proxy.as_deref(), &binary()?)
    }
}

pub(crate) async fn run(args: LinkArgs) -> Result<BenchReport> {
    if let Some(job) = &args.cells.job {
        cells::job::run_and_print(job).await?;
        std::process::exit(0);
    }
    // This may download Envoy, so it precedes the namespace.
    let plan = if args.selects(LinkTable::Cells) { Some(cells::CellsPlan::new(&args).await?) } else { None };
    if args.selects(LinkTable::HeadOfLine) && !namespace::inside() {
        args.proxy()?;
        let Err(why) = namespace::enter();
        return Err(why.context("the link needs a network namespace of its own"));
    }
    let mut report = BenchReport::new("Slow link");
    if let Some(plan) = plan {
        cells::run(&plan, &mut report).await;
    }
    if args.selects(LinkTable::HeadOfLine) {
        head_of_line::run(&args, &mut report).await?;
    }
    Ok(report)
}
