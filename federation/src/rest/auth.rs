//! Authenticates API callers by their client certificate, or by their sign-in token on the web listener.

use super::Refused;
use crate::context::Serving;
use crate::web::{Role, SignedIn};
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{Extensions, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use sealane_api::ErrorCode;
use sealane_core::identity::Principal;
use sealane_core::time::Millis;
use sealane_federation_ui::Authenticator;
use sealane_runtime::acceptor::Peer;
use std::sync::Arc;

/// An authorized API caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Who {
    /// An administrator's name, and their certificate expiry if they used a certificate.
    Administrator(String, Option<Millis>),
    /// A read-only user.
    Reader,
}

impl Who {
    /// Identifies the caller from the request's extensions.
    pub(crate) fn of(serving: &Serving, request: &Extensions) -> Option<Self> {
        if let Some(person) = request.get::<SignedIn>() {
            return Some(match person.role {
                Role::Administrator => Who::Administrator(person.name.clone(), None),
                Role::Reader => Who::Reader,
            });
        }
        let verified = request.get::<Peer>()?.verified()?;
        match verified.spiffe_id.principal(&serving.trust_domain)? {
            Principal::Admin(name) => Some(Who::Administrator(name.to_string(), Some(verified.not_after))),
            Principal::Reader(_) => Some(Who::Reader),
            Principal::Agent(_) | Principal::Server(_) => None,
        }
    }

    /// An administrator's name and certificate expiry.
    pub(super) fn certificate(self) -> Option<(String, Millis)> {
        match self {
            Who::Administrator(name, end) => Some((name, end?)),
            Who::Reader => None,
        }
    }
}

fn forbidden(message: &str) -> Refused {
    Refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message.to_owned())
}

impl FromRequestParts<Serving> for Who {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, serving: &Serving) -> Result<Self, Refused> {
        let message = "this request requires the client certificate of an administrator or a reader";
        Who::of(serving, &parts.extensions).ok_or_else(|| forbidden(message))
    }
}

/// Middleware that admits only administrators and readers.
pub(super) async fn authorize(
    State(serving): State<Serving>,
    who: Who,
    request: Request,
    next: Next,
) -> Response {
    if let Some((name, end)) = who.certificate() {
        serving.metrics.asked_by(&name, end);
    }
    next.run(request).await
}

/// An extractor that requires an administrator, and holds their name.
pub(super) struct Administrator(pub(super) String);

impl FromRequestParts<Serving> for Administrator {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, serving: &Serving) -> Result<Self, Refused> {
        match Who::from_request_parts(parts, serving).await? {
            Who::Administrator(name, _) => Ok(Administrator(name)),
            Who::Reader => Err(forbidden("only administrators may do this, and you have read-only access")),
        }
    }
}

/// Lets administrators and readers see the web UI.
pub(crate) fn ui_authenticator(serving: Serving) -> Authenticator {
    Arc::new(move |request: &Extensions| {
        Who::of(&serving, request)?;
        // Copy only the caller's identity, not the router's extensions for this request.
        let mut who = Extensions::new();
        if let Some(peer) = request.get::<Peer>() {
            who.insert(peer.clone());
        }
        if let Some(person) = request.get::<SignedIn>() {
            who.insert(person.clone());
        }
        Some(who)
    })
}
