//! Authenticates API callers by their client certificate, or by their sign-in token on the web listener.

use super::ApiErrorResponse;
use crate::context::ServerContext;
use crate::web::{SignedInUser, WebUserRole};
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{Extensions, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use sealane_api::ErrorCode;
use sealane_core::identity::Principal;
use sealane_core::time::Millis;
use sealane_federation_ui::Authenticator;
use sealane_runtime::acceptor::PeerIdentity;
use std::sync::Arc;

/// An authorized API caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ApiCaller {
    /// An administrator's name, and their certificate expiry if they used a certificate.
    Administrator(String, Option<Millis>),
    /// A read-only user.
    Reader,
}

impl ApiCaller {
    /// Identifies the caller from the request's extensions.
    fn of(serving: &ServerContext, request: &Extensions) -> Result<Self, ApiErrorResponse> {
        if let Some(person) = request.get::<SignedInUser>() {
            return Ok(match person.role {
                WebUserRole::Administrator => ApiCaller::Administrator(person.name.clone(), None),
                WebUserRole::Reader => ApiCaller::Reader,
            });
        }
        let no_user =
            || forbidden("this request requires the client certificate of an administrator or a reader");
        let verified = request.get::<PeerIdentity>().and_then(PeerIdentity::verified).ok_or_else(no_user)?;
        serving.check_user_not_revoked(verified).map_err(|message| forbidden(&message))?;
        match verified.spiffe_id.principal(&serving.trust_domain).ok_or_else(no_user)? {
            Principal::Admin(name) => {
                Ok(ApiCaller::Administrator(name.to_string(), Some(verified.not_after)))
            }
            Principal::Reader(_) => Ok(ApiCaller::Reader),
            Principal::Agent(_) | Principal::Server(_) => Err(no_user()),
        }
    }

    /// An administrator's name and certificate expiry.
    pub(super) fn certificate(self) -> Option<(String, Millis)> {
        match self {
            ApiCaller::Administrator(name, end) => Some((name, end?)),
            ApiCaller::Reader => None,
        }
    }
}

fn forbidden(message: &str) -> ApiErrorResponse {
    ApiErrorResponse(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message.to_owned())
}

impl FromRequestParts<ServerContext> for ApiCaller {
    type Rejection = ApiErrorResponse;

    async fn from_request_parts(
        parts: &mut Parts,
        serving: &ServerContext,
    ) -> Result<Self, ApiErrorResponse> {
        ApiCaller::of(serving, &parts.extensions)
    }
}

/// Middleware that admits only administrators and readers.
pub(super) async fn authorize(
    State(serving): State<ServerContext>,
    caller: ApiCaller,
    request: Request,
    next: Next,
) -> Response {
    if let Some((name, end)) = caller.certificate() {
        serving.metrics.record_admin_request(&name, end);
    }
    next.run(request).await
}

/// An extractor that requires an administrator, and holds their name.
pub(super) struct Administrator(pub(super) String);

impl FromRequestParts<ServerContext> for Administrator {
    type Rejection = ApiErrorResponse;

    async fn from_request_parts(
        parts: &mut Parts,
        serving: &ServerContext,
    ) -> Result<Self, ApiErrorResponse> {
        match ApiCaller::from_request_parts(parts, serving).await? {
            ApiCaller::Administrator(name, _) => Ok(Administrator(name)),
            ApiCaller::Reader => {
                Err(forbidden("only administrators may do this, and you have read-only access"))
            }
        }
    }
}

/// Lets administrators and readers see the web UI.
pub(crate) fn ui_authenticator(serving: ServerContext) -> Authenticator {
    Arc::new(move |request: &Extensions| {
        ApiCaller::of(&serving, request).ok()?;
        // Copy only the caller's identity, not the router's extensions for this request.
        let mut caller = Extensions::new();
        if let Some(peer) = request.get::<PeerIdentity>() {
            caller.insert(peer.clone());
        }
        if let Some(person) = request.get::<SignedInUser>() {
            caller.insert(person.clone());
        }
        Some(caller)
    })
}
