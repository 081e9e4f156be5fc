//! Authentication and authorization for the web listener: which requests need a token, and which role a token grants.

use super::Config;
use crate::identity::jwks::{Issuers, Source};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use sealane_core::text::one_line;
use sealane_core::time::Millis;
use sealane_trust::clock;
use sealane_trust::oidc::{ExpectedPerson, Person, PersonRefusal};
use std::sync::Arc;
use std::time::Duration;

/// A user whose OIDC token was verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SignedIn {
    /// The user's name, from the token.
    pub(crate) name: String,
    /// The user's role.
    pub(crate) role: Role,
}

/// A user's role on the web listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// May read everything that the web UI shows.
    Reader,
    /// May also download a backup and read a server's log.
    Administrator,
}

/// Verifies OIDC tokens and maps their groups to a role.
#[derive(Debug)]
pub(super) struct Door {
    pub(super) config: Config,
    pub(super) issuers: Issuers,
    pub(super) source: Source,
}

/// The status and message of a rejected request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Closed(pub(super) StatusCode, pub(super) String);

impl Closed {
    fn unauthorized(message: impl ToString) -> Self {
        Closed(StatusCode::UNAUTHORIZED, message.to_string())
    }
}

impl IntoResponse for Closed {
    fn into_response(self) -> Response {
        let Closed(status, message) = self;
        // Parts of the message come from the token, so it is sanitized.
        let text = format!("{}\n", one_line(message));
        let mut response = (status, [(CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response();
        let more = match status {
            StatusCode::UNAUTHORIZED => Some((WWW_AUTHENTICATE, "Bearer")),
            StatusCode::METHOD_NOT_ALLOWED => Some((ALLOW, "GET, HEAD")),
            _ => None,
        };
        if let Some((name, value)) = more {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// Middleware that passes on authorized read requests and rejects all others.
pub(super) async fn admit(State(door): State<Arc<Door>>, mut request: Request, next: Next) -> Response {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let message = "this listener is read-only".to_owned();
        return Closed(StatusCode::METHOD_NOT_ALLOWED, message).into_response();
    }
    // Health checks need no token, because load balancers have none.
    if matches!(request.uri().path(), "/livez" | "/readyz") {
        return next.run(request).await;
    }
    let token = bearer(request.headers()).map(str::to_owned);
    let (who, expires) = match door.recognize(token.as_deref()).await {
        Ok(known) => known,
        Err(closed) => return closed.into_response(),
    };
    if let Err(closed) = may(&who, request.uri().path()) {
        return closed.into_response();
    }
    tracing::debug!(person = who.name, path = request.uri().path(), "request from a signed-in user");
    request.headers_mut().remove(AUTHORIZATION);
    request.extensions_mut().insert(who);
    ending(next.run(request).await, expires)
}

/// Checks that the user's role allows the path.
fn may(who: &SignedIn, path: &str) -> Result<(), Closed> {
    if path == "/api/v1/backup" && who.role != Role::Administrator {
        let message = "only members of an administrator group may download a backup";
        return Err(Closed(StatusCode::FORBIDDEN, message.to_owned()));
    }
    Ok(())
}

/// Returns the bearer token of a request.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Ends a server-sent event stream when the token expires.
fn ending(response: Response, expires: Millis) -> Response {
    let kind = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if !kind.is_some_and(|kind| kind.starts_with("text/event-stream")) {
        return response;
    }
    let left = Duration::from_millis(expires.since(clock::now()));
    response.map(|body| Body::from_stream(body.into_data_stream().take_until(tokio::time::sleep(left))))
}

impl Door {
    /// Verifies a token. Returns the user and the token's expiry time.
    pub(super) async fn recognize(&self, token: Option<&str>) -> Result<(SignedIn, Millis), Closed> {
        let text = token.ok_or_else(|| {
            Closed::unauthorized("sign in first: this request needs the header `Authorization: Bearer TOKEN`")
        })?;
        let token = Person::read(text).map_err(Closed::unauthorized)?;
        let keys = self.issuers.keys(&self.source, |keys| token.is_of(keys)).await.map_err(|_| {
            let message =
                "this server cannot fetch the keys of the configured issuer at the moment (see the server log)";
            Closed(StatusCode::SERVICE_UNAVAILABLE, message.to_owned())
        })?;
        let expected = ExpectedPerson {
            issuer: &self.config.issuer,
            audience: &self.config.audience,
            groups: &self.config.groups_claim,
            now: clock::now(),
        };
        let person = token.person(&keys, &expected).map_err(|refusal| match refusal {
            // Signing in again would not help.
            PersonRefusal::GroupsOverage(_) => Closed(StatusCode::FORBIDDEN, refusal.to_string()),
            _ => Closed::unauthorized(refusal),
        })?;
        let role = self.config.role(&person.groups).ok_or_else(|| {
            let message = format!("{} is in no group with read access", person.name);
            Closed(StatusCode::FORBIDDEN, message)
        })?;
        Ok((SignedIn { name: person.name, role }, person.expires))
    }
}

impl Config {
    /// Returns the highest role that a user's groups grant.
    pub(super) fn role(&self, groups: &[String]) -> Option<Role> {
        let is_among = |allowed: &[String]| groups.iter().any(|g| !g.is_empty() && allowed.contains(g));
        match () {
            () if is_among(&self.administrators) => Some(Role::Administrator),
            () if is_among(&self.readers) => Some(Role::Reader),
            () => None,
        }
    }
}
