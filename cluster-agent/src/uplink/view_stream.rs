//! The view stream, which receives this cluster's view from a federation server.

use super::service_problems::Troubles;
use super::view_persist::OnDisk;
use super::{FIRST, MAX_MESSAGE, MOST, OPENING, StreamError};
use crate::connection_stats::Sources;
use crate::uplink::diagnostics::Answers;
use sealane_agent_identity::federation_client::Store;
use sealane_agent_identity::removal::Removal;
use sealane_agent_identity::removal_notice;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::timestamp::rfc3339;
use sealane_agent_model::view::{Held, Origin, Receiver, Step};
use sealane_core::time::{Millis, Revision};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::discovery_client::DiscoveryClient;
use sealane_proto::federation::v1::watch_reply::Kind as Reply;
use sealane_proto::federation::v1::watch_request::Kind as Request;
use sealane_proto::summary::v1::Answer;
use sealane_proto::{Wire, hello};
use sealane_runtime::backoff::Backoff;
use sealane_trust::clock;
use serde::Serialize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

const OUTGOING: usize = 4;
/// Query answer parts that may wait for the outgoing queue.
const ANSWERS: usize = 2;
/// The minimum interval between `Applied` messages. The latest one supersedes all earlier ones.
const TELL: Duration = Duration::from_millis(50);

/// The inputs and outputs of the view stream.
#[derive(Debug)]
pub struct WatchLoop {
    /// The federation client.
    pub store: Arc<Store>,
    /// Publishes the view, and holds the initial one.
    pub held: watch::Sender<Arc<Held>>,
    /// Only the leader reports how the view was applied, since only it writes and sees conflicts.
    pub leadership: Leadership,
    /// This cluster's service errors, to report to the servers.
    pub troubles: Troubles,
    /// Publishes the state of the stream.
    pub told: watch::Sender<ViewStream>,
    /// Publishes whether this cluster was removed.
    pub removal: Removal,
    /// The inputs of the summaries about this cluster's proxies.
    pub summaries: Sources,
    /// Answers operators' diagnostic queries.
    pub answers: Answers,
}

/// The state of the view stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewStream {
    connected: bool,
    since: Millis,
    error: Option<String>,
}

/// The view, its stream and its copy on disk, as `/status` shows them.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ViewReport {
    /// `nothing`, `disk` (no server has answered since the start) or `store`.
    pub origin: Origin,
    /// Whether the view stream is connected.
    pub connected: bool,
    /// When the stream last went up or down.
    pub since: String,
    /// The revision of the view that the agent serves.
    pub revision: String,
    /// The revision on disk, which a restart without the servers would serve.
    pub kept_revision: String,
    /// Whether the disk is lost with this pod, so that its successor has no view until a server answers.
    pub ephemeral: bool,
    /// The number of imports.
    pub imports: usize,
    /// The number of peers.
    pub peers: usize,
    /// The error that ended the view stream, if any.
    pub error: Option<String>,
    /// Why the view could not be saved.
    pub disk_error: Option<String>,
}

impl Default for ViewStream {
    fn default() -> Self {
        ViewStream { connected: false, since: clock::now(), error: None }
    }
}

impl ViewStream {
    /// Records that a view arrived. Returns whether the stream was down before.
    fn came(&mut self) -> bool {
        let news = !self.connected;
        if news {
            *self = ViewStream { connected: true, since: clock::now(), error: None };
        }
        news
    }

    fn lost(&mut self, error: String) {
        if self.connected {
            self.since = clock::now();
        }
        (self.connected, self.error) = (false, Some(error));
    }

    /// Why the stream is down, if known.
    #[must_use]
    pub fn why_down(&self) -> Option<String> {
        self.error.clone()
    }

    /// The view's section of `/status`.
    #[must_use]
    pub fn report(&self, held: &Held, on_disk: &OnDisk) -> ViewReport {
        ViewReport {
            origin: held.origin,
            connected: self.connected,
            since: rfc3339(self.since),
            revision: held.revision.to_string(),
            kept_revision: on_disk.revision_of(held).to_string(),
            ephemeral: on_disk.ephemeral,
            imports: held.imports().count(),
            peers: held.peers().filter(|peer| peer.is_partner()).count(),
            error: self.error.clone(),
            disk_error: on_disk.error.clone(),
        }
    }
}

