//! Lists and watches one Kubernetes kind, forever: the counterpart of the reflector in a client-go informer.
//!
//! A list uses a streaming watch with initial events where the server supports it, and pagination elsewhere. Both read the
//! latest state, never a server cache, so an object missing from a list is deleted. [`plan_recovery`] decides what follows a
//! failure; every retry delay is jittered.

mod discovery;
mod recovery;
mod request;

use super::collection::{Collection, field_selector, is_extension};
use super::event::{ListWatchEvent, deleted_event, object_event};
use super::partial_object::SlimObject;
use discovery::{Availability, is_not_served, probe};
use futures::stream::{self, Stream};
use kube::Client;
use kube::api::{ListParams, WatchEvent};
use recovery::{
    ListWatchBackoffs, ListWatchError, ListWatchPhase, RecoveryAction, RecoveryPlan, plan_recovery,
};
use request::{RawWatchStream, list, next, timeout_error, watch};
use sealane_core::name::Namespace;
use sealane_runtime::watch_ext;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// After this many error responses, the initial sync no longer waits for an extension kind.
const MAX_EXTENSION_LIST_ERRORS: u32 = 8;
const LIST_PAGE_SIZE: u32 = 500;
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// A watch that ends sooner than this is restarted with backoff.
const MIN_HEALTHY_WATCH_PERIOD: Duration = Duration::from_secs(5);
/// The bookmark annotation that ends a watch's initial events.
const INITIAL_EVENTS_END_ANNOTATION: &str = "k8s.io/initial-events-end";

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
            if is_extension(T::KIND)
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
        let mut availability = probe(&self.client, &self.paths).await;
        // Without permission, the API server also answers 403 for a kind that does not exist.
        if availability == Availability::Forbidden && is_not_served::<T>(&self.client, self.path()).await {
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
        if begins && is_not_served::<T>(&self.client, self.path()).await {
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
            field_selector: field_selector(T::KIND),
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
        let paths = self.paths.len();
        let suppressed = next_path && (is_extension(T::KIND) || !self.path.is_multiple_of(paths));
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

#[cfg(test)]
mod tests;
