//! Makes the header `Retry-After` visible in errors.
//!
//! kube's errors have only the response's body. API Priority and Fairness answers 429 with a plain-text body, and has the
//! delay only in the header.

use http::Response;
use http::header::RETRY_AFTER;
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

/// A client whose API errors have the header's value in `details.retryAfterSeconds`.
pub(super) fn with_retry_after(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request| {
        let client = client.clone();
        async move { copy_header_to_body(client.send(request).await?).await }
    });
    Client::new(service, namespace)
}

async fn copy_header_to_body(response: Response<Body>) -> kube::Result<Response<Body>> {
    // Like client-go, ignore a date: the API server sends only seconds.
    let seconds =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
    let Some(seconds) = seconds.filter(|_| !response.status().is_success()) else { return Ok(response) };
    let (head, body) = response.into_parts();
    let body = body.collect_bytes().await?;
    let mut status = serde_json::from_slice(&body)
        .ok()
        .filter(Value::is_object)
        .unwrap_or_else(|| json!({"message": String::from_utf8_lossy(&body).trim()}));
    if !status["details"].is_object() {
        status["details"] = json!({});
    }
    status["code"] = head.status.as_u16().into();
    status["details"]["retryAfterSeconds"] = seconds.into();
    Ok(Response::from_parts(head, Body::from(status.to_string().into_bytes())))
}
