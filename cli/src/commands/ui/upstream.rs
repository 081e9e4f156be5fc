//! Forwards browser requests to the servers, with failover. The server that responded last is tried first.

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, REFERRER_POLICY, SET_COOKIE,
    X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode, response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame};
use sealane_client::rest::StatusClient;
use sealane_core::text::one_line;
use sealane_runtime::https::{HttpsError, StreamingBody};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The body of a response to the browser.
pub(super) type UiBody = UnsyncBoxBody<Bytes, HttpsError>;

/// The timeout for a server's response headers, and for each chunk of the body, when a UI request is forwarded.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a forwarded event stream may be idle. Servers send data more often than this.
const EVENT_STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The request headers that are forwarded.
const FORWARDED_REQUEST_HEADERS: [&str; 3] = ["accept", "if-none-match", "last-event-id"];
/// The response headers that are forwarded.
const FORWARDED_RESPONSE_HEADERS: [&str; 7] = [
    "content-type",
    "cache-control",
    "etag",
    "location",
    "content-security-policy",
    "x-content-type-options",
    "referrer-policy",
];

/// Forwards UI requests to the servers of a context.
#[derive(Debug)]
pub(super) struct UiUpstream {
    client: StatusClient,
    /// The index of the server that responded last.
    last: AtomicUsize,
}

impl UiUpstream {
    pub(super) fn new(client: StatusClient) -> Self {
        UiUpstream { client, last: AtomicUsize::new(0) }
    }

    /// Tries one server after another until one responds.
    pub(super) async fn forward(&self, head: &Parts) -> Response<UiBody> {
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let time_limit =
            if head.uri.path() == "/api/v1/events" { EVENT_STREAM_IDLE_TIMEOUT } else { PAGE_TIMEOUT };
        let headers = select_headers(&head.headers, &FORWARDED_REQUEST_HEADERS);
        let servers = self.client.context().servers();
        let (mut tried, mut busy) = (Vec::new(), None);
        let first = self.last.load(Ordering::Relaxed);
        for (index, server) in servers.iter().enumerate().cycle().skip(first).take(servers.len()) {
            match self.client.forward(server, path, &headers, time_limit).await {
                // On a 503, try the next server: it may be less busy, or know the raft leader.
                Ok((head, download)) if head.status == StatusCode::SERVICE_UNAVAILABLE => {
                    busy = Some((head, download));
                }
                Ok((head, download)) => {
                    self.last.store(index, Ordering::Relaxed);
                    return streamed_response(&head, download);
                }
                Err(error) => {
                    tracing::info!(server = server.status, %error, "a server did not respond");
                    tried.push(format!("{} ({error})", server.status));
                }
            }
        }
        match busy {
            Some((head, download)) => streamed_response(&head, download),
            None => text(StatusCode::BAD_GATEWAY, &format!("no server answers: {}", tried.join(", "))),
        }
    }
}

fn select_headers(all: &HeaderMap, names: &[&'static str]) -> HeaderMap {
    let lookup = |name: &&'static str| Some((HeaderName::from_static(name), all.get(*name)?.clone()));
    names.iter().filter_map(lookup).collect()
}

fn streamed_response(head: &response::Parts, download: StreamingBody) -> Response<UiBody> {
    let chunks = futures::stream::unfold(Some(download), |download: Option<StreamingBody>| async move {
        let mut download = download?;
        match download.next_chunk().await {
            Ok(chunk) => chunk.map(|chunk| (Ok(Frame::data(chunk)), Some(download))),
            // Pass the server's stream error on to the browser, so that it sees that the response is truncated.
            Err(error) => Some((Err(error), None)),
        }
    });
    let mut response = Response::new(StreamBody::new(chunks).boxed_unsync());
    *response.status_mut() = head.status;
    *response.headers_mut() = select_headers(&head.headers, &FORWARDED_RESPONSE_HEADERS);
    response
}

/// A one-line plain text response.
pub(super) fn text(status: StatusCode, message: &str) -> Response<UiBody> {
    full_response(status, "text/plain; charset=utf-8", format!("{}\n", one_line(message.to_owned())))
}

/// Sets the session cookie, and opens the UI through a meta refresh. An HTTP redirect would not work: browsers send no
/// `SameSite=Strict` cookie if the link was opened from another site's page.
pub(super) fn login_page(cookie: &str) -> Response<UiBody> {
    let page = "<!DOCTYPE html><html lang=\"en\"><meta charset=\"utf-8\"><title>Sealane</title>\
                <meta http-equiv=\"refresh\" content=\"0;url=/ui/\"><a href=\"/ui/\">Show the federation</a></html>";
    let mut response = full_response(StatusCode::OK, "text/html; charset=utf-8", page.to_owned());
    if let Ok(cookie) = HeaderValue::from_str(cookie) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
    response
}

fn full_response(status: StatusCode, kind: &'static str, text: String) -> Response<UiBody> {
    let body = Full::new(Bytes::from(text)).map_err(|never| match never {}).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_and_credentials_are_not_forwarded() {
        let mut headers = HeaderMap::new();
        for name in ["cookie", "authorization", "accept", "set-cookie", "content-type", "content-length"] {
            headers.insert(name, HeaderValue::from_static("x"));
        }
        let names = |kept: HeaderMap| kept.keys().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(names(select_headers(&headers, &FORWARDED_REQUEST_HEADERS)), ["accept"]);
        assert_eq!(names(select_headers(&headers, &FORWARDED_RESPONSE_HEADERS)), ["content-type"]);
    }

    #[tokio::test]
    async fn a_message_is_one_line_of_text() {
        let response = text(StatusCode::BAD_GATEWAY, "a\u{1b}[2J\nb");
        assert_eq!(response.headers()[CONTENT_TYPE], "text/plain; charset=utf-8");
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body, "a\\u001b[2J\\nb\n");
    }
}
