//! Lists and watches one Kubernetes kind, forever: the counterpart of the reflector in a client-go informer.
//!
//! A list uses a streaming watch with initial events where the server supports it, and pagination elsewhere. Both read the
//! latest state, never a server cache, so an object missing from a list is deleted. [`plan_recovery`] decides what follows a
//! failure; every retry delay is jittered.

use super::kind::{Collection, ObjectName, WatchedKind};
use super::partial_object::SlimObject;
use super::routing::{self, Availability};
use crate::SourceProblem;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Client;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::{Request, Status};
use sealane_agent_k8s::{API_REQUEST_TIMEOUT, WATCH_TIMEOUT, describe_api_error};
use sealane_agent_model::index::{FieldErrors, IndexedObject};
use sealane_core::name::Namespace;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::error_text::error_chain;
use sealane_runtime::watch_ext;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The backoff range after an error response.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum backoff while the API server is unreachable. It is short, because such retries put no load on the server and
/// changes are waiting.
const MAX_UNREACHABLE_BACKOFF: Duration = Duration::from_secs(1);
/// The range of the interval at which the agent looks for an extension kind that it cannot read.
const INITIAL_PROBE_INTERVAL: Duration = Duration::from_secs(2);
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// After this many error responses, the initial sync no longer waits for an extension kind.
const MAX_EXTENSION_LIST_ERRORS: u32 = 8;
const LIST_PAGE_SIZE: u32 = 500;
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// A watch that ends sooner than this is restarted with backoff.
const MIN_HEALTHY_WATCH_PERIOD: Duration = Duration::from_secs(5);
/// The bookmark annotation that ends a watch's initial events.
const INITIAL_EVENTS_END_ANNOTATION: &str = "k8s.io/initial-events-end";

/// An event from the stream of one kind.
#[derive(Debug)]
pub(super) enum ListWatchEvent {
    /// A list request has started.
    ListStarted,
    /// An object was listed, added or changed.
    Object(Box<ParsedObject>),
    /// An object was deleted.
    Deleted(ObjectName),
    /// The most recent list is complete.
    Listed,
    /// The API server does not serve the kind, and the agent runs without it.
    NotServed,
    /// The agent may not list an extension kind, and runs without it.
    Forbidden,
    /// Listing an extension kind keeps failing, and the initial sync no longer waits for it.
    Skipped,
    /// The watch resumed where it ended.
    Resumed,
    /// Listing or watching the kind failed.
    Failed(String),
}

/// One listed or watched Kubernetes object, converted for the agent's cluster index.
#[derive(Debug)]
pub(super) struct ParsedObject {
    pub(super) name: ObjectName,
    pub(super) version: Box<str>,
    /// The converted object. The outer `None` means that it is rejected; the inner `None` means that the agent ignores it.
    pub(super) part: Option<Option<IndexedObject>>,
    /// The object's validation problems.
    pub(super) problems: Vec<SourceProblem>,
}

/// The phase in which a failure occurred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListWatchPhase {
    /// A streaming list.
    Streaming,
    /// A paginated list.
    Paging,
    /// Starting a watch.
    StartingWatch,
    /// The kind is being watched.
    Watching,
}

/// The cause of a list or watch failure.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ListWatchError {
    /// The resource version has expired (410), or is ahead of the server after a restore from a backup.
    Expired,
    /// The API server does not serve this resource.
    NotFound,
    /// The server does not support streaming lists.
    Unsupported,
    /// The agent lacks permission.
    Forbidden(String),
    /// The server is unreachable, or the response broke off.
    Unreachable(String),
    /// Any other error response.
    Other(String),
}

/// Whether to relist or to resume the watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RecoveryAction {
    List,
    Resume,
}

/// How to recover from a list or watch failure: whether to relist or resume, switch to pagination, try the next API path,
/// and report the failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RecoveryPlan {
    next: RecoveryAction,
    use_paging: bool,
    next_path: bool,
    report: bool,
}

