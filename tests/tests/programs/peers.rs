//! Dead peer detection: peers that die with data in flight, and live peers that do not read.

use anyhow::{Context, Result, ensure};
use sealane_tests::{ClusterPair, WAIT_TIMEOUT, benchmark, beside_others, in_lab, namespace};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// How long the application stops reading. It is longer than the dead peer timeout.
const READ_STALL_PERIOD: Duration = Duration::from_secs(25);
/// The time within which a dead peer must be detected on an idle machine.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the ignored test `inside_the_namespace` as root in its own network namespace, where it can drop packets.
#[test]
fn a_peer_that_died_is_given_up_soon_and_one_that_reads_nothing_is_kept() {
    beside_others(async || {
        namespace::run("a_peer_that_died", "peers::inside_the_namespace", &[]);
        Ok(())
    });
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let pod = pair.west.pod_mut("echo-1")?;
        pod.kill_app()?;
        let port = pod.spec.app.context("it has an application")?;
        let application = TcpListener::bind((pod.spec.address, port)).await?;
        let entry = pair.east.pod("client")?.calls("shop/echo:80")?;
        answers_early(entry, &application).await?;
        reads_nothing(entry, &application).await?;
        dies(entry, &application, pair.west.gateway_listen()).await
    });
}

async fn connected(entry: SocketAddr, application: &TcpListener) -> Result<(TcpStream, TcpStream)> {
    let client = TcpStream::connect(entry).await?;
    let (server, _) = timeout(WAIT_TIMEOUT, application.accept()).await.context("nobody came")??;
    Ok((client, server))
}

/// The application rejects an upload without reading it. Its response still reaches the client, and ends cleanly.
async fn answers_early(entry: SocketAddr, application: &TcpListener) -> Result<()> {
    const ANSWER: &[u8] = b"HTTP/1.0 501 Not Implemented\r\n\r\n";
    let piece = vec![7u8; 64 * 1024];
    for _ in 0..3 {
        let (mut client, mut server) = connected(entry, application).await?;
        // Write until all buffers on the path are full, so that the proxy's next write fails.
        while let Ok(written) = timeout(Duration::from_millis(200), client.write(&piece)).await {
            written?;
        }
        server.write_all(ANSWER).await?;
        server.shutdown().await?;
        drop(server);
        let mut received = Vec::new();
        let ended = timeout(WAIT_TIMEOUT, client.read_to_end(&mut received)).await?;
        ensure!(
            received == ANSWER && ended.is_ok(),
            "{} bytes of the answer, then {ended:?}",
            received.len()
        );
    }
    Ok(())
}

/// The application stops reading until all buffers between it and the client are full. No data may be lost.
async fn reads_nothing(entry: SocketAddr, application: &TcpListener) -> Result<()> {
    let (mut client, mut server) = connected(entry, application).await?;
    let writing = async {
        let piece = vec![7u8; 64 * 1024];
        let (start, mut sent) = (Instant::now(), 0);
        while start.elapsed() < READ_STALL_PERIOD {
            // Do not count a write that timed out: it has written nothing.
            if let Ok(written) = timeout(Duration::from_secs(1), client.write(&piece)).await {
                sent += written.context("the connection was cut off")?;
            }
        }
        client.shutdown().await?;
        anyhow::Ok(sent)
    };
    let reading = async {
        sleep(READ_STALL_PERIOD).await;
        let (mut piece, mut received) = (vec![0u8; 64 * 1024], 0);
        loop {
            match server.read(&mut piece).await? {
                0 => return anyhow::Ok(received),
                n => received += n,
            }
        }
    };
    let (sent, received) = tokio::try_join!(writing, reading)?;
    ensure!(sent == received, "{received} of {sent} bytes arrived");
    Ok(())
}

/// Simulates a gateway whose machine loses power while data is in flight to it.
async fn dies(entry: SocketAddr, application: &TcpListener, gateway: SocketAddr) -> Result<()> {
    let (mut client, mut server) = connected(entry, application).await?;
    client.write_all(b"x").await?;
    server.read_exact(&mut [0u8; 1]).await?;
    let (address, port) = (gateway.ip(), gateway.port());
    namespace::apply_nft_rules(&format!(
        "table inet power {{
           chain input {{
             type filter hook input priority 0
             ip daddr {address} tcp dport {port} drop
             ip saddr {address} tcp sport {port} drop
           }}
         }}"
    ))?;
    let start = Instant::now();
    client.write_all(b"lost").await?;
    let read =
        timeout(WAIT_TIMEOUT, client.read(&mut [0u8; 1])).await.context("the connection is still open")?;
    ensure!(read.is_err(), "the client takes it for an ordinary end: {read:?}");
    benchmark::check_duration("detection of a dead peer", start.elapsed(), DEAD_PEER_TIMEOUT)
}
