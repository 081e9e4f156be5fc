//! Finds out whether the API server serves a kind, and in which version.

use super::recovery::ListWatchError;
use super::request::list;
use crate::kubernetes::partial_object::SlimObject;
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use sealane_agent_k8s::API_REQUEST_TIMEOUT;
use sealane_core::kind::Kind;
use tokio::time::timeout;

/// Whether the agent can read a kind.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Availability {
    /// It can, at the API path with this index.
    At(usize),
    NotServed,
    Forbidden,
    /// The API server failed, or did not respond.
    Unknown,
}

/// Finds the first of `paths` that the API server lists. Reads only the status code, so that a missing kind logs nothing.
pub(super) async fn probe(client: &Client, paths: &[String]) -> Availability {
    for (index, path) in paths.iter().enumerate() {
        let Ok(request) = Request::new(path).list(&ListParams::default().limit(1)) else { continue };
        let response = timeout(API_REQUEST_TIMEOUT, client.send(request.map(Into::into))).await;
        match response.ok().and_then(Result::ok).map(|response| response.status().as_u16()) {
            Some(200) => return Availability::At(index),
            Some(403) => return Availability::Forbidden,
            Some(404) => {}
            _ => return Availability::Unknown,
        }
    }
    Availability::NotServed
}

/// Whether the API server says that it does not serve a kind of policy. On other errors the list reports the cause.
///
/// A starting server has a kind's objects before discovery lists the kind, so a list is tried too. An agent that ran without
/// access policies would allow every caller.
pub(super) async fn is_not_served<T: SlimObject>(client: &Client, path: &str) -> bool {
    if !matches!(T::KIND, Kind::AccessPolicy | Kind::EgressPolicy) {
        return false;
    }
    let group = T::KIND.api_version(T::KIND.versions()[0]);
    let is_unnamed = match timeout(API_REQUEST_TIMEOUT, client.list_api_group_resources(&group)).await {
        Ok(Ok(discovered)) => !discovered.resources.iter().any(|resource| resource.name == T::KIND.plural()),
        Ok(Err(error)) => ListWatchError::of(&error) == ListWatchError::NotFound,
        Err(_) => false,
    };
    if !is_unnamed {
        return false;
    }
    let one = ListParams { limit: Some(1), ..ListParams::default() };
    match timeout(API_REQUEST_TIMEOUT, list::<T>(client.clone(), path, one)).await {
        Ok(Err(error)) => {
            matches!(ListWatchError::of(&error), ListWatchError::NotFound | ListWatchError::Forbidden(_))
        }
        Ok(Ok(_)) | Err(_) => false,
    }
}
