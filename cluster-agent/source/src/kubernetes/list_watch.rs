//! Lists and watches one kind, forever.
//!
//! A list uses a streaming watch with initial events where the server supports it, and pagination elsewhere. Both read the
//! latest state, never a server cache, so an object missing from a list is deleted. [`plan_recovery`] decides what follows a
//! failure; every retry delay is jittered.

use super::kind::{Kind, ObjectName};
use super::partial_object::Thin;
use crate::Problem;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Client;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::{Request, Status};
use sealane_agent_k8s::{REQUEST, WATCH, why};
use sealane_agent_model::index::{Flaws, Part};
use sealane_runtime::backoff::Backoff;
use sealane_runtime::error_text::causes;
use sealane_runtime::watch_ext;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The backoff range after an error response.
const FIRST: Duration = Duration::from_millis(200);
const MOST: Duration = Duration::from_secs(10);
/// The maximum backoff while the server is unreachable. It is short, because retries cost nothing and changes are waiting.
const AWAY: Duration = Duration::from_secs(1);
const PAGE: u32 = 500;
const PAGING: Duration = Duration::from_secs(30);
/// A watch that ends sooner is restarted with backoff.
const LASTED: Duration = Duration::from_secs(5);
/// The bookmark annotation that ends a watch's initial events.
const INITIAL_END: &str = "k8s.io/initial-events-end";

/// An event from the stream of one kind.
#[derive(Debug)]
pub(super) enum Told {
    /// A list request has started.
    Begun,
    /// An object was listed, added or changed.
    Object(Box<Seen>),
    /// An object was deleted.
    Gone(ObjectName),
    /// The most recent list is complete.
    Listed,
    /// The API server does not serve the kind, and the agent runs without it.
    Absent,
    /// The watch resumed where it ended.
    Alive,
    /// Listing or watching the kind failed.
    Failed(String),
}

/// One object, converted for the index.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) name: ObjectName,
    pub(super) version: Box<str>,
    /// `None` if the object is rejected.
    pub(super) part: Option<Option<Part>>,
    /// The object's validation problems.
    pub(super) problems: Vec<Problem>,
}

/// The phase in which a failure occurred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum At {
    /// A streaming list.
    Streaming,
    /// A paginated list.
    Paging,
    /// Starting a watch.
    Beginning,
    /// The kind is being watched.
    Watching,
}

/// The cause of a list or watch failure.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Trouble {
    /// The resource version has expired (410), or is ahead of the server after a restore from a backup.
    Expired,
    /// The API server does not serve this resource.
    Absent,
    /// The server does not support streaming lists.
    Unsupported,
    /// The agent lacks permission.
    Forbidden(String),
    /// The server is unreachable, or the response broke off.
    Away(String),
    /// Any other error response.
    Other(String),
}

/// Whether to relist or to resume the watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    List,
    Resume,
}

/// The recovery from a failure: the next action, whether to switch to pagination, whether to try the next API path, and
/// whether to report it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Answer {
    next: Next,
    pages: bool,
    moved: bool,
    told: bool,
}

fn answer(at: At, trouble: &Trouble) -> Answer {
    let answer = |next, told| Answer { next, pages: false, moved: false, told };
    let next = if matches!(at, At::Streaming | At::Paging) { Next::List } else { Next::Resume };
    match trouble {
        Trouble::Expired => answer(Next::List, at == At::Paging),
        // List at the next path. An incomplete list deletes nothing.
        Trouble::Absent => Answer { moved: true, ..answer(Next::List, true) },
        Trouble::Unsupported if at == At::Streaming => Answer { pages: true, ..answer(Next::List, false) },
        Trouble::Unsupported | Trouble::Forbidden(_) => answer(next, true),
        // A streaming list that broke off may have been too long for one request.
        Trouble::Away(_) | Trouble::Other(_) if at == At::Streaming => {
            Answer { pages: true, ..answer(Next::List, true) }
        }
        // Report a failure to reconnect, but not a dropped connection.
        Trouble::Away(_) | Trouble::Other(_) => answer(next, at != At::Watching),
    }
}

