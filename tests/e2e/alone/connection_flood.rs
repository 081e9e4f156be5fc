//! Thousands of idle unauthenticated connections use bounded memory, and other clients are still served during the flood.

use crate::hostile::{plain_ports, ports, source_address};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{ChildProcess, TrafficGenerator, wait};
use sealane_lab::faults::flood;
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, call, in_lab_alone};
use std::time::Duration;

/// The number of idle connections opened to each port in turn.
const HALF_OPEN: usize = 10_000;
/// The allowed memory growth of a flooded process, in bytes. It is less than 10,000 pending handshakes would take without a
/// limit.
const MAX_MEMORY_GROWTH: u64 = 64 * 1024 * 1024;
/// The idle connections to each metrics and probe port: more than its connection limit and queue together.
const IDLE_ADMIN_CONNECTIONS: usize = 2_000;

#[test]
fn every_port_survives_ten_thousand_half_open_connections() {
    let files = sealane_runtime::process::raise_descriptor_limit().unwrap();
    if files < HALF_OPEN as u64 + 2_000 {
        sealane_lab::skip("ten_thousand_half_open_connections", &format!("only {files} files may be open"));
        return;
    }
    in_lab_alone(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        for (port, one) in ports(&pair)?.into_iter().zip(0..) {
            let before = port.process.resident()?;
            let flood = flood::half_open(source_address(lab, one), port.address, HALF_OPEN);
            let ((open, refused), peak) = with_peak_memory(port.process, flood).await?;
            ensure!(open.len() == HALF_OPEN, "{}: only {} connected: {refused:?}", port.name, open.len());
            // During the connection flood, traffic and requests to the servers and the agent still succeed.
            let answered = traffic.so_far().answered();
            wait::until_true("traffic goes on", WAIT_TIMEOUT, async || {
                Ok(traffic.so_far().answered() > answered + 20)
            })
            .await?;
            pair.federation.client()?.status().await.context("the status API answers nobody else")?;
            pair.west.workload_token("meanwhile", &["--gateway"]).await?;
            let peak = peak.max(port.process.resident()?);
            println!("{}: {HALF_OPEN} connected; {} -> {} KiB", port.name, before / 1024, peak / 1024);
            ensure!(peak < before + MAX_MEMORY_GROWTH, "{} grew from {before} to {peak} bytes", port.name);
        }
        for (port, one) in plain_ports(&pair)?.into_iter().zip(100..) {
            let before = port.process.resident()?;
            let flood = flood::half_open(source_address(lab, one), port.address, IDLE_ADMIN_CONNECTIONS);
            let ((open, _), peak) = with_peak_memory(port.process, flood).await?;
            let took = wait::until_true("a probe is answered", WAIT_TIMEOUT, async || {
                Ok(sealane_demo::harness::http::get(port.address, "/livez").await?.status == 200)
            })
            .await?;
            println!("{}: {} silent; a probe is answered after {took:?}", port.name, open.len());
            ensure!(peak < before + MAX_MEMORY_GROWTH, "{} grew from {before} to {peak} bytes", port.name);
        }
        let tally = traffic.stop().await;
        ensure!(tally.failed == 0, "{tally:?}");
        ensure!(pair.west.exited_processes().is_empty() && pair.east.exited_processes().is_empty());
        changes_still_arrive(&pair).await
    });
}

/// Runs a future, and returns its result with the process's peak memory while it ran.
async fn with_peak_memory<T>(process: &ChildProcess, work: impl Future<Output = T>) -> Result<(T, u64)> {
    let mut work = std::pin::pin!(work);
    let mut peak = process.resident()?;
    loop {
        let looked = tokio::time::sleep(Duration::from_millis(20));
        tokio::select! {
            result = &mut work => return Ok((result, peak.max(process.resident()?))),
            () = looked => peak = peak.max(process.resident()?),
        }
    }
}

async fn changes_still_arrive(pair: &ClusterPair) -> Result<()> {
    pair.west.unexport("shop", "echo")?;
    wait::until_true("the un-export arrives", WAIT_TIMEOUT, async || {
        Ok(call(&pair.east, "echo").await.is_err())
    })
    .await?;
    pair.west.export("shop", "echo")?;
    pair.wait_for_answer("west/echo-1").await?;
    Ok(())
}
