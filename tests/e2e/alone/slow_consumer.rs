//! A member that opens watch streams and never reads them uses up only its own limit of streams, and affects no other
//! member.

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use sealane_core::command::CatalogChange;
use sealane_core::name::ServiceKey;
use sealane_demo::harness::{LabCluster, LabClusterSpec, TrafficGenerator, wait};
use sealane_lab::faults::forge;
use sealane_lab::uplink::{RawCatalogSession, dial};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab_alone};
use sealane_proto::federation::v1 as pb;
use sealane_trust::bundle::Bundle;
use sealane_trust::tls::{ALPN_H2, TlsIdentity, TrustDomainPolicy, client_config};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The number of watch streams that the slow consumer opens. Together with its agent's own stream, they reach the limit per
/// cluster.
const STREAMS: usize = 3;
/// The HTTP/2 flow-control window of each watch stream, in bytes.
const WINDOW: u32 = 64;
/// The number of services that change at once, the bytes per change, and the number of rounds.
const SERVICES: usize = 40;
const PADDING: usize = 4 * 1024;
const ROUNDS: usize = 150;
/// The server's allowed memory growth: less than half of the data that the stalled watch streams leave unread.
const MAX_MEMORY_GROWTH: u64 = (STREAMS * SERVICES * PADDING * ROUNDS / 2) as u64;

const SETTINGS: u8 = 4;
const PING: u8 = 6;
const ACK: u8 = 1;

/// An HTTP/2 connection with open streams and exhausted windows. It still answers pings and settings.
struct StalledWatcher {
    bytes_received: Arc<AtomicUsize>,
    task: JoinHandle<Result<()>>,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Result<Vec<u8>> {
    let length = u32::try_from(payload.len())?.to_be_bytes();
    Ok([&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat())
}

/// Encodes an HTTP/2 header list as literals.
fn headers(server: SocketAddr) -> Result<Vec<u8>> {
    let server = server.to_string();
    let list = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/sealane.federation.v1.Discovery/Watch"),
        (":authority", server.as_str()),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let mut block = Vec::new();
    for (name, value) in list {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).ok().filter(|n| *n < 127).context("too long")?);
            block.extend_from_slice(text.as_bytes());
        }
    }
    Ok(block)
}

/// The first bytes that the stalled watcher sends: the HTTP/2 preface, the settings, and a subscription on each watch
/// stream.
fn opening(server: SocketAddr) -> Result<Vec<u8>> {
    let hello = Some(sealane_proto::hello::hello(None));
    let subscribe = pb::Subscribe { hello, ..Default::default() };
    let request =
        pb::WatchRequest { kind: Some(pb::watch_request::Kind::Subscribe(subscribe)) }.encode_to_vec();
    let message = [&[0], &u32::try_from(request.len())?.to_be_bytes()[..], &request].concat();
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[&[0, 4], &WINDOW.to_be_bytes()[..]].concat())?);
    for stream in (1..).step_by(2).take(STREAMS) {
        bytes.extend(frame(1, 4, stream, &headers(server)?)?);
        bytes.extend(frame(0, 0, stream, &message)?);
    }
    Ok(bytes)
}

impl StalledWatcher {
    async fn open(server: SocketAddr, identity: &TlsIdentity, roots: Bundle) -> Result<Self> {
        let policy = Arc::new(TrustDomainPolicy::servers(roots));
        let tls = TlsConnector::from(client_config(Some(identity), policy, &[ALPN_H2]).preferred());
        let tcp = TcpStream::connect(server).await?;
        let mut stream = tls.connect("localhost".try_into()?, tcp).await?;
        stream.write_all(&opening(server)?).await?;
        let bytes_received = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn(answer_keepalives(stream, Arc::clone(&bytes_received)));
        Ok(StalledWatcher { bytes_received, task })
    }

    fn bytes_received(&self) -> usize {
        self.bytes_received.load(Ordering::Relaxed)
    }
}