impl Trouble {
    fn of(error: &kube::Error) -> Trouble {
        match error {
            kube::Error::Api(status) => Trouble::of_status(status),
            other => Trouble::Away(causes(other)),
        }
    }

    fn of_status(status: &Status) -> Trouble {
        let causes = status.details.iter().flat_map(|d| &d.causes);
        let behind = causes.into_iter().any(|c| c.reason == "ResourceVersionTooLarge");
        match status.code {
            410 => Trouble::Expired,
            _ if behind => Trouble::Expired,
            404 => Trouble::Absent,
            400 | 422 => Trouble::Unsupported,
            403 => Trouble::Forbidden(status.message.clone()),
            401 => Trouble::Other(why(&kube::Error::Api(Box::new(status.clone())))),
            code => Trouble::Other(format!("{code}: {}", status.message)),
        }
    }

    fn sentence(&self, kind: Kind, at: At) -> String {
        let verb = match at {
            At::Streaming | At::Paging => "list",
            At::Beginning | At::Watching => "watch",
        };
        match self {
            Trouble::Expired => {
                "cannot list: the objects change faster than the API server lists them".to_owned()
            }
            Trouble::Absent => kind.absent().to_owned(),
            Trouble::Unsupported => format!("cannot {verb}: the API server refuses the request"),
            Trouble::Forbidden(said) => {
                format!(
                    "this agent may not {verb} {} (its role needs list and watch): {said}",
                    kind.resource()
                )
            }
            Trouble::Away(said) | Trouble::Other(said) => format!("cannot {verb}: {said}"),
        }
    }
}

/// The endless event stream of a kind. It relists whenever `restored` changes, since no watch can resume then.
pub(super) fn follow<T: Thin>(
    client: Client,
    restored: watch::Receiver<u64>,
) -> impl Stream<Item = (Kind, Told)> + Send {
    let begin = Follow::<T> {
        client,
        place: Place::Begin,
        path: 0,
        streams: true,
        plain: false,
        pause: Duration::ZERO,
        waits: Waits::default(),
    };
    stream::unfold((begin, restored), |(mut follow, mut restored)| async move {
        let told = loop {
            tokio::select! {
                biased;
                () = watch_ext::next(&mut restored) => follow.begin_again(),
                told = follow.step() => break told,
            }
        };
        Some(((T::KIND, told), (follow, restored)))
    })
}

type Events<T> = BoxStream<'static, kube::Result<WatchEvent<T>>>;

struct Follow<T> {
    client: Client,
    place: Place<T>,
    /// The index into the kind's API paths.
    path: usize,
    /// Whether the next list is a streaming one.
    streams: bool,
    /// Whether the server rejected streaming lists.
    plain: bool,
    pause: Duration,
    waits: Waits,
}

/// Separate backoffs for error responses and for an unreachable server.
struct Waits {
    refused: Backoff,
    away: Backoff,
}

impl Default for Waits {
    fn default() -> Self {
        Waits { refused: Backoff::new(FIRST, MOST), away: Backoff::new(FIRST, AWAY) }
    }
}

impl Waits {
    fn after(&mut self, trouble: &Trouble) -> Duration {
        match trouble {
            Trouble::Away(_) => self.away.pause(),
            _ => self.refused.pause(),
        }
    }
}

enum Place<T> {
    /// Start a new list.
    Begin,
    /// A streaming list is in progress.
    Streaming(Events<T>),
    /// A paginated list is in progress: the rest of the current page, and the continue token or the list's version.
    Page { items: std::vec::IntoIter<T>, then: Then },
    /// A watch starts after this version.
    Resume(String),
    /// A watch is running, and has delivered everything up to this version.
    Watching { version: String, events: Events<T>, began: Instant },
}

enum Then {
    First,
    More(String),
    Done(String),
}

#[derive(Deserialize)]
struct Page<T> {
    metadata: ListMeta,
    items: Vec<T>,
}