fn plan_recovery(at: ListWatchPhase, failure: &ListWatchError) -> RecoveryPlan {
    let answer = |next, report| RecoveryPlan { next, use_paging: false, next_path: false, report };
    let next = if matches!(at, ListWatchPhase::Streaming | ListWatchPhase::Paging) {
        RecoveryAction::List
    } else {
        RecoveryAction::Resume
    };
    match failure {
        ListWatchError::Expired => answer(RecoveryAction::List, at == ListWatchPhase::Paging),
        // List again at the kind's next API path (another version). An incomplete list deletes nothing.
        ListWatchError::NotFound => RecoveryPlan { next_path: true, ..answer(RecoveryAction::List, true) },
        ListWatchError::Unsupported if at == ListWatchPhase::Streaming => {
            RecoveryPlan { use_paging: true, ..answer(RecoveryAction::List, false) }
        }
        ListWatchError::Unsupported | ListWatchError::Forbidden(_) => answer(next, true),
        // Fall back to pagination: a streaming list that broke off may have been too long for one request.
        ListWatchError::Unreachable(_) | ListWatchError::Other(_) if at == ListWatchPhase::Streaming => {
            RecoveryPlan { use_paging: true, ..answer(RecoveryAction::List, true) }
        }
        // Report a failure to reconnect, but not a dropped connection.
        ListWatchError::Unreachable(_) | ListWatchError::Other(_) => {
            answer(next, at != ListWatchPhase::Watching)
        }
    }
}

impl ListWatchError {
    fn of(error: &kube::Error) -> ListWatchError {
        match error {
            kube::Error::Api(status) => ListWatchError::of_status(status),
            other => ListWatchError::Unreachable(error_chain(other)),
        }
    }

    fn of_status(status: &Status) -> ListWatchError {
        let causes = status.details.iter().flat_map(|d| &d.causes);
        let behind = causes.into_iter().any(|c| c.reason == "ResourceVersionTooLarge");
        match status.code {
            410 => ListWatchError::Expired,
            _ if behind => ListWatchError::Expired,
            404 => ListWatchError::NotFound,
            400 | 422 => ListWatchError::Unsupported,
            403 => ListWatchError::Forbidden(status.message.clone()),
            401 => ListWatchError::Other(describe_api_error(&kube::Error::Api(Box::new(status.clone())))),
            code => ListWatchError::Other(format!("{code}: {}", status.message)),
        }
    }

    fn message(&self, kind: WatchedKind, at: ListWatchPhase) -> String {
        let verb = match at {
            ListWatchPhase::Streaming | ListWatchPhase::Paging => "list",
            ListWatchPhase::StartingWatch | ListWatchPhase::Watching => "watch",
        };
        match self {
            ListWatchError::Expired => {
                "cannot list: the objects change faster than the API server lists them".to_owned()
            }
            ListWatchError::NotFound => kind.not_served_message().to_owned(),
            ListWatchError::Unsupported => format!("cannot {verb}: the API server refuses the request"),
            ListWatchError::Forbidden(detail) => {
                format!(
                    "this agent may not {verb} {} (its role needs list and watch): {detail}",
                    kind.resource()
                )
            }
            ListWatchError::Unreachable(detail) | ListWatchError::Other(detail) => {
                format!("cannot {verb}: {detail}")
            }
        }
    }
}

/// The endless event stream of a kind. It relists whenever `restored` signals a restore of the API server, since no watch
/// can resume then.
pub(super) fn follow<T: SlimObject>(
    client: Client,
    restored: watch::Receiver<u64>,
) -> impl Stream<Item = (Collection, ListWatchEvent)> + Send {
    follow_in::<T>(client, restored, None)
}

/// Like [`follow`], but only in one namespace if it is given.
pub(super) fn follow_in<T: SlimObject>(
    client: Client,
    restored: watch::Receiver<u64>,
    namespace: Option<Namespace>,
) -> impl Stream<Item = (Collection, ListWatchEvent)> + Send {
    let collection = Collection { kind: T::KIND, namespace };
    let begin = ListWatcher::<T> {
        client,
        state: ListWatchState::Begin,
        paths: collection.paths(),
        collection,
        path: 0,
        use_streaming_list: true,
        streaming_unsupported: false,
        pause: Duration::ZERO,
        was_listed: false,
        was_forbidden: false,
        error_responses: 0,
        backoffs: ListWatchBackoffs::default(),
    };
    stream::unfold((begin, restored), |(mut watcher, mut restored)| async move {
        let event = loop {
            tokio::select! {
                biased;
                () = watch_ext::next_change(&mut restored) => watcher.restart(),
                event = watcher.step() => break event,
            }
        };
        Some(((watcher.collection.clone(), event), (watcher, restored)))
    })
}

