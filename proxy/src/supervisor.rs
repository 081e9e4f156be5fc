//! A worker's channel to the node proxy's supervisor, which is the worker's standard input.

use anyhow::{Context, Result, anyhow};
use prost::Message;
use sealane_core::net::ports::WORKER_PORTS;
use sealane_proto::agent::v1::worker_message::Kind;
use sealane_proto::agent::v1::{ProbeAnswer, ProbeQuery, WorkerMessage, WorkerReady};
use sealane_runtime::descriptor_channel::DescriptorChannel;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

/// The shortest timeout of a kubelet's probe.
const PROBE_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct SupervisorLink {
    channel: DescriptorChannel,
    /// The id of the last query. Its lock allows one query at a time.
    last_query: Mutex<u64>,
}

impl SupervisorLink {
    /// Opens the channel, and receives the pod's listeners in the order of [`WORKER_PORTS`].
    pub(crate) async fn open() -> Result<(Self, [TcpListener; WORKER_PORTS.len()])> {
        let receive = async {
            let channel = DescriptorChannel::new(io::stdin().as_fd().try_clone_to_owned()?)?;
            let register = |socket: OwnedFd| TcpListener::from_std(socket.into());
            let listeners: io::Result<Vec<_>> =
                channel.receive().await?.1.into_iter().map(register).collect();
            io::Result::Ok((channel, listeners?))
        };
        let (channel, listeners) =
            receive.await.context("--node-worker: standard input is not a supervisor's socket")?;
        let listeners =
            listeners.try_into().map_err(|_| anyhow!("the supervisor sent the wrong number of listeners"))?;
        Ok((SupervisorLink { channel, last_query: Mutex::new(0) }, listeners))
    }

    async fn send(&self, kind: Kind) -> io::Result<()> {
        self.channel.send(&WorkerMessage { kind: Some(kind) }.encode_to_vec(), &[]).await
    }

    pub(crate) async fn report_ready(&self) -> Result<()> {
        self.send(Kind::Ready(WorkerReady {})).await.context("cannot report to the supervisor")
    }

    /// Tells the supervisor that this worker accepts no more connections.
    pub(crate) fn report_draining(&self) {
        self.channel.shutdown();
    }

    /// Whether a plaintext connection is a probe by the node's kubelet. Without an answer it is not.
    pub(crate) async fn is_probe(&self, source: SocketAddr, destination: SocketAddr) -> bool {
        let query = async {
            let mut id = self.last_query.lock().await;
            *id += 1;
            let source = SocketAddr::new(source.ip().to_canonical(), source.port()).to_string();
            self.send(Kind::Probe(ProbeQuery { id: *id, source, destination: destination.to_string() }))
                .await
                .ok()?;
            loop {
                // Skip the answers to queries that timed out.
                let answer = ProbeAnswer::decode(&self.channel.receive().await.ok()?.0[..]).ok()?;
                if answer.id == *id {
                    return Some(answer.is_probe);
                }
            }
        };
        tokio::time::timeout(PROBE_QUERY_TIMEOUT, query).await == Ok(Some(true))
    }
}