impl<T: Thin> Follow<T> {
    fn begin_again(&mut self) {
        (self.place, self.pause) = (Place::Begin, Duration::ZERO);
    }

    async fn step(&mut self) -> Told {
        loop {
            if !self.pause.is_zero() {
                tokio::time::sleep(std::mem::take(&mut self.pause)).await;
            }
            let place = std::mem::replace(&mut self.place, Place::Begin);
            let (told, place) = self.advance(place).await;
            self.place = place;
            if let Some(told) = told {
                return told;
            }
        }
    }

    async fn advance(&mut self, place: Place<T>) -> (Option<Told>, Place<T>) {
        // Use discovery first: without list permission, a list does not reveal whether the kind exists.
        let begins = matches!(place, Place::Begin);
        if let Some(group) = T::KIND.optional()
            && begins
            && is_unknown::<T>(&self.client, group, self.path()).await
        {
            self.pause = self.waits.after(&Trouble::Absent);
            return (Some(Told::Absent), Place::Begin);
        }
        match place {
            Place::Begin if self.streams => match watch(self.client.clone(), self.path(), "", true).await {
                Ok(events) => (Some(Told::Begun), Place::Streaming(events)),
                Err(trouble) => self.failed(At::Streaming, trouble, None),
            },
            Place::Begin => {
                let nothing = Vec::new().into_iter();
                (Some(Told::Begun), Place::Page { items: nothing, then: Then::First })
            }
            Place::Streaming(events) => self.stream(events).await,
            Place::Page { mut items, then } => match (items.next(), then) {
                (Some(object), then) => (Some(seen(object)), Place::Page { items, then }),
                (None, Then::Done(version)) => {
                    self.waits = Waits::default();
                    (Some(Told::Listed), Place::Resume(version))
                }
                (None, Then::First) => self.page(None).await,
                (None, Then::More(token)) => self.page(Some(token)).await,
            },
            Place::Resume(version) => match watch(self.client.clone(), self.path(), &version, false).await {
                Ok(events) => (Some(Told::Alive), Place::Watching { version, events, began: Instant::now() }),
                Err(trouble) => self.failed(At::Beginning, trouble, Some(version)),
            },
            Place::Watching { version, events, began } => self.follow(version, events, began).await,
        }
    }

    async fn stream(&mut self, mut events: Events<T>) -> (Option<Told>, Place<T>) {
        match next(&mut events).await {
            Ok(Some(WatchEvent::Added(object) | WatchEvent::Modified(object))) => {
                (Some(seen(object)), Place::Streaming(events))
            }
            Ok(Some(WatchEvent::Deleted(object))) => (Some(gone(&object)), Place::Streaming(events)),
            Ok(Some(WatchEvent::Bookmark(mark))) if mark.metadata.annotations.contains_key(INITIAL_END) => {
                self.waits = Waits::default();
                let version = mark.metadata.resource_version;
                (Some(Told::Listed), Place::Watching { version, events, began: Instant::now() })
            }
            Ok(Some(WatchEvent::Bookmark(_))) => (None, Place::Streaming(events)),
            Ok(Some(WatchEvent::Error(status))) => {
                self.failed(At::Streaming, Trouble::of_status(&status), None)
            }
            Ok(None) => {
                let trouble = Trouble::Away("the list response was cut off".to_owned());
                self.failed(At::Streaming, trouble, None)
            }
            Err(trouble) => self.failed(At::Streaming, trouble, None),
        }
    }

    async fn page(&mut self, token: Option<String>) -> (Option<Told>, Place<T>) {
        let params = ListParams { limit: Some(PAGE), continue_token: token, ..ListParams::default() };
        let page = match timeout(PAGING, list(self.client.clone(), self.path(), params)).await {
            Ok(Ok(page)) => page,
            Ok(Err(error)) => return self.failed(At::Paging, Trouble::of(&error), None),
            Err(_) => return self.failed(At::Paging, silent(PAGING), None),
        };
        let some = |text: Option<String>| text.filter(|t| !t.is_empty());
        let then = match (some(page.metadata.continue_), some(page.metadata.resource_version)) {
            (Some(token), _) => Then::More(token),
            (None, Some(version)) => Then::Done(version),
            (None, None) => {
                let trouble = Trouble::Other("the list has no resourceVersion".to_owned());
                return self.failed(At::Paging, trouble, None);
            }
        };
        (None, Place::Page { items: page.items.into_iter(), then })
    }