type RawWatchStream<T> = BoxStream<'static, kube::Result<WatchEvent<T>>>;

struct ListWatcher<T> {
    client: Client,
    state: ListWatchState<T>,
    collection: Collection,
    paths: Vec<String>,
    /// The index into `paths`.
    path: usize,
    /// Whether the next list is a streaming one.
    use_streaming_list: bool,
    /// Whether the server rejected streaming lists.
    streaming_unsupported: bool,
    pause: Duration,
    /// Whether a list of the kind has ever completed.
    was_listed: bool,
    /// Whether the agent has logged that it may not list an extension kind.
    was_forbidden: bool,
    /// The error responses so far, for an extension kind.
    error_responses: u32,
    backoffs: ListWatchBackoffs,
}

/// Separate backoffs for error responses and for an unreachable server.
struct ListWatchBackoffs {
    refused: Backoff,
    unreachable: Backoff,
    absent: Backoff,
}

impl Default for ListWatchBackoffs {
    fn default() -> Self {
        ListWatchBackoffs {
            refused: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            unreachable: Backoff::new(INITIAL_BACKOFF, MAX_UNREACHABLE_BACKOFF),
            absent: Backoff::new(INITIAL_PROBE_INTERVAL, MAX_PROBE_INTERVAL),
        }
    }
}

impl ListWatchBackoffs {
    fn after(&mut self, failure: &ListWatchError) -> Duration {
        match failure {
            ListWatchError::Unreachable(_) => self.unreachable.next_delay(),
            _ => self.refused.next_delay(),
        }
    }
}

enum ListWatchState<T> {
    /// Start a new list.
    Begin,
    /// A streaming list is in progress.
    Streaming(RawWatchStream<T>),
    /// A paginated list is in progress: the rest of the current page, and the continue token or the list's version.
    Paging { items: std::vec::IntoIter<T>, then: NextPage },
    /// The next watch starts after this resource version.
    Resume(String),
    /// A watch is running, and has delivered all events up to this resource version.
    Watching { version: String, events: RawWatchStream<T>, began: Instant },
}

enum NextPage {
    First,
    More(String),
    Done(String),
}

#[derive(Deserialize)]
struct ObjectListPage<T> {
    metadata: ListMeta,
    items: Vec<T>,
}

impl<T: SlimObject> ListWatcher<T> {
    fn restart(&mut self) {
        (self.state, self.pause) = (ListWatchState::Begin, Duration::ZERO);
    }

    async fn step(&mut self) -> ListWatchEvent {
        loop {
            if !self.pause.is_zero() {
                tokio::time::sleep(std::mem::take(&mut self.pause)).await;
            }
            let state = std::mem::replace(&mut self.state, ListWatchState::Begin);
            if T::KIND.is_extension()
                && matches!(state, ListWatchState::Begin)
                && let Some(absent) = self.find_extension_kind().await
            {
                return absent;
            }
            let (event, state) = self.advance(state).await;
            self.state = state;
            self.was_listed |= matches!(event, Some(ListWatchEvent::Listed));
            if let Some(event) = event {
                return event;
            }
        }
    }

    /// Selects the API version of an extension kind. Returns the event that says why, if the agent must run without the kind for now.
    async fn find_extension_kind(&mut self) -> Option<ListWatchEvent> {
        if self.error_responses >= MAX_EXTENSION_LIST_ERRORS && !self.was_listed {
            // A broken CRD must not keep the agent from starting. The next failure is reported again.
            self.was_listed = true;
            return Some(ListWatchEvent::Skipped);
        }
        let mut availability = routing::probe(&self.client, &self.paths).await;
        // Without permission, the API server also answers 403 for a kind that does not exist.
        if availability == Availability::Forbidden
            && let Some(group) = T::KIND.optional()
            && is_not_served::<T>(&self.client, group, self.path()).await
        {
            availability = Availability::NotServed;
        }
        match availability {
            Availability::At(path) => self.path = path,
            Availability::Unknown => {}
            // The agent has objects that it can no longer follow. The list reports that.
            Availability::Forbidden if self.was_listed => {}
            absent @ (Availability::Forbidden | Availability::NotServed) => {
                if absent == Availability::Forbidden && !std::mem::replace(&mut self.was_forbidden, true) {
                    let resource = T::KIND.resource();
                    tracing::warn!(resource, "the agent may not list these objects, and runs without them");
                }
                self.pause = self.backoffs.absent.next_delay();
                return Some(match absent {
                    Availability::Forbidden => ListWatchEvent::Forbidden,
                    _ => ListWatchEvent::NotServed,
                });
            }
        }
        None
    }

