//! The data source of the pages: calls the status API in-process with the credentials of the page request.
//!
//! Invariant: a page shows only what the API returns, and control characters in a response are escaped here before a page
//! sees it.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{Extensions, Request, StatusCode};
use sealane_api::requests::Requests;
use sealane_api::{ApiError, Clusters, Services, Traffic};
use sealane_core::text::escape_control;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::sleep;
use tower::ServiceExt;

/// How long a cached response is reused, so that a hundred open browsers cost as much as one.
const RESPONSE_CACHE_TTL: Duration = Duration::from_secs(1);
/// An unused response is evicted after this time, because responses of a large federation take much memory.
const CACHE_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of services that a page loads. Beyond it, the status API filters them.
pub(super) const MAX_LISTED_SERVICES: usize = 10_000;
/// The maximum number of rows that `/requests` returns.
const MAX_REQUEST_ROWS: usize = 20_000;
/// The maximum size of an API response used for a page.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The state shared by all pages: the API router and the response caches.
#[derive(Clone)]
pub(super) struct UiState(Arc<UiStateInner>);

#[derive(Default)]
struct UiStateInner {
    api: Router,
    clusters: ResponseCache<Clusters>,
    services: ResponseCache<Services>,
    traffic: ResponseCache<Traffic>,
    requests_by_service: ResponseCache<Requests>,
    requests_by_cluster: ResponseCache<Requests>,
}

impl UiState {
    pub(super) fn new(api: Router) -> Self {
        UiState(Arc::new(UiStateInner { api, ..UiStateInner::default() }))
    }
}

/// The error of a failed API call or page, with its HTTP status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PageError {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl PageError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        PageError { status, message: message.into() }
    }
}

/// The request extensions that identify the caller, as returned by the `Authenticator`.
#[derive(Clone)]
pub(super) struct CallerIdentity(pub(super) Extensions);

/// A status API client that uses the credentials of the page request.
pub(super) struct PageApiClient {
    pages: UiState,
    credentials: Extensions,
}

impl FromRequestParts<UiState> for PageApiClient {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, pages: &UiState) -> Result<Self, Infallible> {
        let credentials =
            parts.extensions.get::<CallerIdentity>().map(|identity| identity.0.clone()).unwrap_or_default();
        Ok(PageApiClient { pages: pages.clone(), credentials })
    }
}

impl PageApiClient {
    /// Sends a GET request for a path under /api/v1 and parses the response.
    pub(super) async fn fetch<T: DeserializeOwned + Send + 'static>(
        &self,
        path: &str,
    ) -> Result<T, PageError> {
        let request = Request::get(format!("/api/v1/{path}")).body(Body::empty());
        let mut request =
            request.map_err(|error| PageError::new(StatusCode::BAD_REQUEST, error.to_string()))?;
        *request.extensions_mut() = self.credentials.clone();
        // Calling the in-process API router cannot fail: errors come back as HTTP responses.
        let Ok(response) = self.pages.0.api.clone().oneshot(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), MAX_RESPONSE_BYTES).await;
        let body = body.map_err(|error| internal_error(&error))?;
        // Parse on a blocking thread: a large response is slow to parse and must not delay the agents' streams.
        let read = tokio::task::spawn_blocking(move || parse_response(status, &body)).await;
        read.map_err(|error| internal_error(&error))?
    }

    /// Returns all clusters, from the cache if it is fresh.
    pub(super) async fn clusters(&self) -> Result<Arc<Clusters>, PageError> {
        self.pages.0.clusters.get(self, "clusters").await
    }

    /// Returns the first [`MAX_LISTED_SERVICES`] services, from the cache if it is fresh.
    pub(super) async fn services(&self) -> Result<Arc<Services>, PageError> {
        self.pages.0.services.get(self, &format!("services?limit={MAX_LISTED_SERVICES}")).await
    }

    /// Returns the requests of each service, from the cache if it is fresh.
    pub(super) async fn requests_by_service(&self) -> Result<Arc<Requests>, PageError> {
        self.pages
            .0
            .requests_by_service
            .get(self, &format!("requests?by=service&limit={MAX_REQUEST_ROWS}"))
            .await
    }

    /// Returns the requests of each pair of clusters, from the cache if it is fresh.
    pub(super) async fn requests_by_cluster(&self) -> Result<Arc<Requests>, PageError> {
        self.pages
            .0
            .requests_by_cluster
            .get(self, &format!("requests?by=cluster&limit={MAX_REQUEST_ROWS}"))
            .await
    }

    /// Returns the connections between clusters, from the cache if it is fresh.
    pub(super) async fn traffic(&self) -> Result<Arc<Traffic>, PageError> {
        self.pages.0.traffic.get(self, "traffic").await
    }
}

