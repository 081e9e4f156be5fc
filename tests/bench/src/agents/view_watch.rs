//! A simulated agent's view watch: counts, acknowledges and discards each delta.

use super::member::SimulatedMember;
use anyhow::{Context, Result};
use prost::Message;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::discovery_client::DiscoveryClient;
use sealane_proto::federation::v1::watch_reply::Kind;
use sealane_proto::federation::v1::watch_request::Kind as Request;
use sealane_proto::hello;
use sealane_proto::types::v1::view_item::Kind as Item;
use sealane_proto::types::v1::{Import, ViewItem, candidate};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

/// Counters of the view deltas that all agents received.
#[derive(Debug, Default)]
pub(crate) struct DeltaCounters {
    /// The number of deltas received.
    pub(crate) deltas: AtomicU64,
    /// The encoded size of all received deltas, in bytes.
    pub(crate) delta_bytes: AtomicU64,
}

/// Records that one endpoint change (a flap) of the measured service reached an agent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FlapArrival {
    /// The last byte of the address of the flapping service's only endpoint.
    pub(crate) value: u8,
    /// When the endpoint change reached the agent.
    pub(crate) at: Instant,
}

/// Watches one agent's view of the federation for changes of the measured service.
#[derive(Debug, Clone)]
pub(crate) struct ViewWatcher {
    /// The counters of received view deltas, shared by all watchers.
    pub(crate) received: Arc<DeltaCounters>,
    /// The name of the measured service. The watcher reports each change of it that reaches the agent.
    pub(crate) service: &'static str,
    /// Receives an event for each change of the measured service that reaches the agent.
    pub(crate) arrivals: mpsc::Sender<FlapArrival>,
}

impl ViewWatcher {
    /// Watches until the stream ends. Signals `synced` once the full view has arrived.
    ///
    /// # Errors
    /// Fails when the stream ends.
    pub(crate) async fn run(
        self,
        member: SimulatedMember,
        channel: Channel,
        synced: oneshot::Sender<()>,
    ) -> Result<()> {
        let (requests, stream) = mpsc::channel(4);
        let hello = Some(hello::hello(Some(member.federation)));
        let subscribe = pb::Subscribe { hello, ..Default::default() };
        requests.send(pb::WatchRequest { kind: Some(Request::Subscribe(subscribe)) }).await?;
        let mut client = DiscoveryClient::new(channel);
        let mut replies: Streaming<pb::WatchReply> =
            client.watch(ReceiverStream::new(stream)).await?.into_inner();
        let mut synced = Some(synced);
        loop {
            let reply = replies.message().await?.context("the server ended the watch")?;
            let bytes = reply.encoded_len() as u64;
            match reply.kind {
                Some(Kind::Delta(delta)) => {
                    self.received.deltas.fetch_add(1, Ordering::Relaxed);
                    self.received.delta_bytes.fetch_add(bytes, Ordering::Relaxed);
                    self.report_arrivals(&delta).await?;
                    acknowledge(&requests, delta.revision);
                }
                Some(Kind::Synced(done)) => {
                    if let Some(synced) = synced.take() {
                        // Ignore a send error: the task that waits for the initial sync may have timed out.
                        let _ = synced.send(());
                    }
                    acknowledge(&requests, done.revision);
                }
                _ => {}
            }
        }
    }

    async fn report_arrivals(&self, delta: &pb::ViewDelta) -> Result<()> {
        let at = Instant::now();
        for item in &delta.upserts {
            if let Some(Item::Import(import)) = ViewItem::decode(item.clone())?.kind
                && name(&import) == Some(self.service)
                && let Some(value) = value(&import)
            {
                self.arrivals.send(FlapArrival { value, at }).await?;
            }
        }
        Ok(())
    }
}

fn name(import: &Import) -> Option<&str> {
    import.service.as_ref().map(|s| s.name.as_str())
}

/// The last byte of the address of the import's first endpoint, which tells the benchmark's changes apart.
fn value(import: &Import) -> Option<u8> {
    match import.candidates.first()?.path.as_ref()? {
        candidate::Path::Direct(direct) => direct.address.last().copied(),
        candidate::Path::Gateway(_) => None,
    }
}

/// Acknowledges an applied revision. Like the real agent, drops the acknowledgement if the queue is full: a later one
/// supersedes it.
pub(crate) fn acknowledge(
    requests: &mpsc::Sender<pb::WatchRequest>,
    revision: Option<sealane_proto::types::v1::Revision>,
) {
    let applied = pb::Applied { revision, ..pb::Applied::default() };
    let _ = requests.try_send(pb::WatchRequest { kind: Some(Request::Applied(applied)) });
}