    async fn advance(&mut self, state: ListWatchState<T>) -> (Option<ListWatchEvent>, ListWatchState<T>) {
        // Check an optional kind with API discovery first: without list permission, a list does not reveal whether the kind
        // exists.
        let begins = matches!(state, ListWatchState::Begin);
        if let Some(group) = T::KIND.optional()
            && begins
            && is_not_served::<T>(&self.client, group, self.path()).await
        {
            self.pause = self.backoffs.after(&ListWatchError::NotFound);
            return (Some(ListWatchEvent::NotServed), ListWatchState::Begin);
        }
        match state {
            ListWatchState::Begin if self.use_streaming_list => {
                match watch(self.client.clone(), self.path(), "", true).await {
                    Ok(events) => (Some(ListWatchEvent::ListStarted), ListWatchState::Streaming(events)),
                    Err(failure) => self.failed(ListWatchPhase::Streaming, failure, None),
                }
            }
            ListWatchState::Begin => {
                let nothing = Vec::new().into_iter();
                (
                    Some(ListWatchEvent::ListStarted),
                    ListWatchState::Paging { items: nothing, then: NextPage::First },
                )
            }
            ListWatchState::Streaming(events) => self.stream(events).await,
            ListWatchState::Paging { mut items, then } => match (items.next(), then) {
                (Some(object), then) => (Some(object_event(object)), ListWatchState::Paging { items, then }),
                (None, NextPage::Done(version)) => {
                    self.backoffs = ListWatchBackoffs::default();
                    (Some(ListWatchEvent::Listed), ListWatchState::Resume(version))
                }
                (None, NextPage::First) => self.page(None).await,
                (None, NextPage::More(token)) => self.page(Some(token)).await,
            },
            ListWatchState::Resume(version) => {
                match watch(self.client.clone(), self.path(), &version, false).await {
                    Ok(events) => (
                        Some(ListWatchEvent::Resumed),
                        ListWatchState::Watching { version, events, began: Instant::now() },
                    ),
                    Err(failure) => self.failed(ListWatchPhase::StartingWatch, failure, Some(version)),
                }
            }
            ListWatchState::Watching { version, events, began } => {
                self.poll_watch(version, events, began).await
            }
        }
    }

    async fn stream(&mut self, mut events: RawWatchStream<T>) -> (Option<ListWatchEvent>, ListWatchState<T>) {
        match next(&mut events).await {
            Ok(Some(WatchEvent::Added(object) | WatchEvent::Modified(object))) => {
                (Some(object_event(object)), ListWatchState::Streaming(events))
            }
            Ok(Some(WatchEvent::Deleted(object))) => {
                (Some(deleted_event(&object)), ListWatchState::Streaming(events))
            }
            Ok(Some(WatchEvent::Bookmark(mark)))
                if mark.metadata.annotations.contains_key(INITIAL_EVENTS_END_ANNOTATION) =>
            {
                self.backoffs = ListWatchBackoffs::default();
                let version = mark.metadata.resource_version;
                (
                    Some(ListWatchEvent::Listed),
                    ListWatchState::Watching { version, events, began: Instant::now() },
                )
            }
            Ok(Some(WatchEvent::Bookmark(_))) => (None, ListWatchState::Streaming(events)),
            Ok(Some(WatchEvent::Error(status))) => {
                self.failed(ListWatchPhase::Streaming, ListWatchError::of_status(&status), None)
            }
            Ok(None) => {
                let failure = ListWatchError::Unreachable("the list response was cut off".to_owned());
                self.failed(ListWatchPhase::Streaming, failure, None)
            }
            Err(failure) => self.failed(ListWatchPhase::Streaming, failure, None),
        }
    }

