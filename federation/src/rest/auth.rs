//! Who asks: by the certificate of the connection, or by the token with which they signed in at the listener for teams.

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

/// Somebody who may ask. Whoever may not, is none of these.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Who {
    /// An administrator: their name, and the end of their certificate, if they have one.
    Administrator(String, Option<Millis>),
    /// Somebody who may only read.
    Reader,
}

impl Who {
    /// By what is known of a request.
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

    /// The name of an administrator, and the end of the certificate that they have to renew.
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
        let message = "this needs the client certificate of an administrator or a reader";
        Who::of(serving, &parts.extensions).ok_or_else(|| forbidden(message))
    }
}

/// Lets administrators and readers ask.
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

/// An administrator, by name.
pub(super) struct Administrator(pub(super) String);

impl FromRequestParts<Serving> for Administrator {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, serving: &Serving) -> Result<Self, Refused> {
        match Who::from_request_parts(parts, serving).await? {
            Who::Administrator(name, _) => Ok(Administrator(name)),
            Who::Reader => Err(forbidden("only administrators may do this, and you may only read")),
        }
    }
}

/// Lets administrators and readers see the web UI.
pub(crate) fn ui_authenticator(serving: Serving) -> Authenticator {
    Arc::new(move |request: &Extensions| {
        Who::of(&serving, request)?;
        // Who it is, and nothing of what the router noted about this request.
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
