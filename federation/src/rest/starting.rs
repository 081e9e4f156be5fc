//! The status API of a server that is still starting. It serves no data, and so authenticates nobody.

use super::{ApiErrorResponse, livez};
use crate::replication::peers::STARTING_HEADER;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use sealane_api::ErrorCode;
use sealane_federation_consensus::status::RaftStatus;
use std::fmt;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// What a starting server is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartupPhase {
    LoadingState,
    ReplayingLog { entries_left: u64 },
}

impl fmt::Display for StartupPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartupPhase::LoadingState => f.write_str("loading its state from disk"),
            StartupPhase::ReplayingLog { entries_left } => {
                write!(f, "replaying its raft log, with {entries_left} entries left")
            }
        }
    }
}

/// Tracks a server's start. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct StartupProgress(Arc<OnceLock<watch::Receiver<RaftStatus>>>);

impl StartupProgress {
    pub(crate) fn on_replica_opened(&self, status: watch::Receiver<RaftStatus>) {
        self.0.get_or_init(|| status);
    }

    pub(crate) fn phase(&self) -> StartupPhase {
        let entries_left = self.0.get().map_or(0, |status| {
            let raft = status.borrow();
            raft.commit.saturating_sub(raft.applied)
        });
        if entries_left == 0 {
            StartupPhase::LoadingState
        } else {
            StartupPhase::ReplayingLog { entries_left }
        }
    }
}

impl fmt::Display for StartupProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this server is starting: it is {}", self.phase())
    }
}

/// `/livez` succeeds, because a restart would only begin the same work again. Everything else is unavailable.
pub(crate) fn router(progress: StartupProgress) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .fallback(unavailable)
        .with_state(progress)
}

async fn readyz(State(progress): State<StartupProgress>) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, [(STARTING_HEADER, "true")], format!("{progress}\n")).into_response()
}

async fn unavailable(State(progress): State<StartupProgress>) -> ApiErrorResponse {
    let message = format!("{progress}. `sealane status --wait` waits for it");
    ApiErrorResponse(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable, message)
}