    async fn page(&mut self, token: Option<String>) -> (Option<ListWatchEvent>, ListWatchState<T>) {
        let params = ListParams {
            limit: Some(LIST_PAGE_SIZE),
            continue_token: token,
            field_selector: T::KIND.field_selector(),
            ..ListParams::default()
        };
        let page = match timeout(PAGE_TIMEOUT, list(self.client.clone(), self.path(), params)).await {
            Ok(Ok(page)) => page,
            Ok(Err(error)) => return self.failed(ListWatchPhase::Paging, ListWatchError::of(&error), None),
            Err(_) => return self.failed(ListWatchPhase::Paging, timeout_error(PAGE_TIMEOUT), None),
        };
        let some = |text: Option<String>| text.filter(|t| !t.is_empty());
        let then = match (some(page.metadata.continue_), some(page.metadata.resource_version)) {
            (Some(token), _) => NextPage::More(token),
            (None, Some(version)) => NextPage::Done(version),
            (None, None) => {
                let failure = ListWatchError::Other("the list has no resourceVersion".to_owned());
                return self.failed(ListWatchPhase::Paging, failure, None);
            }
        };
        (None, ListWatchState::Paging { items: page.items.into_iter(), then })
    }

    async fn poll_watch(
        &mut self,
        version: String,
        mut events: RawWatchStream<T>,
        began: Instant,
    ) -> (Option<ListWatchEvent>, ListWatchState<T>) {
        let (event, version) = match next(&mut events).await {
            Ok(Some(WatchEvent::Added(object) | WatchEvent::Modified(object))) => {
                let version = object.metadata().resource_version.clone();
                (Some(object_event(object)), version)
            }
            Ok(Some(WatchEvent::Deleted(object))) => {
                (Some(deleted_event(&object)), object.metadata().resource_version.clone())
            }
            Ok(Some(WatchEvent::Bookmark(mark))) => (None, mark.metadata.resource_version),
            Ok(Some(WatchEvent::Error(status))) => {
                return self.failed(
                    ListWatchPhase::Watching,
                    ListWatchError::of_status(&status),
                    Some(version),
                );
            }
            Ok(None) => {
                // A watch normally ends at its timeout. Back off if it ended right away.
                if began.elapsed() < MIN_HEALTHY_WATCH_PERIOD {
                    self.pause = self.backoffs.refused.next_delay();
                }
                return (None, ListWatchState::Resume(version));
            }
            Err(failure) => return self.failed(ListWatchPhase::Watching, failure, Some(version)),
        };
        self.backoffs = ListWatchBackoffs::default();
        (event, ListWatchState::Watching { version, events, began })
    }

    fn path(&self) -> &str {
        &self.paths[self.path % self.paths.len()]
    }

    /// Handles a failure: reports it if relevant, and schedules the retry.
    fn failed(
        &mut self,
        at: ListWatchPhase,
        trouble: ListWatchError,
        version: Option<String>,
    ) -> (Option<ListWatchEvent>, ListWatchState<T>) {
        let RecoveryPlan { next, use_paging, next_path, report } = plan_recovery(at, &trouble);
        tracing::debug!(resource = T::KIND.resource(), ?at, ?trouble, "listing or watching failed");
        if trouble == ListWatchError::Expired {
            tracing::info!(resource = T::KIND.resource(), "the watch expired, relisting");
        }
        // Paginate the next list, and all later ones if the server does not support streaming.
        self.use_streaming_list = !use_paging && (self.use_streaming_list || !self.streaming_unsupported);
        self.streaming_unsupported |= use_paging && trouble == ListWatchError::Unsupported;
        self.path += usize::from(next_path);
        self.pause = self.backoffs.after(&trouble);
        // Report the kind as missing only after the API paths of all its versions failed.
        let paths = T::KIND.paths().len();
        let suppressed = next_path && (T::KIND.is_extension() || !self.path.is_multiple_of(paths));
        self.error_responses =
            self.error_responses.saturating_add(matches!(trouble, ListWatchError::Other(_)).into());
        let report = (report && !suppressed).then(|| ListWatchEvent::Failed(trouble.message(T::KIND, at)));
        let state = match (next, version) {
            (RecoveryAction::Resume, Some(version)) => ListWatchState::Resume(version),
            _ => ListWatchState::Begin,
        };
        (report, state)
    }
}