fn internal_error(error: &dyn std::error::Error) -> PageError {
    tracing::error!(%error, "cannot parse an API response for a page");
    PageError::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "the server could not render this page: see the server log",
    )
}

/// Caches an API response that is the same for all authorized readers.
struct ResponseCache<T>(Arc<Mutex<ResponseCacheSlot<T>>>);

/// The last response and the time it was fetched.
type ResponseCacheSlot<T> = Option<(Instant, CachedResponse<T>)>;
type CachedResponse<T> = Result<Arc<T>, PageError>;

impl<T> Default for ResponseCache<T> {
    fn default() -> Self {
        ResponseCache(Arc::new(Mutex::new(None)))
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> ResponseCache<T> {
    /// Returns the cached response or fetches it. Concurrent callers share one fetch. Errors are cached too.
    async fn get(&self, client: &PageApiClient, path: &str) -> CachedResponse<T> {
        let mut cache = self.0.lock().await;
        if let Some((at, answer)) = cache.as_ref()
            && at.elapsed() < RESPONSE_CACHE_TTL
        {
            return answer.clone();
        }
        let answer = client.fetch::<T>(path).await.map(Arc::new);
        if cache.replace((Instant::now(), answer.clone())).is_none() {
            tokio::spawn(evict_when_idle(Arc::downgrade(&self.0)));
        }
        answer
    }
}

/// Evicts the cached response once it has been unused for `CACHE_IDLE_TIMEOUT`.
async fn evict_when_idle<T>(cache: Weak<Mutex<ResponseCacheSlot<T>>>) {
    let mut wait = CACHE_IDLE_TIMEOUT;
    loop {
        sleep(wait).await;
        let Some(cache) = cache.upgrade() else { return };
        let mut slot = cache.lock().await;
        let more = slot.as_ref().and_then(|(at, _)| time_until_eviction(at.elapsed()));
        let Some(more) = more else {
            *slot = None;
            return;
        };
        wait = more;
    }
}

/// Returns the time until a response of this age is evicted, or `None` if it is due.
fn time_until_eviction(age: Duration) -> Option<Duration> {
    CACHE_IDLE_TIMEOUT.checked_sub(age).filter(|left| !left.is_zero())
}

/// Parses an API response and escapes the control characters in it.
pub(super) fn parse_response<T: DeserializeOwned>(status: StatusCode, body: &[u8]) -> Result<T, PageError> {
    let text = escape_json_controls(&escape_control(String::from_utf8_lossy(body).into_owned()));
    if !status.is_success() {
        let message = serde_json::from_str::<ApiError>(&text).map(|error| error.message);
        return Err(PageError::new(status, message.unwrap_or_else(|_| format!("the API returned {status}"))));
    }
    serde_json::from_str(&text).map_err(|error| internal_error(&error))
}

/// Turns each escape sequence of a JSON text into literal text, except those for quotes, backslashes, slashes and newlines.
/// The other escapes are terminal control characters and characters that change the text direction.
fn escape_json_controls(json: &str) -> String {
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
    fn cached_response_is_evicted_a_minute_after_last_use() {
        let ages = [0, 59, 60, 3_600].map(Duration::from_secs);
        assert_eq!(
            ages.map(time_until_eviction),
            [Some(CACHE_IDLE_TIMEOUT), Some(Duration::from_secs(1)), None, None]
        );
    }

    #[tokio::test]
    async fn fetching_a_response_schedules_its_eviction() {
        let api = Router::new().fallback(|| async { "[7]" });
        let client = PageApiClient { pages: UiState::new(api), credentials: Extensions::new() };
        let cache = ResponseCache::<Vec<u8>>::default();
        assert_eq!(cache.get(&client, "numbers").await, Ok(Arc::new(vec![7])));
        assert_eq!(Arc::weak_count(&cache.0), 1);
        cache.0.lock().await.as_mut().unwrap().0 -= RESPONSE_CACHE_TTL;
        assert_eq!(cache.get(&client, "numbers").await, Ok(Arc::new(vec![7])));
        assert_eq!(Arc::weak_count(&cache.0), 1, "once is enough");
    }

    #[test]
    fn control_characters_in_responses_are_escaped() {
        let message = "a\u{1b}[2J\u{7f} \u{202e}b\r\t\"\\u0041\n/é🚢";
        let body = json!({"code": "not_found", "message": message}).to_string();
        let refusal = parse_response::<Services>(StatusCode::NOT_FOUND, body.as_bytes()).unwrap_err();
        let seen = "a\\u001b[2J\\u007f \\u202eb\\r\\t\"\\u0041\n/é🚢";
        assert_eq!(refusal, PageError::new(StatusCode::NOT_FOUND, seen));
    }
}
