//! `/events`: server-sent events that tell of news, so that nobody has to ask every second.
//!
//! Law: an event says that there is something new, and the routes say what. The problems are looked for at most once a second,
//! and the traffic every ten, however many listen. Nothing here needs a leader.

use super::pagination::Asked;
use super::{Refused, problems, traffic};
use crate::context::Serving;
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use sealane_api as api;
use sealane_api::ErrorCode;
use sealane_core::text::visible;
use sealane_core::time::Revision;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// Listeners at a time. Each has a connection, of which the listener takes twice as many.
const LISTENERS: usize = 256;
/// How often a listener is told of news at most, and how often problems are looked for.
const LOOK: Duration = Duration::from_secs(1);
/// How often the traffic is looked at: as often as an agent tells it. All listeners learn of it within a second, so the pages that
/// they fetch then share their answers.
const TRAFFIC: Duration = Duration::from_secs(10);
/// How often something is sent where there is no news, so that proxies on the way keep the connection.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// How long a client may read nothing.
const STALLED: Duration = Duration::from_secs(60);
/// After this the client has to come again, and to prove who it is.
const LONGEST: Duration = Duration::from_secs(60 * 60);
/// When a browser comes again after the end of a stream.
const AGAIN: Duration = Duration::from_secs(2);
/// How many events wait for a client that reads slowly.
const WAITING: usize = 4;

/// What all listeners share. Clones are the same.
#[derive(Debug, Clone)]
pub(super) struct Feed {
    places: Arc<Semaphore>,
    found: Arc<Mutex<Found>>,
    /// The traffic as it was last, and when that was looked at.
    traffic: Arc<Mutex<Option<(Instant, traffic::Outline)>>>,
}

/// The problems as they were found last, and the data of the event that tells of them.
#[derive(Debug, Default)]
struct Found {
    looked: Option<Instant>,
    problems: Vec<api::Problem>,
    event: Option<Arc<str>>,
}

impl Found {
    /// Takes what was found now. Since when a problem is there is measured anew each time, so that alone is no news.
    fn put(&mut self, problems: Vec<api::Problem>) {
        let same = |(old, new): (&api::Problem, &api::Problem)| {
            *old == api::Problem { since: old.since.clone(), ..new.clone() }
        };
        let all_same = self.problems.len() == problems.len() && self.problems.iter().zip(&problems).all(same);
        if self.event.is_none() || !all_same {
            self.event = data(&api::FoundProblems { problems: problems.clone() }).map(Arc::from);
            self.problems = problems;
        }
    }
}

impl Default for Feed {
    fn default() -> Self {
        Feed { places: Arc::new(Semaphore::new(LISTENERS)), found: Arc::default(), traffic: Arc::default() }
    }
}

impl Feed {
    /// The problems of now, as the data of an event.
    async fn problems(&self, serving: &Serving) -> Option<Arc<str>> {
        let mut found = self.found.lock().await;
        if found.looked.is_none_or(|at| at.elapsed() >= LOOK) {
            // Noted first: a listener that goes away in the middle does not make the next one look at once.
            found.looked = Some(Instant::now());
            found.put(problems::all(serving, None).await.iter().map(problems::told).collect());
        }
        found.event.clone()
    }

    /// The traffic, as it was at most [`TRAFFIC`] ago.
    async fn traffic(&self, serving: &Serving) -> Option<traffic::Outline> {
        let mut last = self.traffic.lock().await;
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() >= TRAFFIC) {
            let collected = serving.summaries.collect().await;
            let outline = spawn_blocking(move || traffic::Outline::of(&collected)).await;
            let outline =
                outline.inspect_err(|error| tracing::error!(%error, "cannot look at the traffic")).ok()?;
            *last = Some((Instant::now(), outline));
        }
        last.as_ref().map(|(_, outline)| outline.clone())
    }
}

fn data(of: &impl Serialize) -> Option<String> {
    let text = serde_json::to_string(of);
    text.inspect_err(|error| tracing::error!(%error, "cannot encode an event")).ok().map(visible)
}

/// From where somebody goes on.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct After {
    /// A revision that the client knows: it is told when there is a later one. The header `Last-Event-ID` says the same, as
    /// browsers send it when they come again, and counts more. Without either, the first event tells the revision of now.
    after: Option<String>,
}

impl After {
    fn revision(self, headers: &HeaderMap) -> Result<Option<Revision>, Refused> {
        let last = headers.get("last-event-id").filter(|last| !last.is_empty());
        let last = last.map(|last| String::from_utf8_lossy(last.as_bytes()).into_owned());
        let (name, given) = match (last, self.after) {
            (Some(last), _) => ("Last-Event-ID", last),
            (None, Some(after)) => ("after", after),
            (None, None) => return Ok(None),
        };
        given.parse::<Revision>().map(Some).map_err(|error| Refused::invalid(format!("{name}: {error}")))
    }
}

