//! Finds out whether the API server serves an optional kind, and in which version.

use super::recovery::ListWatchError;
use super::request::timeout_error;
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use sealane_agent_k8s::API_REQUEST_TIMEOUT;
use sealane_core::kind::{Kind, KindRequirement};
use serde::de::IgnoredAny;
use tokio::time::timeout;

/// The index of the first of `paths` at which the API server lists the kind; `None` if it does not serve the kind.
pub(super) async fn find_path(
    client: &Client,
    kind: Kind,
    paths: &[String],
) -> Result<Option<usize>, ListWatchError> {
    for (index, path) in paths.iter().enumerate() {
        match list_one(client, path).await {
            Ok(()) => return Ok(Some(index)),
            Err(ListWatchError::NotFound) => {}
            // Without permission, the API server also answers 403 for a kind that does not exist.
            Err(ListWatchError::Forbidden(_)) if is_missing_from_discovery(client, kind).await => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        }
    }
    // An agent that ran without AccessPolicies would allow every caller, so API discovery must agree. It is not enough
    // by itself: a starting server has a kind's objects before discovery names the kind.
    if kind.requirement() == Some(KindRequirement::OptionalCrd)
        && !is_missing_from_discovery(client, kind).await
    {
        return Err(ListWatchError::NotFound);
    }
    Ok(None)
}

async fn list_one(client: &Client, path: &str) -> Result<(), ListWatchError> {
    let list = async {
        let request =
            Request::new(path).list(&ListParams::default().limit(1)).map_err(kube::Error::BuildRequest)?;
        client.request::<IgnoredAny>(request).await
    };
    let response =
        timeout(API_REQUEST_TIMEOUT, list).await.map_err(|_| timeout_error(API_REQUEST_TIMEOUT))?;
    response.map(drop).map_err(|error| ListWatchError::of(&error))
}

/// Whether API discovery says that no version of a custom kind is served. A failed request says nothing.
async fn is_missing_from_discovery(client: &Client, kind: Kind) -> bool {
    if !kind.is_custom() {
        return false;
    }
    for version in kind.versions() {
        let group = kind.api_version(version);
        let is_missing = match timeout(API_REQUEST_TIMEOUT, client.list_api_group_resources(&group)).await {
            Ok(Ok(found)) => found.resources.iter().all(|resource| resource.name != kind.plural()),
            Ok(Err(error)) => ListWatchError::of(&error) == ListWatchError::NotFound,
            Err(_) => false,
        };
        if !is_missing {
            return false;
        }
    }
    true
}