/// Runs the view stream until stopped.
pub async fn keep_watching(inner: WatchLoop, stop: CancellationToken) {
    let mut backoff = Backoff::new(FIRST, MOST);
    loop {
        let began = Instant::now();
        let ended = tokio::select! {
            () = stop.cancelled() => return,
            ended = inner.stream() => ended,
        };
        let Err(error) = ended;
        let error = error.of(&inner.store);
        if began.elapsed() > MOST {
            backoff.reset();
        }
        let pause = backoff.pause();
        match &error {
            StreamError::View(_) => {
                tracing::warn!(
                    error = %error,
                    "a federation server sent an invalid view: keeping the last valid one"
                )
            }
            StreamError::Removed { said, goodbye: signed } => {
                inner.removal.told(&inner.store.membership().cluster, said);
                removal_notice::heed(signed, &inner.store, &inner.held);
            }
            _ => {
                tracing::info!(
                    error = %error, retry_in = ?pause,
                    "the import stream from the federation ended: retrying"
                )
            }
        }
        inner.told.send_modify(|stream| stream.lost(error.to_string()));
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl WatchLoop {
    async fn stream(&self) -> Result<std::convert::Infallible, StreamError> {
        let membership = self.store.membership();
        let held = self.held.borrow().clone();
        let mut receiver = Receiver::new(membership.federation, membership.cluster, held);
        let (sender, requests) = mpsc::channel(OUTGOING);
        send(&sender, Request::Subscribe(receiver.subscribe())).await?;
        let mut client = DiscoveryClient::new(self.store.channel()?).max_decoding_message_size(MAX_MESSAGE);
        let call = timeout(OPENING, client.watch(ReceiverStream::new(requests))).await;
        let mut replies = call.map_err(|_| StreamError::Silent(OPENING))??.into_inner();
        let mut troubles = self.troubles.anew();
        let mut leadership = self.leadership.clone();
        let mut term = leadership.term();
        let (mut untold, mut next) = (false, Instant::now());
        let (mut pace, mut listens) = (self.summaries.pace(), false);
        let (answered, answers) = mpsc::channel(ANSWERS);
        let mut passing = pin!(pass_on(answers, sender.clone()));
        loop {
            if untold && Instant::now() >= next {
                // If the queue is full, retry next time.
                untold = term.is_some() && !applied(&sender, self.held.borrow().revision, troubles.say());
                next = Instant::now() + TELL;
            }
            let message = tokio::select! {
                message = replies.message() => Some(message?.ok_or(StreamError::Ended)?),
                () = troubles.changed() => None,
                () = leadership.other_than(term) => None,
                () = sleep_until(next), if untold => None,
                error = &mut passing => return Err(error),
                () = pace.due(), if listens => {
                    pace.tells();
                    self.sum_up(&sender, term.is_some());
                    continue;
                }
            };
            term = leadership.term();
            let Some(message) = message else {
                untold = true;
                continue;
            };
            let kind = message.kind.ok_or_else(|| StreamError::Protocol("an empty message".to_owned()))?;
            match &kind {
                Reply::Subscribed(theirs) => {
                    listens = theirs.hello.as_ref().is_some_and(|h| hello::has(h, hello::SUMMARIES));
                }
                Reply::Ask(ask) => self.answers.take(ask.clone(), answered.clone()),
                Reply::Servers(list) => {
                    self.store
                        .update_servers(field::present(list.revision, "servers.revision")?, &list.addresses);
                }
                _ => {}
            }
            match receiver.on(kind) {
                Ok(Step::Wait) => {}
                Ok(Step::Publish(held)) => {
                    self.told.send_if_modified(ViewStream::came);
                    self.held.send_replace(held);
                    untold = true;
                }
                Ok(Step::Report(report)) => send(&sender, Request::CheckpointReport(report)).await?,
                Ok(Step::Resubscribe(reason)) => {
                    tracing::info!(
                        reason,
                        "the federation server cannot resume the view: resyncing by digests"
                    );
                    send(&sender, Request::Subscribe(receiver.resubscribe())).await?;
                }
                Err(error) => {
                    applied(&sender, self.held.borrow().revision, error.to_string());
                    // The refusal should reach the server before the stream is dropped.
                    tokio::task::yield_now().await;
                    return Err(error.into());
                }
            }
        }
    }

    /// Sends the summary of proxy stats. If the queue is full it is dropped, and the next one replaces it.
    fn sum_up(&self, sender: &mpsc::Sender<wire::WatchRequest>, leads: bool) {
        let held = self.held.borrow().clone();
        let summary = self.summaries.summary(&held, leads);
        if sender.try_send(wire::WatchRequest { kind: Some(Request::Summary(summary.to_wire())) }).is_err() {
            tracing::debug!("the federation server is not reading: a summary was dropped");
        }
    }
}

/// Forwards query answers to the server, with backpressure, until sending fails.
async fn pass_on(
    mut answers: mpsc::Receiver<Answer>,
    sender: mpsc::Sender<wire::WatchRequest>,
) -> StreamError {
    while let Some(answer) = answers.recv().await {
        if let Err(error) = send(&sender, Request::Answer(answer)).await {
            return error;
        }
    }
    std::future::pending().await
}

/// Sends an `Applied` message. Returns false if the queue is full because the server is not reading.
fn applied(sender: &mpsc::Sender<wire::WatchRequest>, revision: Revision, error: String) -> bool {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let applied = wire::Applied { revision: Some(revision.to_wire()), error, version };
    sender.try_send(wire::WatchRequest { kind: Some(Request::Applied(applied)) }).is_ok()
}

async fn send(sender: &mpsc::Sender<wire::WatchRequest>, kind: Request) -> Result<(), StreamError> {
    sender.send(wire::WatchRequest { kind: Some(kind) }).await.map_err(|_| StreamError::Ended)
}
