//! The table `cells`: runs each selected cell with each product, and collects the measurements.
//!
//! Invariant: each measurement is a child process with its own network namespace, link, proxies and backend. So measurements share
//! no connection and no congestion state, and several can run at the same time.

mod catalog;
mod client;
mod deployment;
pub(super) mod job;
mod load;
mod results;

use super::LinkArgs;
use crate::report::BenchReport;
use anyhow::{Result, ensure};
use catalog::{CELLS, Cell};
use clap::ValueEnum;
use deployment::{Product, ProductPrograms};
use futures::StreamExt;
use job::Job;
use results::CellResults;
use std::time::Duration;

const DEFAULT_REPETITIONS: u16 = 3;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct CellsArgs {
    /// Measure only the cells whose name contains this text, such as `grpc` or `http-30k`. It can be repeated.
    #[arg(long, value_name = "TEXT")]
    cells: Vec<String>,
    /// The products to measure. The ratios need `direct`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "direct,sealane,envoy")]
    products: Vec<Product>,
    /// How many measurements run at the same time, each on its own link.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// The measurement that this child process runs, as JSON.
    #[arg(long, hide = true)]
    pub(super) job: Option<String>,
}

/// What a run measures.
#[derive(Debug)]
pub(super) struct CellsPlan {
    cells: Vec<Cell>,
    products: Vec<ProductPrograms>,
    repetitions: u16,
    duration: Duration,
    bytes_per_second: u64,
    jobs: usize,
}

impl CellsPlan {
    /// Selects the cells, and finds the programs of the products.
    ///
    /// # Errors
    /// Fails if a `--cells` selects nothing, or a program is missing.
    pub(super) async fn new(args: &LinkArgs) -> Result<Self> {
        let cells = select(&args.cells.cells)?;
        let mut products = Vec::new();
        for product in
            Product::value_variants().iter().filter(|product| args.cells.products.contains(product))
        {
            products.push(ProductPrograms::find(*product, args).await?);
        }
        Ok(CellsPlan {
            cells,
            products,
            repetitions: args.repetitions.unwrap_or(DEFAULT_REPETITIONS),
            duration: Duration::from_secs(args.seconds),
            bytes_per_second: args.bytes_per_second(),
            jobs: args.cells.jobs.into(),
        })
    }

    /// All measurements. The products of a cell follow each other, so that they run under similar conditions.
    fn jobs(&self) -> impl Iterator<Item = Job> {
        let cells =
            (0..self.repetitions).flat_map(|number| self.cells.iter().map(move |cell| (number, cell)));
        cells.flat_map(move |(repetition, cell)| {
            self.products.iter().map(move |programs| Job {
                cell: cell.name.to_owned(),
                programs: programs.clone(),
                repetition,
                duration: self.duration,
                bytes_per_second: self.bytes_per_second,
            })
        })
    }
}

/// The cells whose name contains one of the texts, or all cells if there is no text.
fn select(texts: &[String]) -> Result<Vec<Cell>> {
    for text in texts {
        ensure!(
            CELLS.iter().any(|cell| cell.name.contains(text)),
            "no cell's name contains \"{text}\". The cells are {}",
            CELLS.map(|cell| cell.name).join(", ")
        );
    }
    let is_selected = |cell: &Cell| texts.is_empty() || texts.iter().any(|text| cell.name.contains(text));
    Ok(CELLS.into_iter().filter(is_selected).collect())
}

/// Runs the plan. A measurement that fails gets a note, and the others continue.
pub(super) async fn run(plan: &CellsPlan, report: &mut BenchReport) {
    let mut results = CellResults::default();
    let jobs = futures::stream::iter(plan.jobs()).map(async |job| (job.run_in_child().await, job));
    let mut finished = std::pin::pin!(jobs.buffer_unordered(plan.jobs));
    while let Some((outcome, job)) = finished.next().await {
        let product = job.programs.product();
        let label = format!("[{}/{}] {} {product}", job.repetition + 1, plan.repetitions, job.cell);
        match outcome {
            Ok(measurement) => {
                results.insert(&job.cell, product, job.repetition, measurement);
                eprintln!("{label}: {}", results.progress(&job.cell, product, job.repetition));
            }
            Err(error) => {
                let note = format!("{label} was not measured: {error:#}");
                eprintln!("{note}");
                report.notes.push(note);
            }
        }
    }
    results.add_to(report, plan);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_name_selects_one_cell_and_an_unknown_name_is_refused() {
        for cell in CELLS {
            assert_eq!(select(&[cell.name.to_owned()]).unwrap().len(), 1, "{}", cell.name);
        }
        assert_eq!(select(&[]).unwrap().len(), CELLS.len());
        assert!(select(&["grpc".into(), "quic".into()]).is_err());
    }
}
