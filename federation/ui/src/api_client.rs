//! The data source of the pages: calls the status API in-process with the credentials of the page request.
//!
//! Invariant: a page shows only what the API returns, and control characters in a response are escaped here before a page
//! sees it.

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

/// How long a cached response is reused, so that a hundred open browsers cost as much as one.
const KEPT: Duration = Duration::from_secs(1);
/// An unused response is evicted after this time, because responses of a large federation take much memory.
const UNUSED: Duration = Duration::from_secs(60);
/// The maximum size of an API response used for a page.
const MOST: usize = 256 << 20;

/// The state shared by all pages: the API router and the response caches.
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

/// The error of a failed API call or page, with its HTTP status.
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

/// A status API client that uses the credentials of the page request.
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
    /// Sends a GET request for a path under /api/v1 and parses the response.
    pub(super) async fn ask<T: DeserializeOwned + Send + 'static>(&self, path: &str) -> Result<T, Refusal> {
        let request = Request::get(format!("/api/v1/{path}")).body(Body::empty());
        let mut request =
            request.map_err(|error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string()))?;
        *request.extensions_mut() = self.who.clone();
        // The router is infallible.
        let Ok(response) = self.pages.0.api.clone().oneshot(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), MOST).await;
        let body = body.map_err(|error| defect(&error))?;
        // Parsing a large response is slow and must not delay the streams.
        let read = tokio::task::spawn_blocking(move || read(status, &body)).await;
        read.map_err(|error| defect(&error))?
    }

    /// Returns all clusters, from the cache if it is fresh.
    pub(super) async fn clusters(&self) -> Result<Arc<Clusters>, Refusal> {
        self.pages.0.clusters.get(self, "clusters").await
    }

    /// Returns all services, from the cache if it is fresh.
    pub(super) async fn services(&self) -> Result<Arc<Services>, Refusal> {
        self.pages.0.services.get(self, "services").await
    }

    /// Returns the traffic between clusters, from the cache if it is fresh.
    pub(super) async fn traffic(&self) -> Result<Arc<Traffic>, Refusal> {
        self.pages.0.traffic.get(self, "traffic").await
    }
}

fn defect(error: &dyn std::error::Error) -> Refusal {
    tracing::error!(%error, "cannot parse an API response for a page");
    Refusal::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "the server could not render this page: see the server log",
    )
}

/// Caches an API response that is the same for all authorized readers.
struct Kept<T>(Arc<Mutex<Given<T>>>);

/// The last response and the time it was fetched.
type Given<T> = Option<(Instant, Answer<T>)>;
type Answer<T> = Result<Arc<T>, Refusal>;

impl<T> Default for Kept<T> {
    fn default() -> Self {
        Kept(Arc::new(Mutex::new(None)))
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Kept<T> {
    /// Returns the cached response or fetches it. Concurrent callers share one fetch. Errors are cached too.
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

/// Evicts the cached response once it has been unused for `CACHE_IDLE_TIMEOUT`.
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

/// Returns the time until a response of this age is evicted, or `None` if it is due.
fn left(age: Duration) -> Option<Duration> {
    UNUSED.checked_sub(age).filter(|left| !left.is_zero())
}

/// Parses an API response and escapes the control characters in it.
pub(super) fn read<T: DeserializeOwned>(status: StatusCode, body: &[u8]) -> Result<T, Refusal> {
    let text = shown(&visible(String::from_utf8_lossy(body).into_owned()));
    if !status.is_success() {
        let said = serde_json::from_str::<ApiError>(&text).map(|error| error.message);
        return Err(Refusal::new(status, said.unwrap_or_else(|_| format!("the API returned {status}"))));
    }
    serde_json::from_str(&text).map_err(|error| defect(&error))
}

/// Turns each escape sequence of a JSON text into literal text, except those for quotes, backslashes, slashes and newlines.
/// The other escapes are terminal control characters and characters that change the text direction.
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