    async fn follow(
        &mut self,
        version: String,
        mut events: Events<T>,
        began: Instant,
    ) -> (Option<Told>, Place<T>) {
        let (told, version) = match next(&mut events).await {
            Ok(Some(WatchEvent::Added(object) | WatchEvent::Modified(object))) => {
                let version = object.metadata().resource_version.clone();
                (Some(seen(object)), version)
            }
            Ok(Some(WatchEvent::Deleted(object))) => {
                (Some(gone(&object)), object.metadata().resource_version.clone())
            }
            Ok(Some(WatchEvent::Bookmark(mark))) => (None, mark.metadata.resource_version),
            Ok(Some(WatchEvent::Error(status))) => {
                return self.failed(At::Watching, Trouble::of_status(&status), Some(version));
            }
            Ok(None) => {
                // A watch normally ends at its timeout. Back off if it ended right away.
                if began.elapsed() < LASTED {
                    self.pause = self.waits.refused.pause();
                }
                return (None, Place::Resume(version));
            }
            Err(trouble) => return self.failed(At::Watching, trouble, Some(version)),
        };
        self.waits = Waits::default();
        (told, Place::Watching { version, events, began })
    }

    fn path(&self) -> &'static str {
        let paths = T::KIND.paths();
        paths[self.path % paths.len()]
    }

    /// Handles a failure: reports it if relevant, and schedules the retry.
    fn failed(&mut self, at: At, trouble: Trouble, version: Option<String>) -> (Option<Told>, Place<T>) {
        let Answer { next, pages, moved, told } = answer(at, &trouble);
        tracing::debug!(resource = T::KIND.resource(), ?at, ?trouble, "listing or watching failed");
        if trouble == Trouble::Expired {
            tracing::info!(resource = T::KIND.resource(), "the watch expired, relisting");
        }
        // Paginate the next list, and all later ones if the server does not support streaming.
        self.streams = !pages && (self.streams || !self.plain);
        self.plain |= pages && trouble == Trouble::Unsupported;
        self.path += usize::from(moved);
        self.pause = self.waits.after(&trouble);
        // Report the kind as missing only after all of its paths failed.
        let paths = T::KIND.paths().len();
        let hushed = moved && !self.path.is_multiple_of(paths);
        let told = (told && !hushed).then(|| Told::Failed(trouble.sentence(T::KIND, at)));
        let place = match (next, version) {
            (Next::Resume, Some(version)) => Place::Resume(version),
            _ => Place::Begin,
        };
        (told, place)
    }
}

/// Whether the API server says that it does not serve the kind. On other errors the list reports the cause.
///
/// A starting server has a kind's objects before discovery lists the kind, so a list is tried too. An agent that ran without
/// access policies would allow every caller.
async fn is_unknown<T: Thin>(client: &Client, group: &str, path: &str) -> bool {
    let plural = T::KIND.resource().split('.').next();
    let is_unnamed = match timeout(REQUEST, client.list_api_group_resources(group)).await {
        Ok(Ok(known)) => !known.resources.iter().any(|resource| Some(resource.name.as_str()) == plural),
        Ok(Err(error)) => Trouble::of(&error) == Trouble::Absent,
        Err(_) => false,
    };
    if !is_unnamed {
        return false;
    }
    let one = ListParams { limit: Some(1), ..ListParams::default() };
    match timeout(REQUEST, list::<T>(client.clone(), path, one)).await {
        Ok(Err(error)) => matches!(Trouble::of(&error), Trouble::Absent | Trouble::Forbidden(_)),
        Ok(Ok(_)) | Err(_) => false,
    }
}