/// Whether the API server says that it does not serve the kind. On other errors the list reports the cause.
///
/// A starting server has a kind's objects before discovery lists the kind, so a list is tried too. An agent that ran without
/// access policies would allow every caller.
async fn is_not_served<T: SlimObject>(client: &Client, group: &str, path: &str) -> bool {
    let plural = T::KIND.resource().split('.').next();
    let is_unnamed = match timeout(API_REQUEST_TIMEOUT, client.list_api_group_resources(group)).await {
        Ok(Ok(discovered)) => {
            !discovered.resources.iter().any(|resource| Some(resource.name.as_str()) == plural)
        }
        Ok(Err(error)) => ListWatchError::of(&error) == ListWatchError::NotFound,
        Err(_) => false,
    };
    if !is_unnamed {
        return false;
    }
    let one = ListParams { limit: Some(1), ..ListParams::default() };
    match timeout(API_REQUEST_TIMEOUT, list::<T>(client.clone(), path, one)).await {
        Ok(Err(error)) => {
            matches!(ListWatchError::of(&error), ListWatchError::NotFound | ListWatchError::Forbidden(_))
        }
        Ok(Ok(_)) | Err(_) => false,
    }
}

async fn list<T: SlimObject>(
    client: Client,
    path: &str,
    params: ListParams,
) -> kube::Result<ObjectListPage<T>> {
    let request = Request::new(path).list(&params).map_err(kube::Error::BuildRequest)?;
    client.request::<ObjectListPage<T>>(request).await
}

async fn watch<T: SlimObject>(
    client: Client,
    path: &str,
    version: &str,
    initial: bool,
) -> Result<RawWatchStream<T>, ListWatchError> {
    let params = WatchParams {
        timeout: u32::try_from(WATCH_TIMEOUT.as_secs()).ok(),
        bookmarks: true,
        field_selector: T::KIND.field_selector(),
        send_initial_events: initial,
        ..WatchParams::default()
    };
    let request = Request::new(path).watch(&params, version).map_err(kube::Error::BuildRequest);
    let request = request.map_err(|error| ListWatchError::of(&error))?;
    match timeout(API_REQUEST_TIMEOUT, client.request_events::<T>(request)).await {
        Ok(Ok(events)) => Ok(Box::pin(events)),
        Ok(Err(error)) => Err(ListWatchError::of(&error)),
        Err(_) => Err(timeout_error(API_REQUEST_TIMEOUT)),
    }
}

/// The next event. Fails if none arrives by the time the server should have ended the watch.
async fn next<T>(events: &mut RawWatchStream<T>) -> Result<Option<WatchEvent<T>>, ListWatchError> {
    const WATCH_IDLE_TIMEOUT: Duration = WATCH_TIMEOUT.saturating_add(API_REQUEST_TIMEOUT);
    match timeout(WATCH_IDLE_TIMEOUT, events.next()).await {
        Ok(Some(Ok(event))) => Ok(Some(event)),
        Ok(Some(Err(error))) => Err(ListWatchError::of(&error)),
        Ok(None) => Ok(None),
        Err(_) => Err(timeout_error(WATCH_IDLE_TIMEOUT)),
    }
}

fn timeout_error(span: Duration) -> ListWatchError {
    ListWatchError::Unreachable(format!("the API server has not responded for {span:?}"))
}

fn object_event<T: SlimObject>(object: T) -> ListWatchEvent {
    let name = object.metadata().object_name();
    let version = object.metadata().resource_version.clone();
    let (service, mut field_errors) = (object.service(), FieldErrors::new());
    let part = object.into_indexed(&mut field_errors);
    ListWatchEvent::Object(Box::new(ParsedObject::new(
        T::KIND,
        (name, service),
        &version,
        part,
        field_errors,
    )))
}

