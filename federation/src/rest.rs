//! The status API: what the federation knows, as JSON over HTTPS. It changes nothing.
//!
//! Law: an answer is a projection of the state and of what this server measured; it decides nothing, and explanations
//! come from the same `compute` as the views. Every answer says how current it is; a server without a leader answers
//! from what it has and says so. All but /livez and /readyz are for administrators and readers.
//! What released programs ask for is answered as ever: parts, filters and tags are for who asks for them.

mod ask;
mod auth;
mod backup;
mod cluster;
mod etag;
mod events;
mod explain;
mod history;
mod introspection;
mod openapi;
mod pagination;
pub(crate) mod problems;
mod service;
mod status;
mod traffic;
mod trust;
mod unknown_params;
mod what_if;

pub(crate) use auth::{Who, ui_authenticator};
pub use backup::BACKUPS;
pub use openapi::document;

use crate::context::Serving;
use axum::extract::{FromRequestParts, Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router, middleware};
use sealane_api::{ApiError, ErrorCode, Freshness};
use sealane_core::state::State as Facts;
use sealane_core::text::visible;
use sealane_core::time::Millis;
use sealane_federation_consensus::status::RaftStatus;
use sealane_trust::clock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

/// How long a consistent read may wait for a leader.
const CONSISTENT: Duration = Duration::from_secs(5);

/// Readings at a time: views are computed on threads of their own, and streams come first.
pub const READS: usize = 8;
/// How long a reading may wait for its turn.
const TURN: Duration = Duration::from_secs(2);

/// The routes.
pub fn router(serving: Serving) -> Router {
    let api = Router::new()
        .route("/status", get(status::status))
        .route("/problems", get(problems::problems))
        .route("/servers", get(status::servers))
        .route("/clusters", get(cluster::clusters))
        .route("/clusters/{name}", get(cluster::cluster))
        .route("/services", get(service::services))
        .route("/services/{namespace}/{name}", get(service::service))
        .route("/services/{namespace}/{name}/endpoints", get(service::endpoints))
        .route("/explain/{namespace}/{name}", get(explain::explain))
        .route("/history", get(history::history))
        .route("/what-if", get(what_if::down).post(what_if::suppose))
        .route("/traffic", get(traffic::traffic))
        .route("/trust", get(trust::trust))
        .route("/backup", get(backup::backup))
        .route("/events", get(events::events).layer(Extension(events::Feed::default())))
        .route("/ask/{cluster}", post(ask::ask))
        .route("/log", get(introspection::log))
        .route("/metrics", get(introspection::metrics))
        .route("/openapi.json", get(openapi::openapi))
        .route_layer(middleware::from_fn(etag::unless_held))
        .route_layer(middleware::from_fn(unknown_params::warn))
        .route_layer(middleware::from_fn_with_state(serving.clone(), auth::authorize));
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .nest("/api/v1", api)
        .fallback(|| async { Refused::not_found("there is nothing at this path; see /api/v1/openapi.json") })
        .method_not_allowed_fallback(|| async {
            Refused(
                StatusCode::METHOD_NOT_ALLOWED,
                ErrorCode::MethodNotAllowed,
                "this path does not take this method; see /api/v1/openapi.json".into(),
            )
        })
        .with_state(serving)
}

/// An answer. Agents wrote parts of it, and whoever asks with curl reads it in a terminal.
#[derive(Debug)]
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let answer = |text: String| {
            let kept = [(ETAG, etag::of(&text)), (CACHE_CONTROL, etag::KEPT.to_owned())];
            (kept, [(CONTENT_TYPE, JSON)], text).into_response()
        };
        encoded(&self.0).map_or_else(IntoResponse::into_response, answer)
    }
}

const JSON: &str = "application/json";

fn encoded(answer: &impl Serialize) -> Result<String, StatusCode> {
    serde_json::to_string(answer).map(visible).map_err(|error| {
        tracing::error!(%error, "cannot encode an answer");
        StatusCode::INTERNAL_SERVER_ERROR
    })
}

/// An error as it is answered.
#[derive(Debug)]
pub(crate) struct Refused(StatusCode, ErrorCode, String);

impl Refused {
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Refused(StatusCode::NOT_FOUND, ErrorCode::NotFound, message.into())
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Refused(StatusCode::BAD_REQUEST, ErrorCode::Invalid, message.into())
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let Refused(status, code, message) = self;
        let answer = |text: String| (status, [(CONTENT_TYPE, JSON)], text).into_response();
        encoded(&ApiError { code, message }).map_or_else(IntoResponse::into_response, answer)
    }
}

