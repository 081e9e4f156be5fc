//! The view stream.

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

/// Messages that may wait for the connection.
const OUTGOING: usize = 4;
/// Parts of answers that may wait for room among those.
const ANSWERS: usize = 2;
/// The store is told at most this often what is applied: the latest says all that came before it.
const TELL: Duration = Duration::from_millis(50);

/// What the loop needs.
#[derive(Debug)]
pub struct WatchLoop {
    /// The way to the store.
    pub store: Arc<Store>,
    /// Where the view goes, and what is held at the start.
    pub held: watch::Sender<Arc<Held>>,
    /// Of several replicas one says what became of the view: only it writes, and sees what is in its way.
    pub leadership: Leadership,
    /// What is wrong with this cluster's services, which the store needs to know.
    pub troubles: Troubles,
    /// Where the loop tells the state of the stream.
    pub told: watch::Sender<ViewStream>,
    /// Where it tells whether the store has removed this cluster.
    pub removal: Removal,
    /// What people of the federation are told of this cluster's proxies.
    pub summaries: Sources,
    /// Who answers what they ask.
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
    /// `nothing`, `disk` (the store has not been heard since the start) or `store`.
    pub origin: Origin,
    /// Whether the stream is up.
    pub connected: bool,
    /// Since when it is so.
    pub since: String,
    /// The revision that is served.
    pub revision: String,
    /// The revision on disk, which a restart without the store would serve.
    pub kept_revision: String,
    /// Whether that is lost with this pod: its successor knows nothing before the store answers.
    pub ephemeral: bool,
    /// How many imports it has.
    pub imports: usize,
    /// How many peers it has.
    pub peers: usize,
    /// Why the stream is down.
    pub error: Option<String>,
    /// Why the view could not be kept on disk.
    pub disk_error: Option<String>,
}

impl Default for ViewStream {
    fn default() -> Self {
        ViewStream { connected: false, since: clock::now(), error: None }
    }
}

impl ViewStream {
    /// The store has sent a view. The result says whether the stream was down before.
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

    /// Why the stream is down, where that is known.
    #[must_use]
    pub fn why_down(&self) -> Option<String> {
        self.error.clone()
    }

    /// The part of the view in `/status`.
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

/// Keeps watching until stopped.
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
                    "a federation server sent an invalid view: the agent goes on with the last one"
                )
            }
            StreamError::Removed { said, goodbye: signed } => {
                inner.removal.told(&inner.store.membership().cluster, said);
                removal_notice::heed(signed, &inner.store, &inner.held);
            }
            _ => {
                tracing::info!(
                    error = %error, retry_in = ?pause,
                    "the import stream from the federation ended: trying again"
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
                // What finds no room is told the next time.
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
                        "the federation server cannot resume the view: comparing what both have"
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

    /// Tells the server what proxies experience. Where there is no room for it, the next summary says it.
    fn sum_up(&self, sender: &mpsc::Sender<wire::WatchRequest>, leads: bool) {
        let held = self.held.borrow().clone();
        let summary = self.summaries.summary(&held, leads);
        if sender.try_send(wire::WatchRequest { kind: Some(Request::Summary(summary.to_wire())) }).is_err() {
            tracing::debug!("the federation server does not read: it misses a summary");
        }
    }
}

/// Passes on what is answered, as the server takes it, until that fails.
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

/// Says what was applied, where there is room for it: there is none while the server has not read the last ones.
fn applied(sender: &mpsc::Sender<wire::WatchRequest>, revision: Revision, error: String) -> bool {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let applied = wire::Applied { revision: Some(revision.to_wire()), error, version };
    sender.try_send(wire::WatchRequest { kind: Some(Request::Applied(applied)) }).is_ok()
}

async fn send(sender: &mpsc::Sender<wire::WatchRequest>, kind: Request) -> Result<(), StreamError> {
    sender.send(wire::WatchRequest { kind: Some(kind) }).await.map_err(|_| StreamError::Ended)
}
