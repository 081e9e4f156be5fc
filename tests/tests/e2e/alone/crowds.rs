//! Thousands of idle unauthenticated connections use bounded memory, and other clients are served meanwhile.

use crate::hostile::{plain_ports, ports, stranger};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{Process, Traffic, wait};
use sealane_tests::{PATIENCE, Pair, call, flood, in_lab_alone};
use std::time::Duration;

/// The number of idle connections opened to each port in turn.
const HALF_OPEN: usize = 10_000;
/// The allowed memory growth: less than 10,000 unlimited handshakes would take.
const GROWTH: u64 = 64 * 1024 * 1024;
/// The idle connections to each metrics and probe port: more than its connection limit and queue together.
const SILENT: usize = 2_000;

#[test]
fn ten_thousand_half_open_connections_are_borne_at_every_port() {
    let files = flood::raise_open_files().unwrap();
    if files < HALF_OPEN as u64 + 2_000 {
        sealane_tests::skip("ten_thousand_half_open_connections", &format!("only {files} files may be open"));
        return;
    }
    in_lab_alone(async |lab| {
        let mut pair = Pair::new(lab, 1).await?;
        let traffic = Traffic::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        for (port, one) in ports(&pair)?.into_iter().zip(0..) {
            let before = port.process.resident()?;
            let flood = flood::half_open(stranger(lab, one), port.address, HALF_OPEN);
            let ((open, refused), most) = peak(port.process, flood).await?;
            ensure!(open.len() == HALF_OPEN, "{}: only {} connected: {refused:?}", port.name, open.len());
            // Traffic, and requests to the servers and the agent, still succeed.
            let answered = traffic.so_far().answered();
            wait::until_true("traffic goes on", PATIENCE, async || {
                Ok(traffic.so_far().answered() > answered + 20)
            })
            .await?;
            pair.federation.client()?.status().await.context("the status API answers nobody else")?;
            pair.west.workload_token("meanwhile", &["--gateway"]).await?;
            let most = most.max(port.process.resident()?);
            println!("{}: {HALF_OPEN} connected; {} -> {} KiB", port.name, before / 1024, most / 1024);
            ensure!(most < before + GROWTH, "{} grew from {before} to {most} bytes", port.name);
        }
        for (port, one) in plain_ports(&pair)?.into_iter().zip(100..) {
            let before = port.process.resident()?;
            let flood = flood::half_open(stranger(lab, one), port.address, SILENT);
            let ((open, _), most) = peak(port.process, flood).await?;
            let took = wait::until_true("a probe is answered", PATIENCE, async || {
                Ok(sealane_demo::harness::http::get(port.address, "/livez").await?.status == 200)
            })
            .await?;
            println!("{}: {} silent; a probe is answered after {took:?}", port.name, open.len());
            ensure!(most < before + GROWTH, "{} grew from {before} to {most} bytes", port.name);
        }
        let tally = traffic.stop().await;
        ensure!(tally.failed == 0, "{tally:?}");
        ensure!(pair.west.ended().is_empty() && pair.east.ended().is_empty());
        changes_still_arrive(&pair).await
    });
}

/// Runs a future, and returns its result with the process's peak memory meanwhile.
async fn peak<T>(process: &Process, work: impl Future<Output = T>) -> Result<(T, u64)> {
    let mut work = std::pin::pin!(work);
    let mut most = process.resident()?;
    loop {
        let looked = tokio::time::sleep(Duration::from_millis(20));
        tokio::select! {
            result = &mut work => return Ok((result, most.max(process.resident()?))),
            () = looked => most = most.max(process.resident()?),
        }
    }
}

async fn changes_still_arrive(pair: &Pair) -> Result<()> {
    pair.west.unexport("shop", "echo")?;
    wait::until_true("the un-export arrives", PATIENCE, async || Ok(call(&pair.east, "echo").await.is_err()))
        .await?;
    pair.west.export("shop", "echo")?;
    pair.answered("west/echo-1").await?;
    Ok(())
}
