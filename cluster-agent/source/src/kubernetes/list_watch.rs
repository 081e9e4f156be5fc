//! Lists and watches one Kubernetes kind, forever: the counterpart of the reflector in a client-go informer.
//!
//! A list uses a streaming watch with initial events where the server supports it, and pagination elsewhere. Both read the
//! latest state, never a server cache, so an object missing from a list is deleted. [`plan_recovery`] decides what follows a
//! failure; every retry delay is jittered, and follows the server's `Retry-After`.

mod discovery;
mod recovery;
mod request;

use super::collection::{Collection, field_selector, is_extension};
use super::event::{ListWatchEvent, deleted_event, object_event};
use super::partial_object::SlimObject;
use futures::stream::{self, Stream};
use kube::Client;
use kube::api::{ListParams, WatchEvent};
use recovery::{
    ListWatchBackoffs, ListWatchError, ListWatchPhase, RecoveryAction, RecoveryPlan, plan_recovery,
};
use request::{RawWatchStream, list, next, timeout_error, watch};
use sealane_core::kind::KindRequirement;
use sealane_core::name::Namespace;
use sealane_runtime::watch_ext;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A CRD counts as absent once its kind has not been served for this long. A starting API server may not know its CRDs yet.
const ABSENCE_CONFIRMATION_PERIOD: Duration = Duration::from_secs(10);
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
        not_served_since: None,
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
    /// Since when the API server has answered only that it does not serve the kind.
    not_served_since: Option<Instant>,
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
            let (event, state) = self.advance(state).await;
            self.state = state;
            self.was_listed |= matches!(event, Some(ListWatchEvent::Listed));
            if let Some(event) = event {
                return event;
            }
        }
    }

    /// Selects the API version of an optional kind. Fails with the event that says why the kind cannot be listed now.
    async fn select_path(&mut self) -> Result<(), Option<ListWatchEvent>> {
        let not_served_since = self.not_served_since.take();
        match discovery::find_path(&self.client, T::KIND, &self.paths).await {
            Ok(Some(path)) => {
                self.path = path;
                Ok(())
            }
            Ok(None) => {
                let since = *self.not_served_since.insert(not_served_since.unwrap_or_else(Instant::now));
                let unconfirmed = ABSENCE_CONFIRMATION_PERIOD.saturating_sub(since.elapsed());
                self.pause = self.backoffs.absent.next_delay();
                if unconfirmed.is_zero() {
                    return Err(Some(ListWatchEvent::Absent));
                }
                self.pause = self.pause.min(unconfirmed);
                Err(Some(ListWatchEvent::NotServed))
            }
            Err(ListWatchError::Forbidden(_)) if is_extension(T::KIND) && !self.was_listed => {
                self.pause = self.backoffs.absent.next_delay();
                Err(Some(ListWatchEvent::Forbidden))
            }
            Err(failure) => Err(self.failed(ListWatchPhase::Paging, failure, None).0),
        }
    }

    async fn advance(&mut self, state: ListWatchState<T>) -> (Option<ListWatchEvent>, ListWatchState<T>) {
        if matches!(state, ListWatchState::Begin)
            && T::KIND.requirement() != Some(KindRequirement::Required)
            && let Err(event) = self.select_path().await
        {
            return (event, ListWatchState::Begin);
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
