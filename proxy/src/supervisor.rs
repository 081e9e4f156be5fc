//! A worker's channel to the node proxy's supervisor, which is the worker's standard input.

pub(crate) mod original_source;

use crate::connections::Drain;
use anyhow::{Context, Result, anyhow};
use original_source::OriginalSourceClient;
use prost::Message;
use sealane_core::net::ports::WORKER_PORTS;
use sealane_core::node_mode::WORKER_HEARTBEAT_INTERVAL;
use sealane_proto::agent::v1::worker_message::Kind;
use sealane_proto::agent::v1::{
    ImportItems, ImportQuery, ProbeQuery, ProxyItem, SupervisorAnswer, WorkerMessage, WorkerReady,
};
use sealane_proto::convert::field;
use sealane_runtime::aligned_timer;
use sealane_runtime::descriptor_channel::DescriptorChannel;
use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

/// The shortest timeout of a kubelet's probe.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// What the kubelet sends to the port of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeProtocol {
    Plaintext,
    PlaintextOrTls,
}

#[derive(Debug)]
pub(crate) struct SupervisorLink {
    channel: DescriptorChannel,
    /// The id of the last query. Its lock allows one query at a time.
    last_query: Mutex<u64>,
    ready: Notify,
    pub(crate) original_source: Option<Arc<OriginalSourceClient>>,
    /// The channel that brings the listeners of the Workload API.
    pub(crate) workload_api: Option<Arc<DescriptorChannel>>,
    /// The channel on which the supervisor asks about queued SYNs.
    pub(crate) syn_channel: Option<DescriptorChannel>,
}

/// Receives a message that carries another channel.
async fn receive_channel(channel: &DescriptorChannel) -> io::Result<DescriptorChannel> {
    DescriptorChannel::new(channel.receive().await?.1.pop().ok_or(io::ErrorKind::InvalidData)?)
}

impl SupervisorLink {
    pub(crate) fn new(channel: DescriptorChannel) -> Self {
        SupervisorLink {
            channel,
            last_query: Mutex::new(0),
            ready: Notify::new(),
            original_source: None,
            workload_api: None,
            syn_channel: None,
        }
    }

    /// Opens the channel, and receives the pod's listeners in the order of [`WORKER_PORTS`].
    pub(crate) async fn open() -> Result<(Self, [TcpListener; WORKER_PORTS.len()])> {
        let receive = async {
            let channel = DescriptorChannel::new(io::stdin().as_fd().try_clone_to_owned()?)?;
            let original_source = OriginalSourceClient::new(receive_channel(&channel).await?);
            let workload_api = Some(Arc::new(receive_channel(&channel).await?));
            let syn_channel = Some(receive_channel(&channel).await?);
            let register = |socket: OwnedFd| TcpListener::from_std(socket.into());
            let listeners: io::Result<Vec<_>> =
                channel.receive().await?.1.into_iter().map(register).collect();
            let link = SupervisorLink {
                original_source: Some(Arc::new(original_source)),
                workload_api,
                syn_channel,
                ..Self::new(channel)
            };
            io::Result::Ok((link, listeners?))
        };
        let (link, listeners) =
            receive.await.context("--node-worker: standard input is not a supervisor's socket")?;
        let listeners =
            listeners.try_into().map_err(|_| anyhow!("the supervisor sent the wrong number of listeners"))?;
        Ok((link, listeners))
    }

    async fn send(&self, kind: Kind) -> io::Result<()> {
        self.channel.send(&WorkerMessage { kind: Some(kind) }.encode_to_vec(), &[]).await
    }

    pub(crate) fn set_ready(&self) {
        self.ready.notify_one();
    }

    /// Reports that the worker is alive, until it exits. The heartbeat is an empty message while it starts or drains.
    pub(crate) async fn send_heartbeats(self: Arc<Self>, drain: Drain) {
        self.repeat_until(None, self.ready.notified()).await;
        self.repeat_until(Some(Kind::Ready(WorkerReady {})), drain.wait_draining()).await;
        self.repeat_until(None, std::future::pending()).await;
    }

    async fn repeat_until(&self, kind: Option<Kind>, end: impl Future<Output = ()>) {
        let message = WorkerMessage { kind }.encode_to_vec();
        let heartbeats = async {
            while self.channel.send(&message, &[]).await.is_ok() {
                aligned_timer::tick(WORKER_HEARTBEAT_INTERVAL).await;
            }
        };
        tokio::select! {
            () = heartbeats => {}
            () = end => {}
        }
    }

    async fn query(&self, query: impl FnOnce(u64) -> Kind) -> Option<(SupervisorAnswer, Vec<OwnedFd>)> {
        let exchange = async {
            let mut id = self.last_query.lock().await;
            *id += 1;
            self.send(query(*id)).await.ok()?;
            loop {
                // Skip the answers to queries that timed out.
                let (message, files) = self.channel.receive().await.ok()?;
                let answer = SupervisorAnswer::decode(&message[..]).ok()?;
                if answer.id == *id {
                    return Some((answer, files));
                }
            }
        };
        timeout(QUERY_TIMEOUT, exchange).await.ok()?
    }

    /// The protocol of a probe by the node's kubelet; `None` for another connection, and without an answer.
    pub(crate) async fn probe_protocol(
        &self,
        source: SocketAddr,
        destination: SocketAddr,
    ) -> Option<ProbeProtocol> {
        let source = SocketAddr::new(source.ip().to_canonical(), source.port()).to_string();
        let query = |id| Kind::Probe(ProbeQuery { id, source, destination: destination.to_string() });
        let (answer, _) = self.query(query).await.filter(|(answer, _)| answer.is_probe)?;
        Some(if answer.is_plaintext_probe { ProbeProtocol::Plaintext } else { ProbeProtocol::PlaintextOrTls })
    }

    /// The supervisor's copies of the imports at an address; `None` if it cannot tell.
    pub(crate) async fn imports_at(&self, address: IpAddr) -> Option<Vec<ProxyItem>> {
        let query = |id| Kind::Imports(ImportQuery { id, address: field::address_bytes(address) });
        let mut bytes = Vec::new();
        // The file is in memory, so reading it does not block.
        File::from(self.query(query).await?.1.pop()?).read_to_end(&mut bytes).ok()?;
        let items = ImportItems::decode(&bytes[..]).ok()?.items;
        items.iter().map(|item| ProxyItem::decode(&item[..]).ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_worker_sends_heartbeats_while_it_starts_serves_and_drains() {
        let (supervisor, theirs) = DescriptorChannel::pair().unwrap();
        let link = Arc::new(SupervisorLink::new(DescriptorChannel::new(theirs).unwrap()));
        let drain = Drain::default();
        tokio::spawn(Arc::clone(&link).send_heartbeats(drain.clone()));
        let is_ready = async || !supervisor.receive().await.unwrap().0.is_empty();
        assert!(!is_ready().await);
        link.set_ready();
        // One heartbeat of the previous phase may be on its way.
        assert!(is_ready().await || is_ready().await);
        drain.begin();
        assert!(!is_ready().await || !is_ready().await);
    }
}