/// It runs.
#[utoipa::path(get, path = "/livez", tag = "probes", security(()),
    responses((status = 200, body = String, content_type = "text/plain")))]
async fn livez() -> &'static str {
    "ok\n"
}

/// It has a leader and a federation, so that writes and current reads pass.
#[utoipa::path(get, path = "/readyz", tag = "probes", security(()),
    responses((status = 200, body = String, content_type = "text/plain"),
              (status = 503, body = String, content_type = "text/plain", description = "Why not, as a sentence")))]
async fn readyz(State(serving): State<Serving>) -> Response {
    let raft = serving.replica.status().borrow().clone();
    let reason = if raft.full.is_some() {
        "the disk of this server is full: make room on it, and the server goes on by itself"
    } else if raft.is_stalled() {
        "the raft loop of this server makes no progress: its disk may be slow"
    } else if raft.leader.is_none() {
        "there is no leader: a majority of the servers must run and reach each other. The log says which ones this server \
         cannot reach"
    } else if !serving.replica.state().1.state.is_founded() {
        "this server has not received the state of the federation yet"
    } else {
        return "ok\n".into_response();
    };
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
}

#[derive(Debug, Deserialize)]
struct Consistency {
    #[serde(default)]
    consistent: bool,
}

/// What a read is answered from: one state, and how current it is.
pub(crate) struct Reading {
    pub(crate) serving: Serving,
    pub(crate) facts: Facts,
    pub(crate) raft: RaftStatus,
    pub(crate) freshness: Freshness,
    _turn: OwnedSemaphorePermit,
}

impl Reading {
    /// Makes an answer that takes a while, away from the threads that serve streams.
    pub(crate) async fn compute<T: Send + 'static>(
        self,
        answer: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<(T, Freshness), Refused> {
        let computed = tokio::task::spawn_blocking(move || (answer(&self), self.freshness.clone())).await;
        computed.map_err(|error| {
            tracing::error!(%error, "cannot build an answer");
            let message =
                "the server could not build its answer: this is a defect in Sealane, please report it"
                    .to_owned();
            Refused(StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Internal, message)
        })
    }

    /// Waits for its turn, and takes the state as it is then. A request with a body has its whole body before: whoever sends that
    /// slowly would keep the turn from others.
    async fn begin(serving: &Serving, uri: &Uri) -> Result<Self, Refused> {
        let Query(asked) = Query::<Consistency>::try_from_uri(uri)
            .map_err(|_| Refused::invalid("consistent: must be true or false"))?;
        if asked.consistent {
            serving.replica.read_index(Instant::now() + CONSISTENT).await.map_err(|e| {
                Refused(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable, e.to_string())
            })?;
        }
        let busy = || {
            let message = format!("it answers {READS} requests at a time, and too many others wait");
            Refused(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, message)
        };
        let turn = timeout(TURN, Arc::clone(&serving.reads).acquire_owned()).await;
        let turn = turn.ok().and_then(Result::ok).ok_or_else(busy)?;
        let serving = serving.clone();
        let (facts, raft) = (serving.state(), serving.replica.status().borrow().clone());
        let leader = raft.leader.map(|id| id.0);
        let age_ms = serving.leasing.current().map(|at| clock::millis(at.elapsed()));
        let freshness = Freshness { revision: facts.meta.revision.to_string(), age_ms, leader };
        Ok(Reading { serving, facts, raft, freshness, _turn: turn })
    }

    /// The time of the log, or this server's clock where it is later: for ages of what the log dates.
    pub(crate) fn now(&self) -> Millis {
        self.facts.meta.now.max(clock::now())
    }
}

impl FromRequestParts<Serving> for Reading {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, serving: &Serving) -> Result<Self, Refused> {
        Reading::begin(serving, &parts.uri).await
    }
}

pub(crate) fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

pub(crate) fn locality(of: &sealane_core::model::endpoint::Locality) -> sealane_api::Locality {
    let text = |name: &Option<sealane_core::name::TopologyName>| name.as_ref().map(ToString::to_string);
    sealane_api::Locality { region: text(&of.region), zone: text(&of.zone) }
}

#[cfg(test)]
mod tests;
