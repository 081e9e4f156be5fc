//! The stream by which an agent publishes its cluster's catalog.

use super::export::{DigestCache, ExportStreamHandler, OpenedSessionCell};
use super::stream_limit::ClusterStreamLimiter;
use crate::context::ServerContext;
use crate::metrics::RpcKind;
use sealane_core::command::Action;
use sealane_core::identity::{ClusterId, SessionId};
use sealane_diagnostics::problem::RefusalReason;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::catalog_server::Catalog;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The number of replies buffered per export stream. They are small, and a client that does not read them stalls only
/// itself.
const REPLY_BUFFER_SIZE: usize = 64;

/// Serves [`Catalog`].
#[derive(Debug, Clone)]
pub struct CatalogService {
    serving: ServerContext,
    streams: ClusterStreamLimiter,
    digests: DigestCache,
}

impl CatalogService {
    /// Creates the `Catalog` gRPC service.
    #[must_use]
    pub fn new(serving: ServerContext) -> Self {
        CatalogService { serving, streams: ClusterStreamLimiter::default(), digests: DigestCache::default() }
    }
}

#[tonic::async_trait]
impl Catalog for CatalogService {
    type ExportStream = ReceiverStream<Result<pb::ExportReply, Status>>;

    async fn export(
        &self,
        request: Request<Streaming<pb::ExportRequest>>,
    ) -> Result<Response<Self::ExportStream>, Status> {
        let agent = self.serving.agent(&request)?;
        let stream_permit = self
            .streams
            .acquire(&agent)
            .map_err(|status| self.serving.refuse_agent(&agent.name, RefusalReason::StreamLimit, status))?;
        let (answers, stream) = mpsc::channel(REPLY_BUFFER_SIZE);
        let serving = self.serving.clone();
        let guard = serving.metrics.stream(RpcKind::Export);
        let (requests, digests) = (request.into_inner(), self.digests.clone());
        tokio::spawn(async move {
            let _ends_with_it = (guard, stream_permit);
            let (cluster, id, opened) = (agent.name.clone(), agent.id, OpenedSessionCell::default());
            tokio::select! {
                ended = ExportStreamHandler::new(serving.clone(), agent, requests, answers.clone(), opened.clone(), digests).run() => {
                    if let Err(status) = ended {
                        tracing::info!(%cluster, reason = status.message(), "export stream ended");
                        serving.metrics.error(RpcKind::Export);
                        // Ignore the send error if the client has disconnected.
                        let _ = answers.try_send(Err(status));
                    }
                }
                () = answers.closed() => {}
            }
            drop(answers);
            if let Some(session) = opened.get() {
                close(&serving, id, *session).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Records in the log that this session's stream ended, so that a restarted agent need not wait for the lease to expire. A
/// server that is shutting down skips this, because a live agent can always reconnect as the same instance. If the write
/// fails for lack of a leader, lease expiry has the same effect.
async fn close(serving: &ServerContext, cluster: ClusterId, session: SessionId) {
    let machine = serving.replica.state();
    let current = machine.1.state.clusters.get(&cluster).and_then(|c| c.session.as_ref());
    let open = current.is_some_and(|current| current.id == session && !current.closed);
    if !open || serving.drain.is_cancelled() {
        return;
    }
    drop(machine);
    if let Err(error) = serving.writer.write(None, Action::Close { cluster, session }).await {
        tracing::debug!(%cluster, %session, %error, "cannot commit the end of a session");
    }
}