async fn list<T: Thin>(client: Client, path: &str, params: ListParams) -> kube::Result<Page<T>> {
    let request = Request::new(path).list(&params).map_err(kube::Error::BuildRequest)?;
    client.request::<Page<T>>(request).await
}

async fn watch<T: Thin>(
    client: Client,
    path: &str,
    version: &str,
    initial: bool,
) -> Result<Events<T>, Trouble> {
    let params = WatchParams {
        timeout: u32::try_from(WATCH.as_secs()).ok(),
        bookmarks: true,
        send_initial_events: initial,
        ..WatchParams::default()
    };
    let request = Request::new(path).watch(&params, version).map_err(kube::Error::BuildRequest);
    let request = request.map_err(|error| Trouble::of(&error))?;
    match timeout(REQUEST, client.request_events::<T>(request)).await {
        Ok(Ok(events)) => Ok(Box::pin(events)),
        Ok(Err(error)) => Err(Trouble::of(&error)),
        Err(_) => Err(silent(REQUEST)),
    }
}

/// The next event. Fails if none arrives by the time the server should have ended the watch.
async fn next<T>(events: &mut Events<T>) -> Result<Option<WatchEvent<T>>, Trouble> {
    const SILENCE: Duration = WATCH.saturating_add(REQUEST);
    match timeout(SILENCE, events.next()).await {
        Ok(Some(Ok(event))) => Ok(Some(event)),
        Ok(Some(Err(error))) => Err(Trouble::of(&error)),
        Ok(None) => Ok(None),
        Err(_) => Err(silent(SILENCE)),
    }
}

fn silent(span: Duration) -> Trouble {
    Trouble::Away(format!("the API server has not responded for {span:?}"))
}

fn seen<T: Thin>(object: T) -> Told {
    let name = object.metadata().object_name();
    let version = object.metadata().resource_version.clone();
    let (service, mut flaws) = (object.service(), Flaws::new());
    let part = object.part(&mut flaws);
    Told::Object(Box::new(Seen::new(T::KIND, (name, service), &version, part, flaws)))
}

