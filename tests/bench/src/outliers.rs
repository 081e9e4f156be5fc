//! Measures what callers get when pods or clusters fail, compared with Envoy's outlier detection.
//!
//! Each row has its own servers and its own clients for each product. The rows of a table run concurrently, because the counts depend
//! on the request rate and not on CPU. A row that cannot be measured gets a note, and the other rows continue.

mod envoy;
mod failing_pods;
mod gray_failures;

use crate::report::BenchReport;
use crate::store::sealane_binary;
use anyhow::{Result, ensure};
use sealane_demo::harness::{LabCluster, LocalLab, wait};
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::faults::client::RecordingClient;

/// The cell of a row that could not be measured.
const NOT_MEASURED: &str = "error";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OutliersTable {
    /// Pods that fail outright, with one busy caller.
    FailingPods,
    /// Failures that are partial, slow, or spread over many callers.
    GrayFailures,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OutliersArgs {
    /// Measure only this table.
    #[arg(long, value_enum)]
    table: Option<OutliersTable>,
    /// Measure only the rows whose name contains this text, such as `slow-cluster` or `1 of 1`. It can be repeated.
    #[arg(long, value_name = "TEXT")]
    rows: Vec<String>,
    /// Kill the agents before the faults begin. The rows that need an agent are left out.
    #[arg(long)]
    stop_agents: bool,
    /// For how many seconds the pods of the table `failing-pods` fail.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(10..=3600))]
    seconds: u64,
    /// How many rows of the table `failing-pods` run at the same time. Lower it for a debug build.
    #[arg(long, default_value_t = 28, value_parser = clap::value_parser!(u8).range(1..))]
    concurrent_rows: u8,
}

impl OutliersArgs {
    fn selects(&self, table: OutliersTable, row: &str) -> bool {
        self.table.is_none_or(|only| only == table)
            && (self.rows.is_empty() || self.rows.iter().any(|text| row.contains(text)))
    }
}

pub(crate) async fn run(args: OutliersArgs) -> Result<BenchReport> {
    let cases: Vec<_> =
        failing_pods::cases().filter(|case| args.selects(OutliersTable::FailingPods, &case.name())).collect();
    let (skipped, scenarios): (Vec<_>, Vec<_>) = gray_failures::SCENARIOS
        .into_iter()
        .filter(|scenario| args.selects(OutliersTable::GrayFailures, scenario.name()))
        .partition(|scenario| args.stop_agents && scenario.needs_agents());
    ensure!(
        !cases.is_empty() || !scenarios.is_empty(),
        "the options select no row that can run. The rows of failing-pods have names such as \"3 of 3 500\". Those of gray-failures are {}",
        gray_failures::SCENARIOS.map(|scenario| scenario.name()).join(", ")
    );

    let mut report = BenchReport::new("Failing pods");
    if args.stop_agents {
        report.notes.push("The agents were killed before the faults began.".into());
    }
    report.notes.extend(
        skipped.iter().map(|scenario| format!("{} is left out: it needs an agent.", scenario.name())),
    );
    sealane_runtime::process::raise_descriptor_limit()?;
    let new_lab = || LocalLab::new(sealane_binary()?, &std::env::temp_dir(), "info");
    if !cases.is_empty() {
        failing_pods::run(&new_lab()?, &args, &cases, &mut report).await?;
    }
    if !scenarios.is_empty() {
        gray_failures::run(&new_lab()?, &args, &scenarios, &mut report).await?;
    }
    Ok(report)
}

/// The callers' cluster must come first, so that its proxies do not learn that the other agents are gone.
fn stop_agents<'a>(clusters: impl IntoIterator<Item = &'a mut LabCluster>) {
    eprintln!("killing the agents");
    clusters.into_iter().for_each(LabCluster::kill_agent);
}

async fn wait_for_success(service: &str, client: &RecordingClient) -> Result<()> {
    wait::until_ok(&format!("{service} responds"), WAIT_TIMEOUT, async || {
        let record = client.send("/", None).await;
        ensure!(!record.is_failure(), "the last request ended with {:?}", record.outcome);
        Ok(())
    })
    .await
}

/// Adds a note for each product, Sealane and Envoy, for which a row could not be measured.
fn note_errors<T>(report: &mut BenchReport, row: &str, results: [&Result<T>; 2]) {
    for (product, result) in ["Sealane", "Envoy"].into_iter().zip(results) {
        if let Err(error) = result {
            report.notes.push(format!("The row \"{row}\" was not measured for {product}: {error:#}"));
        }
    }
}