/// News, as server-sent events: `revision` after each change of what the servers agreed on, and `problems` and `traffic` when they
/// are others.
///
/// The first events `problems` and `traffic` come at once. Each kind comes at most once a second, `traffic` every ten, and tells of
/// all that happened since. The stream ends after an hour, and when the server stops; then connect again, to any server.
#[utoipa::path(get, path = "/api/v1/events", params(After,
        ("Last-Event-ID" = Option<String>, Header, description = "The id of the last event that the client got")),
    responses((status = 200, body = String, content_type = "text/event-stream",
               description = "The events. The data of `revision` is a `NewRevision`, that of `problems` a `FoundProblems`, \
                              that of `traffic` a `NewTraffic`"),
              (status = "4XX", body = api::ApiError), (status = 503, body = api::ApiError)))]
pub(super) async fn events(
    State(serving): State<Serving>,
    Extension(feed): Extension<Feed>,
    headers: HeaderMap,
    Asked(after): Asked<After>,
) -> Result<Response, Refused> {
    let after = after.revision(&headers)?;
    let Ok(place) = Arc::clone(&feed.places).try_acquire_owned() else {
        let message = format!("{LISTENERS} others listen to this server already: try another server");
        return Err(Refused(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, message));
    };
    let (to, events) = mpsc::channel(WAITING);
    tokio::spawn(async move {
        let _place = place;
        tokio::select! {
            () = serving.drain.cancelled() => {}
            () = to.closed() => {}
            () = tell(&serving, &feed, after, &to) => {}
        }
    });
    let events = Sse::new(ReceiverStream::new(events)).keep_alive(KeepAlive::new().interval(KEEPALIVE));
    Ok(events.into_response())
}

type Sender = mpsc::Sender<Result<Event, Infallible>>;

/// Tells one client, until it has to come again or does not read.
async fn tell(serving: &Serving, feed: &Feed, mut known: Option<Revision>, to: &Sender) {
    let began = Instant::now();
    let mut shown: Option<Arc<str>> = None;
    let mut flowed: Option<traffic::Outline> = None;
    let mut look = interval(LOOK);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while began.elapsed() < LONGEST {
        look.tick().await;
        let revision = serving.replica.state().1.revision();
        // Another server may be ahead of this one, and the client may come from there.
        if known.is_none_or(|known| revision > known) {
            known = Some(revision);
            let id = revision.to_string();
            if let Some(data) = data(&api::NewRevision { revision: id.clone() })
                && !sent(to, Event::default().event("revision").id(id).retry(AGAIN).data(data)).await
            {
                return;
            }
        }
        let found = feed.problems(serving).await;
        if let Some(data) = found.filter(|found| shown.as_ref() != Some(found)) {
            if !sent(to, Event::default().event("problems").data(&data)).await {
                return;
            }
            shown = Some(data);
        }
        let flows = feed.traffic(serving).await;
        if let Some(flows) = flows.filter(|flows| flowed.as_ref() != Some(flows)) {
            if let Some(data) = data(&flows.sums)
                && !sent(to, Event::default().event("traffic").data(data)).await
            {
                return;
            }
            flowed = Some(flows);
        }
    }
}

async fn sent(to: &Sender, event: Event) -> bool {
    matches!(timeout(STALLED, to.send(Ok(event))).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn problems_are_news_when_more_than_their_begin_is_another() {
        let problem = |name: &str, since: &str| api::Problem {
            code: "agent-silent".to_owned(),
            severity: api::Severity::Error,
            subject: api::ProblemSubject { kind: "cluster".to_owned(), name: name.to_owned(), cluster: None },
            since: Some(since.to_owned()),
            affects: String::new(),
            message: String::new(),
            next_step: String::new(),
            docs: String::new(),
        };
        let mut found = Found::default();
        let mut told = |problems: Vec<api::Problem>| {
            found.put(problems);
            found.event.clone().unwrap()
        };
        assert_eq!(&*told(vec![]), r#"{"problems":[]}"#);
        let first = told(vec![problem("west", "2026-03-02T02:51:30Z")]);
        assert!(first.contains("west"), "{first}");
        assert_eq!(told(vec![problem("west", "2026-03-02T02:51:31Z")]), first);
        assert_ne!(told(vec![problem("east", "2026-03-02T02:51:30Z")]), first);
        assert_eq!(&*told(vec![]), r#"{"problems":[]}"#);
    }

    #[test]
    fn a_client_goes_on_after_the_last_event_that_it_got() {
        let after = |last: Option<&'static str>, after: Option<&str>| {
            let mut headers = HeaderMap::new();
            if let Some(last) = last {
                headers.insert("last-event-id", HeaderValue::from_static(last));
            }
            After { after: after.map(str::to_owned) }.revision(&headers).ok()
        };
        let at = |index| Some(Some(Revision { generation: 1, index }));
        assert_eq!(after(None, None), Some(None));
        assert_eq!(after(None, Some("1.7")), at(7));
        // A browser asks again by the same address, and adds what it got since.
        assert_eq!(after(Some("1.9"), Some("1.7")), at(9));
        assert_eq!(after(Some(""), Some("1.7")), at(7));
        assert_eq!(after(None, Some("yesterday")), None);
    }
}