/// Answers HTTP/2 pings and settings to keep the connection alive, until the first stream ends.
async fn answer_keepalives(mut stream: TlsStream<TcpStream>, bytes_received: Arc<AtomicUsize>) -> Result<()> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        stream.read_exact(&mut payload).await?;
        let answer = match (head[3], head[4] & ACK) {
            (0, _) => {
                bytes_received.fetch_add(payload.len(), Ordering::Relaxed);
                continue;
            }
            (SETTINGS, 0) => frame(SETTINGS, ACK, 0, &[])?,
            (PING, 0) => frame(PING, ACK, 0, &payload)?,
            (3, _) => bail!("a stream was reset: {payload:?}"),
            (7, _) => bail!("the server goes away: {payload:?}"),
            (1, ended) if ended != 0 => bail!("a stream ended"),
            _ => continue,
        };
        stream.write_all(&answer).await?;
    }
}

/// Changes the export of every test service, `ROUNDS` times.
async fn flap(uplink: &mut RawCatalogSession, phase: &str) -> Result<()> {
    for round in 0..ROUNDS {
        let changes = (0..SERVICES).map(|n| {
            let mut export = forge::export()?;
            let spec = export.spec.as_mut().map_err(|_| anyhow::anyhow!("no specification"))?;
            let value = format!("{phase}-{round}-{}", "x".repeat(PADDING));
            spec.annotations.insert("example.com/value".to_owned(), value);
            let service = ServiceKey::parse(&format!("shop/flap-{n}"))?;
            Ok(CatalogChange::PutExport { service, export })
        });
        let refused = uplink.write(&changes.collect::<Result<Vec<_>>>()?).await?.refused;
        ensure!(refused.is_empty(), "{refused:?}");
    }
    Ok(())
}

/// Checks that a new export still reaches a cluster that reads its stream.
async fn reaches(site: &LabCluster, uplink: &mut RawCatalogSession, name: &str) -> Result<()> {
    let service = ServiceKey::parse(&format!("shop/{name}"))?;
    uplink.write(&[CatalogChange::PutExport { service, export: forge::export()? }]).await?;
    wait::until_true("a cluster that reads is served", WAIT_TIMEOUT, async || {
        Ok(site.out().join("serviceimports").join(format!("shop.{name}.yaml")).exists())
    })
    .await?;
    Ok(())
}

#[test]
fn stalled_watcher_uses_bounded_memory_and_blocks_nobody() {
    in_lab_alone(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let mut edge = LabCluster::enrol(&pair.federation, lab, LabClusterSpec::new("edge", 5)).await?;
        edge.kill_agent();
        let (server, roots) = (pair.federation.servers[0].grpc, forge::roots(&pair.east)?);
        let writer = forge::agent(&edge)?;
        let opened = async || {
            Ok(Some(RawCatalogSession::open(dial(server, &writer, &roots)?, [9; 16], [9; 16]).await?))
        };
        let (mut uplink, _) = wait::until("a session opens", WAIT_TIMEOUT, opened).await?;
        let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        // First run the same load without the stalled watcher, so that the server's normal growth is not counted.
        flap(&mut uplink, "first").await?;
        reaches(&pair.east, &mut uplink, "first").await?;

        let process = pair.federation.servers[0].process.as_ref().context("no server")?;
        let mute = StalledWatcher::open(server, &forge::agent(&pair.east)?, roots.clone()).await?;
        let begun = async || Ok(mute.bytes_received() >= STREAMS);
        wait::until_true("its streams are open", WAIT_TIMEOUT, begun).await?;
        let before = process.resident()?;
        flap(&mut uplink, "second").await?;
        reaches(&pair.east, &mut uplink, "second").await?;
        let after = process.resident()?;
        println!(
            "the server: {} -> {} KiB; {} bytes were taken",
            before / 1024,
            after / 1024,
            mute.bytes_received()
        );
        ensure!(after < before + MAX_MEMORY_GROWTH, "the server grew from {before} to {after} bytes");
        ensure!(!mute.task.is_finished(), "its streams were ended: {:?}", mute.task.await);
        ensure!(
            mute.bytes_received() <= STREAMS * WINDOW as usize,
            "{} bytes were taken",
            mute.bytes_received()
        );
        mute.task.abort();
        let tally = traffic.stop_when_conclusive().await;
        ensure!(tally.failed == 0, "{tally:?}");
        ensure!(pair.west.exited_processes().is_empty() && pair.east.exited_processes().is_empty());
        Ok(())
    });
}
