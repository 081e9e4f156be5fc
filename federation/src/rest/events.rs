//! `/events`: server-sent change notifications, so that clients need not poll.
//!
//! Invariant: an event only signals a change; the other routes have the details. Problems are checked at most once a second
//! and traffic every ten, however many clients subscribe. Nothing here needs a leader.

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

/// Maximum concurrent subscribers. Each uses one connection, and the listener accepts twice as many.
const LISTENERS: usize = 256;
/// The minimum interval between events to a subscriber, and between problem checks.
const LOOK: Duration = Duration::from_secs(1);
/// How often traffic is checked, matching the agents' report interval. All subscribers are notified within a second, so the
/// pages they then fetch share cached responses.
const TRAFFIC: Duration = Duration::from_secs(10);
/// The keepalive interval, so that intermediate proxies keep an idle stream open.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// The timeout for a client that has stopped reading events.
const STALLED: Duration = Duration::from_secs(60);
/// Maximum stream lifetime. The client must then reconnect and authenticate again.
const LONGEST: Duration = Duration::from_secs(60 * 60);
/// The SSE retry delay for browsers.
const AGAIN: Duration = Duration::from_secs(2);
/// Events buffered for a slow client.
const WAITING: usize = 4;

/// State shared by all subscribers. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct Feed {
    places: Arc<Semaphore>,
    found: Arc<Mutex<Found>>,
    /// The last traffic outline, and when it was computed.
    traffic: Arc<Mutex<Option<(Instant, traffic::Outline)>>>,
}

/// The last problems found, and their encoded event.
#[derive(Debug, Default)]
struct Found {
    looked: Option<Instant>,
    problems: Vec<api::Problem>,
    event: Option<Arc<str>>,
}

impl Found {
    /// Stores new results. A different `since` alone is no change, because it is measured anew each time.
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
    /// The current problems as event data.
    async fn problems(&self, serving: &Serving) -> Option<Arc<str>> {
        let mut found = self.found.lock().await;
        if found.looked.is_none_or(|at| at.elapsed() >= LOOK) {
            // Set the time first, so that a subscriber that disconnects midway does not trigger another check at once.
            found.looked = Some(Instant::now());
            found.put(problems::all(serving, None).await.iter().map(problems::told).collect());
        }
        found.event.clone()
    }

    /// The traffic outline, at most [`TRAFFIC_POLL_INTERVAL`] old.
    async fn traffic(&self, serving: &Serving) -> Option<traffic::Outline> {
        let mut last = self.traffic.lock().await;
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() >= TRAFFIC) {
            let collected = serving.summaries.collect().await;
            let outline = spawn_blocking(move || traffic::Outline::of(&collected)).await;
            let outline = outline
                .inspect_err(|error| tracing::error!(%error, "cannot compute the traffic outline"))
                .ok()?;
            *last = Some((Instant::now(), outline));
        }
        last.as_ref().map(|(_, outline)| outline.clone())
    }
}

fn data(of: &impl Serialize) -> Option<String> {
    let text = serde_json::to_string(of);
    text.inspect_err(|error| tracing::error!(%error, "cannot encode an event")).ok().map(visible)
}

/// Where a client resumes.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct After {
    /// A revision that the client knows: it gets an event for any later one. The header `Last-Event-ID`, which browsers send
    /// when they reconnect, means the same and takes precedence. Without either, the first event has the current revision.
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

/// Change notifications as server-sent events: `revision` after each change of the replicated state, and `problems` and
/// `traffic` when they change.
///
/// The first `problems` and `traffic` events come at once. Each kind comes at most once a second, `traffic` every ten, and
/// covers all changes since the last. The stream ends after an hour, and when the server stops; then reconnect to any
/// server.
#[utoipa::path(get, path = "/api/v1/events", params(After,
        ("Last-Event-ID" = Option<String>, Header, description = "The id of the last event that the client received")),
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
        let message = format!("this server already has {LISTENERS} event stream clients: try another server");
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

/// Streams events to one client until the stream expires or the client stops reading.
async fn tell(serving: &Serving, feed: &Feed, mut known: Option<Revision>, to: &Sender) {
    let began = Instant::now();
    let mut shown: Option<Arc<str>> = None;
    let mut flowed: Option<traffic::Outline> = None;
    let mut look = interval(LOOK);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while began.elapsed() < LONGEST {
        look.tick().await;
        let revision = serving.replica.state().1.revision();
        // The client may come from a server that is ahead of this one.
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
        // A browser reconnects to the same URL and adds its last event id.
        assert_eq!(after(Some("1.9"), Some("1.7")), at(9));
        assert_eq!(after(Some(""), Some("1.7")), at(7));
        assert_eq!(after(None, Some("yesterday")), None);
    }
}
