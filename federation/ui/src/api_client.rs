//! Where pages get what they show: from the status API in the same process, as whoever asks for the page.
//!
//! Law: a page shows what the API answers and nothing else, and everything in an answer was made visible here before a page sees it.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{Extensions, Request, StatusCode};
use sealane_api::{ApiError, Clusters, Services, Traffic};
use sealane_core::text::visible;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::sleep;
use tower::ServiceExt;

/// For how long an answer is given again: a hundred open browsers cost as much as one.
const KEPT: Duration = Duration::from_secs(1);
/// When an answer is forgotten that nobody asks for: those of a large federation take much memory.
const UNUSED: Duration = Duration::from_secs(60);
/// The longest answer that a page is made of.
const MOST: usize = 256 << 20;

/// What all pages share.
#[derive(Clone)]
pub(super) struct Pages(Arc<Shared>);

struct Shared {
    api: Router,
    clusters: Kept<Clusters>,
    services: Kept<Services>,
    traffic: Kept<Traffic>,
}

impl Pages {
    pub(super) fn new(api: Router) -> Self {
        let (clusters, services, traffic) = (Kept::default(), Kept::default(), Kept::default());
        Pages(Arc::new(Shared { api, clusters, services, traffic }))
    }
}

/// Why there is no answer, or no page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Refusal { status, message: message.into() }
    }
}

/// What the `Authenticator` returned for a request.
#[derive(Clone)]
pub(super) struct CallerIdentity(pub(super) Extensions);

/// Whoever asks for a page, and the way to the answers for them.
pub(super) struct Asking {
    pages: Pages,
    who: Extensions,
}

impl FromRequestParts<Pages> for Asking {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, pages: &Pages) -> Result<Self, Infallible> {
        let who =
            parts.extensions.get::<CallerIdentity>().map(|identity| identity.0.clone()).unwrap_or_default();
        Ok(Asking { pages: pages.clone(), who })
    }
}

impl Asking {
    /// What the API answers under a path below /api/v1.
    pub(super) async fn ask<T: DeserializeOwned + Send + 'static>(&self, path: &str) -> Result<T, Refusal> {
        let request = Request::get(format!("/api/v1/{path}")).body(Body::empty());
        let mut request =
            request.map_err(|error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string()))?;
        *request.extensions_mut() = self.who.clone();
        // A router has an answer to everything.
        let Ok(response) = self.pages.0.api.clone().oneshot(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), MOST).await;
        let body = body.map_err(|error| defect(&error))?;
        // Large answers take a while to read, and streams come first.
        let read = tokio::task::spawn_blocking(move || read(status, &body)).await;
        read.map_err(|error| defect(&error))?
    }

    /// All clusters, as of a moment ago.
    pub(super) async fn clusters(&self) -> Result<Arc<Clusters>, Refusal> {
        self.pages.0.clusters.get(self, "clusters").await
    }

    /// All services, as of a moment ago.
    pub(super) async fn services(&self) -> Result<Arc<Services>, Refusal> {
        self.pages.0.services.get(self, "services").await
    }

    /// Who calls whom, as of a moment ago.
    pub(super) async fn traffic(&self) -> Result<Arc<Traffic>, Refusal> {
        self.pages.0.traffic.get(self, "traffic").await
    }
}

fn defect(error: &dyn std::error::Error) -> Refusal {
    tracing::error!(%error, "cannot read an answer for a page");
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the server could not build this page: its log says why")
}

/// An answer that all who may read get alike.
struct Kept<T>(Arc<Mutex<Given<T>>>);

/// The last answer, and when it was asked for.
type Given<T> = Option<(Instant, Answer<T>)>;
type Answer<T> = Result<Arc<T>, Refusal>;

