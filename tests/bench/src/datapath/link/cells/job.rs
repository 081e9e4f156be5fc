//! One measurement of a cell with one product. The parent passes it to a child process as JSON, and reads the result as JSON.

use super::catalog::CELLS;
use super::deployment::{Deployment, ProductPrograms};
use super::load;
use crate::datapath::link::GATEWAY_PORT;
use crate::datapath::link::emulator::{EmulatedLink, LinkParams};
use crate::datapath::load::block_on_local;
use crate::datapath::{binary, namespace};
use crate::usage::MachineCpu;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::LocalLab;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

/// How long the clients run before counting starts.
pub(super) const WARM_UP_PERIOD: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Job {
    /// The cell's name.
    pub(super) cell: String,
    pub(super) programs: ProductPrograms,
    /// The number of the repetition, which is the seed of the pauses and of the packet loss.
    pub(super) repetition: u16,
    pub(super) duration: Duration,
    pub(super) bytes_per_second: u64,
}

/// The result of a job.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Measurement {
    /// Successful requests per second.
    pub(super) rate: f64,
    /// `None` if no successful request began in the measured period.
    pub(super) p50_ms: Option<f64>,
    pub(super) p90_ms: Option<f64>,
    pub(super) errors: u64,
    /// The message of the first error.
    pub(super) first_error: Option<String>,
    /// The highest number of open TCP connections over the link, sampled every second.
    pub(super) connections: usize,
    /// How busy all cores of the machine were, in percent.
    pub(super) cpu_percent: f64,
}

impl Job {
    /// Runs the job in a child process with its own network namespace.
    pub(super) async fn run_in_child(&self) -> Result<Measurement> {
        let mut command = tokio::process::Command::from(namespace::own_program()?);
        command.args(["link", "--job", &serde_json::to_string(self)?]).kill_on_drop(true);
        let output = command.output().await.context("cannot run unshare")?;
        ensure!(
            output.status.success(),
            "{}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
        serde_json::from_slice(&output.stdout).context("the child process printed no measurement")
    }

    async fn measure(&self) -> Result<Measurement> {
        let cell = CELLS.into_iter().find(|cell| cell.name == self.cell).context("there is no such cell")?;
        let seed = u64::from(self.repetition);
        let link = EmulatedLink::build(LinkParams {
            port: GATEWAY_PORT,
            round_trip: Duration::from_millis(cell.round_trip_ms),
            bytes_per_second: self.bytes_per_second,
            seed,
        })?;
        link.set_congestion_control(cell.congestion_control)?;
        let lab = LocalLab::new(binary()?, &std::env::temp_dir(), "info")?;
        let (_deployment, entry) = Deployment::start(&lab, &self.programs, &cell).await?;

        link.set_loss(cell.loss);
        let start = Instant::now() + WARM_UP_PERIOD;
        let period = start..start + self.duration;
        let counted = period.clone();
        let clients = spawn_blocking(move || block_on_local(load::run(cell, entry, seed, counted)));
        let (cpu_percent, connections) = observe(period).await?;
        let stats = clients.await??;
        let millis = |share| stats.latency.quantile(share).map(|latency| latency.as_secs_f64() * 1e3);
        Ok(Measurement {
            rate: stats.completed / self.duration.as_secs_f64(),
            p50_ms: millis(0.5),
            p90_ms: millis(0.9),
            errors: stats.errors,
            first_error: stats.first_error.map(|error| format!("{error:#}")),
            connections,
            cpu_percent,
        })
    }
}

/// Waits until the period ends. Returns how busy the machine was, and the highest number of connections over the link.
async fn observe(period: Range<Instant>) -> Result<(f64, usize)> {
    sleep_until(period.start.into()).await;
    let (before, mut connections) = (MachineCpu::read()?, 0);
    for second in 1..=(period.end - period.start).as_secs() {
        sleep_until((period.start + Duration::from_secs(second)).into()).await;
        let sockets = std::fs::read_to_string("/proc/net/tcp").context("cannot read /proc/net/tcp")?;
        connections = connections.max(established_to(GATEWAY_PORT, &sockets));
    }
    Ok((MachineCpu::read()?.busy_percent_since(before), connections))
}

/// Counts the sockets in the text of `/proc/net/tcp` that are connected to this port.
fn established_to(port: u16, sockets: &str) -> usize {
    // The remote address is followed by the state, and 01 is ESTABLISHED.
    sockets.matches(&format!(":{port:04X} 01 ")).count()
}

/// The child process: runs the job, and prints its measurement.
pub(crate) async fn run_and_print(job: &str) -> Result<()> {
    ensure!(namespace::inside(), "--job needs the network namespace that `bench link` creates for it");
    sealane_runtime::process::raise_descriptor_limit()?;
    let job: Job = serde_json::from_str(job).context("--job is not a job")?;
    println!("{}", serde_json::to_string(&job.measure().await?)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_counted_once_and_only_while_it_is_established() {
        let sockets = "0: 0100007F:3C53 00000000:0000 0A 00000000:00000000\n\
                       1: 0100007F:3C53 0100007F:8001 01 00000000:00000000\n\
                       2: 0100007F:8001 0100007F:3C53 01 00000000:00000000\n\
                       3: 0100007F:8002 0100007F:3C53 06 00000000:00000000\n";
        assert_eq!(established_to(15_443, sockets), 1);
    }
}
