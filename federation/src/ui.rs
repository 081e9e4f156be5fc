//! The web UI: pages for people, rendered here from what the status API answers.
//!
//! Law: it only reads; a change is a command that a page shows for copying. Every view has a URL, and needs no script: one script
//! fetches a page again when something changed. Nothing comes from elsewhere. What users wrote stays text: the templates escape it,
//! and `api_client` made it visible before.

mod api_client;
mod assets;
mod cluster;
mod components;
mod history;
mod layout;
mod overview;
mod problem_help;
mod problems;
mod service;
mod services;
mod topology_map;
mod trust;
mod what_if;

use crate::context::Serving;
use crate::rest::Who;
use api_client::{Pages, Refusal};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

/// The pages below /ui/, and `api` for everything else.
pub(crate) fn router(serving: Serving, api: Router) -> Router {
    let pages = Router::new()
        .route("/ui/", get(overview::page))
        .route("/ui/problems", get(problems::page))
        .route("/ui/problems/{code}", get(problem_help::page))
        .route("/ui/services", get(services::page))
        .route("/ui/services/{namespace}/{name}", get(service::page))
        .route("/ui/clusters/{name}", get(cluster::page))
        .route("/ui/trust", get(trust::page))
        .route("/ui/history", get(history::page))
        .route("/ui/what-if", get(what_if::page))
        .route("/ui/{*rest}", get(|| async { Refusal::new(StatusCode::NOT_FOUND, "There is no such page.") }))
        .route_layer(middleware::from_fn_with_state(serving, authorize));
    Router::new()
        .route("/", get(|| async { Redirect::temporary("/ui/") }))
        .route("/ui", get(|| async { Redirect::permanent("/ui/") }))
        .merge(assets::router())
        .merge(pages)
        .with_state(Pages::new(api.clone()))
        .fallback_service(api)
}

async fn authorize(State(serving): State<Serving>, request: Request, next: Next) -> Response {
    if Who::of(&serving, request.extensions()).is_some() {
        return next.run(request).await;
    }
    let message = "This needs the certificate of an administrator or a reader, which browsers rarely have: run `sealane ui`, which \
                   opens these pages with yours.";
    Refusal::new(StatusCode::FORBIDDEN, message).into_response()
}

#[cfg(test)]
mod tests;