impl<T> Default for Kept<T> {
    fn default() -> Self {
        Kept(Arc::new(Mutex::new(None)))
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Kept<T> {
    /// One asks, and the others wait for the same answer; a refusal is kept, too.
    async fn get(&self, asking: &Asking, path: &str) -> Answer<T> {
        let mut kept = self.0.lock().await;
        if let Some((at, answer)) = kept.as_ref()
            && at.elapsed() < KEPT
        {
            return answer.clone();
        }
        let answer = asking.ask::<T>(path).await.map(Arc::new);
        if kept.replace((Instant::now(), answer.clone())).is_none() {
            tokio::spawn(forget(Arc::downgrade(&self.0)));
        }
        answer
    }
}

/// Forgets an answer once nobody has asked for it for a while.
async fn forget<T>(kept: Weak<Mutex<Given<T>>>) {
    let mut wait = UNUSED;
    loop {
        sleep(wait).await;
        let Some(kept) = kept.upgrade() else { return };
        let mut given = kept.lock().await;
        let more = given.as_ref().and_then(|(at, _)| left(at.elapsed()));
        let Some(more) = more else {
            *given = None;
            return;
        };
        wait = more;
    }
}

/// For how much longer an answer of this age is kept; `None` for one that is forgotten.
fn left(age: Duration) -> Option<Duration> {
    UNUSED.checked_sub(age).filter(|left| !left.is_zero())
}

/// Reads an answer of the API, with everything in it made visible.
pub(super) fn read<T: DeserializeOwned>(status: StatusCode, body: &[u8]) -> Result<T, Refusal> {
    let text = shown(&visible(String::from_utf8_lossy(body).into_owned()));
    if !status.is_success() {
        let said = serde_json::from_str::<ApiError>(&text).map(|error| error.message);
        return Err(Refusal::new(status, said.unwrap_or_else(|_| format!("the answer was {status}"))));
    }
    serde_json::from_str(&text).map_err(|error| defect(&error))
}

/// Lets each escape of a JSON text stand for itself, but for those of quotes, backslashes, slashes and ends of lines. What JSON
/// escapes beside them is what a terminal obeys, and what makes a text read in another order than it has.
fn shown(json: &str) -> String {
    let mut out = String::with_capacity(json.len() + 16);
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        let (before, escape) = rest.split_at(at);
        out.push_str(before);
        let kind = escape.chars().nth(1);
        if !matches!(kind, Some('"' | '\\' | '/' | 'n')) {
            out.push('\\');
        }
        let (escape, after) = escape.split_at(1 + kind.map_or(0, char::len_utf8));
        out.push_str(escape);
        rest = after;
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_answer_is_forgotten_a_minute_after_the_last_page_that_needed_it() {
        let ages = [0, 59, 60, 3_600].map(Duration::from_secs);
        assert_eq!(ages.map(left), [Some(UNUSED), Some(Duration::from_secs(1)), None, None]);
    }

    #[tokio::test]
    async fn whoever_asks_for_an_answer_sees_to_it_that_it_is_forgotten() {
        let api = Router::new().fallback(|| async { "[7]" });
        let asking = Asking { pages: Pages::new(api), who: Extensions::new() };
        let kept = Kept::<Vec<u8>>::default();
        assert_eq!(kept.get(&asking, "numbers").await, Ok(Arc::new(vec![7])));
        assert_eq!(Arc::weak_count(&kept.0), 1);
        kept.0.lock().await.as_mut().unwrap().0 -= KEPT;
        assert_eq!(kept.get(&asking, "numbers").await, Ok(Arc::new(vec![7])));
        assert_eq!(Arc::weak_count(&kept.0), 1, "once is enough");
    }

    #[test]
    fn what_an_answer_says_is_seen_and_obeyed_by_nobody() {
        let said = "a\u{1b}[2J\u{7f} \u{202e}b\r\t\"\\u0041\n/é🚢";
        let body = json!({"code": "not_found", "message": said}).to_string();
        let refusal = read::<Services>(StatusCode::NOT_FOUND, body.as_bytes()).unwrap_err();
        let seen = "a\\u001b[2J\\u007f \\u202eb\\r\\t\"\\u0041\n/é🚢";
        assert_eq!(refusal, Refusal::new(StatusCode::NOT_FOUND, seen));
    }
}