fn gone<T: Thin>(object: &T) -> Told {
    Told::Gone(object.metadata().object_name())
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
    fn troubles_are_told_apart() {
        let other = |code: u16| Trouble::Other(format!("{code}: said"));
        let cases = [
            (status(410, ""), Trouble::Expired),
            (status(504, "ResourceVersionTooLarge"), Trouble::Expired),
            (status(504, ""), other(504)),
            (status(404, ""), Trouble::Absent),
            (status(422, ""), Trouble::Unsupported),
            (status(403, ""), Trouble::Forbidden("said".to_owned())),
            (status(429, ""), other(429)),
        ];
        for (status, expected) in cases {
            assert_eq!(Trouble::of_status(&status), expected);
        }
    }

    #[test]
    fn what_comes_after_a_failure() {
        let plain = |next, told| Answer { next, pages: false, moved: false, told };
        let other = Trouble::Other(String::new());
        let forbidden = Trouble::Forbidden(String::new());
        let cases = [
            // An expired watch is relisted without a report.
            (At::Watching, &Trouble::Expired, plain(Next::List, false)),
            (At::Beginning, &Trouble::Expired, plain(Next::List, false)),
            // A broken connection resumes at its version. Only a failure to resume is reported.
            (At::Watching, &other, plain(Next::Resume, false)),
            (At::Beginning, &other, plain(Next::Resume, true)),
            (At::Paging, &other, plain(Next::List, true)),
            (At::Streaming, &other, Answer { pages: true, ..plain(Next::List, true) }),
            (At::Streaming, &Trouble::Unsupported, Answer { pages: true, ..plain(Next::List, false) }),
            (At::Beginning, &forbidden, plain(Next::Resume, true)),
            (At::Streaming, &forbidden, plain(Next::List, true)),
            (At::Streaming, &Trouble::Absent, Answer { moved: true, ..plain(Next::List, true) }),
        ];
        for (at, trouble, expected) in cases {
            assert_eq!(answer(at, trouble), expected, "{at:?} {trouble:?}");
        }
    }

    #[test]
    fn who_comes_back_is_noticed_within_a_second_and_asked_gently() {
        let mut waits = Waits::default();
        let away: Vec<Duration> = (0..60).map(|_| waits.after(&Trouble::Away(String::new()))).collect();
        assert!(away.iter().all(|wait| *wait <= AWAY), "{away:?}");
        assert!(away[10..].iter().any(|wait| *wait > AWAY / 2), "{away:?}");
        let refused: Vec<Duration> = (0..60).map(|_| waits.after(&Trouble::Other(String::new()))).collect();
        assert!(refused[0] <= FIRST && refused[10..].iter().any(|wait| *wait > AWAY), "{refused:?}");
    }

    #[test]
    fn a_refusal_names_resource_and_verb() {
        let said = Trouble::Forbidden("no".to_owned()).sentence(Kind::Pod, At::Beginning);
        assert_eq!(said, "this agent may not watch pods (its role needs list and watch): no");
    }

    /// An empty API server that paginates lists, and gives watches this response or none.
    fn server(watched: Option<(u16, serde_json::Value)>) -> Client {
        let service = tower::service_fn(move |request: HttpRequest<Body>| {
            let query = request.uri().query().unwrap_or_default();
            let asked = (query.contains("watch=true"), query.contains("sendInitialEvents=true"));
            let watched = watched.clone();
            async move {
                let (code, body) = match (asked, watched) {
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

    #[tokio::test]
    async fn a_kind_that_may_be_missing_is_gone_on_without_and_asked_for_again() {
        let service = tower::service_fn(|_: HttpRequest<Body>| async {
            let body = Body::from(b"404 page not found".to_vec());
            Ok::<_, Infallible>(Response::builder().status(404).body(body).unwrap())
        });
        let (_restored, told) = watch::channel(0);
        let mut stream = Box::pin(follow::<partial_object::Policy>(Client::new(service, "shop"), told));
        for _ in 0..2 {
            assert!(matches!(stream.next().await, Some((Kind::Policy, Told::Absent))));
        }
    }

    #[tokio::test]
    async fn a_kind_that_the_api_server_has_and_does_not_name_yet_is_listed() {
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
        let (_restored, told) = watch::channel(0);
        let mut stream = Box::pin(follow::<partial_object::Policy>(Client::new(service, "shop"), told));
        loop {
            match stream.next().await {
                Some((Kind::Policy, Told::Listed)) => return,
                Some((Kind::Policy, Told::Begun)) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_kind_is_listed_anew_when_the_api_server_was_restored() {
        let (restored, told) = watch::channel(0);
        let mut stream = Box::pin(follow::<partial_object::Service>(server(None), told));
        for _ in 0..3 {
            while !matches!(stream.next().await, Some((Kind::Service, Told::Listed))) {}
            restored.send_modify(|times| *times += 1);
        }
    }

    /// The server has compacted the version, and reports that immediately or within the watch.
    #[tokio::test]
    async fn a_kind_is_listed_anew_when_its_watch_expired() {
        let expired = serde_json::json!({
            "kind": "Status", "status": "Failure", "code": 410, "reason": "Expired", "message": "too old resource version: 5",
        });
        let event = serde_json::json!({"type": "ERROR", "object": expired});
        for answer in [(410, expired), (200, event)] {
            let (_restored, told) = watch::channel(0);
            let mut stream = Box::pin(follow::<partial_object::Service>(server(Some(answer.clone())), told));
            let lists = async {
                let mut lists = 0;
                while lists < 3 {
                    match stream.next().await {
                        Some((_, Told::Listed)) => lists += 1,
                        Some((_, Told::Begun | Told::Alive)) => {}
                        other => panic!("{answer:?}: nobody need know of it: {other:?}"),
                    }
                }
            };
            timeout(Duration::from_secs(20), lists).await.expect("it is listed again and again");
        }
    }
}