fn deleted_event<T: SlimObject>(object: &T) -> ListWatchEvent {
    ListWatchEvent::Deleted(object.metadata().object_name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::partial_object;
    use http::{Request as HttpRequest, Response};
    use kube::client::Body;
    use std::convert::Infallible;

    fn status(code: u16, cause: &str) -> Status {
        let status = serde_json::json!({
            "code": code, "message": "said", "details": {"causes": [{"reason": cause}]},
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn errors_are_classified() {
        let other = |code: u16| ListWatchError::Other(format!("{code}: said"));
        let cases = [
            (status(410, ""), ListWatchError::Expired),
            (status(504, "ResourceVersionTooLarge"), ListWatchError::Expired),
            (status(504, ""), other(504)),
            (status(404, ""), ListWatchError::NotFound),
            (status(422, ""), ListWatchError::Unsupported),
            (status(403, ""), ListWatchError::Forbidden("said".to_owned())),
            (status(429, ""), other(429)),
        ];
        for (status, expected) in cases {
            assert_eq!(ListWatchError::of_status(&status), expected);
        }
    }

    #[test]
    fn recovery_plan_per_phase_and_error() {
        let plain = |next, report| RecoveryPlan { next, use_paging: false, next_path: false, report };
        let other = ListWatchError::Other(String::new());
        let forbidden = ListWatchError::Forbidden(String::new());
        let cases = [
            // After a watch expires, the kind is listed again and no failure is reported.
            (ListWatchPhase::Watching, &ListWatchError::Expired, plain(RecoveryAction::List, false)),
            (ListWatchPhase::StartingWatch, &ListWatchError::Expired, plain(RecoveryAction::List, false)),
            // After a broken connection, the watch resumes at its last resource version. Only a failure to resume is
            // reported.
            (ListWatchPhase::Watching, &other, plain(RecoveryAction::Resume, false)),
            (ListWatchPhase::StartingWatch, &other, plain(RecoveryAction::Resume, true)),
            (ListWatchPhase::Paging, &other, plain(RecoveryAction::List, true)),
            (
                ListWatchPhase::Streaming,
                &other,
                RecoveryPlan { use_paging: true, ..plain(RecoveryAction::List, true) },
            ),
            (
                ListWatchPhase::Streaming,
                &ListWatchError::Unsupported,
                RecoveryPlan { use_paging: true, ..plain(RecoveryAction::List, false) },
            ),
            (ListWatchPhase::StartingWatch, &forbidden, plain(RecoveryAction::Resume, true)),
            (ListWatchPhase::Streaming, &forbidden, plain(RecoveryAction::List, true)),
            (
                ListWatchPhase::Streaming,
                &ListWatchError::NotFound,
                RecoveryPlan { next_path: true, ..plain(RecoveryAction::List, true) },
            ),
        ];
        for (at, failure, expected) in cases {
            assert_eq!(plan_recovery(at, failure), expected, "{at:?} {failure:?}");
        }
    }

    #[test]
    fn unreachable_server_is_retried_within_a_second_with_backoff() {
        let mut waits = ListWatchBackoffs::default();
        let away: Vec<Duration> =
            (0..60).map(|_| waits.after(&ListWatchError::Unreachable(String::new()))).collect();
        assert!(away.iter().all(|wait| *wait <= MAX_UNREACHABLE_BACKOFF), "{away:?}");
        assert!(away[10..].iter().any(|wait| *wait > MAX_UNREACHABLE_BACKOFF / 2), "{away:?}");
        let refused: Vec<Duration> =
            (0..60).map(|_| waits.after(&ListWatchError::Other(String::new()))).collect();
        assert!(
            refused[0] <= INITIAL_BACKOFF && refused[10..].iter().any(|wait| *wait > MAX_UNREACHABLE_BACKOFF),
            "{refused:?}"
        );
    }

    #[test]
    fn a_refusal_names_resource_and_verb() {
        let detail = ListWatchError::Forbidden("no".to_owned())
            .message(WatchedKind::Pod, ListWatchPhase::StartingWatch);
        assert_eq!(detail, "this agent may not watch pods (its role needs list and watch): no");
    }

    /// An empty API server that paginates lists, and gives watches this response or none.
    fn server(watched: Option<(u16, serde_json::Value)>) -> Client {
        let service = tower::service_fn(move |request: HttpRequest<Body>| {
            let query = request.uri().query().unwrap_or_default();
            let query_flags = (query.contains("watch=true"), query.contains("sendInitialEvents=true"));
            let watched = watched.clone();
            async move {
                let (code, body) = match (query_flags, watched) {
                    ((true, true), _) => (422, serde_json::json!({"code": 422, "message": "no"})),
                    ((true, false), Some(answer)) => answer,
                    ((true, false), None) => std::future::pending().await,
                    _ => (200, serde_json::json!({"metadata": {"resourceVersion": "5"}, "items": []})),
                };
                let body = Body::from(body.to_string().into_bytes());
                Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
            }
        });
        Client::new(service, "shop")
    }

    #[tokio::test(start_paused = true)]
    async fn optional_missing_kind_is_skipped_and_retried() {
        let service = tower::service_fn(|_: HttpRequest<Body>| async {
            let body = Body::from(b"404 page not found".to_vec());
            Ok::<_, Infallible>(Response::builder().status(404).body(body).unwrap())
        });
        let (_restored, receiver) = watch::channel(0);
        let mut stream =
            Box::pin(follow::<partial_object::SlimAccessPolicy>(Client::new(service, "shop"), receiver));
        for _ in 0..2 {
            assert!(matches!(
                stream.next().await,
                Some((Collection { kind: WatchedKind::Policy, .. }, ListWatchEvent::NotServed))
            ));
        }
    }

    #[tokio::test]
    async fn egress_policies_count_as_forbidden_only_if_their_crd_exists() {
        for (plural, exists) in [("accesspolicies", false), ("egresspolicies", true)] {
            let service = tower::service_fn(move |request: HttpRequest<Body>| async move {
                let resource = serde_json::json!({
                    "name": plural, "singularName": "", "kind": "", "namespaced": true, "verbs": ["list"],
                });
                let (code, body) = if request.uri().path().ends_with("/egresspolicies") {
                    (
                        403,
                        serde_json::json!({"status": "Failure", "code": 403, "reason": "Forbidden", "message": "no"}),
                    )
                } else {
                    (
                        200,
                        serde_json::json!({"groupVersion": "sealane.dev/v1alpha1", "resources": [resource]}),
                    )
                };
                let body = Body::from(body.to_string().into_bytes());
                Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
            });
            let (_restored, receiver) = watch::channel(0);
            let mut stream =
                Box::pin(follow::<partial_object::SlimEgressPolicy>(Client::new(service, "shop"), receiver));
            match (stream.next().await.unwrap().1, exists) {
                (ListWatchEvent::Forbidden, true) | (ListWatchEvent::NotServed, false) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn kind_missing_from_discovery_is_listed_if_served() {
        let service = tower::service_fn(|request: HttpRequest<Body>| async move {
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
            let (code, body) = match (request.uri().path().ends_with("/accesspolicies"), is_watch) {
                (true, false) => {
                    (200, serde_json::json!({"metadata": {"resourceVersion": "5"}, "items": []}))
                }
                (true, true) => (422, serde_json::json!({"code": 422, "message": "no"})),
                (false, _) => (404, serde_json::json!({"code": 404, "message": "no"})),
            };
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        });
        let (_restored, receiver) = watch::channel(0);
        let mut stream =
            Box::pin(follow::<partial_object::SlimAccessPolicy>(Client::new(service, "shop"), receiver));
        loop {
            match stream.next().await {
                Some((Collection { kind: WatchedKind::Policy, .. }, ListWatchEvent::Listed)) => return,
                Some((Collection { kind: WatchedKind::Policy, .. }, ListWatchEvent::ListStarted)) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn kind_is_relisted_after_api_server_restore() {
        let (restored, receiver) = watch::channel(0);
        let mut stream = Box::pin(follow::<partial_object::SlimService>(server(None), receiver));
        for _ in 0..3 {
            while !matches!(
                stream.next().await,
                Some((Collection { kind: WatchedKind::Service, .. }, ListWatchEvent::Listed))
            ) {}
            restored.send_modify(|times| *times += 1);
        }
    }

    /// The API server has compacted the watch's resource version, and reports 410 either as the response status or as a
    /// watch event.
    #[tokio::test(start_paused = true)]
    async fn kind_is_relisted_after_watch_expiry() {
        let expired = serde_json::json!({
            "kind": "Status", "status": "Failure", "code": 410, "reason": "Expired", "message": "too old resource version: 5",
        });
        let event = serde_json::json!({"type": "ERROR", "object": expired});
        for answer in [(410, expired), (200, event)] {
            let (_restored, receiver) = watch::channel(0);
            let mut stream =
                Box::pin(follow::<partial_object::SlimService>(server(Some(answer.clone())), receiver));
            let lists = async {
                let mut lists = 0;
                while lists < 3 {
                    match stream.next().await {
                        Some((_, ListWatchEvent::Listed)) => lists += 1,
                        Some((_, ListWatchEvent::ListStarted | ListWatchEvent::Resumed)) => {}
                        other => panic!("{answer:?}: nobody need know of it: {other:?}"),
                    }
                }
            };
            timeout(Duration::from_secs(20), lists).await.expect("it is listed again and again");
        }
    }
}
