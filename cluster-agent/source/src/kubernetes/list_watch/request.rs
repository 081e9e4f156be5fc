//! The list and watch requests, with the timeouts of a watch.

use super::recovery::ListWatchError;
use crate::kubernetes::collection::field_selector;
use crate::kubernetes::partial_object::SlimObject;
use futures::stream::{BoxStream, StreamExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Client;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::Request;
use sealane_agent_k8s::{API_REQUEST_TIMEOUT, WATCH_TIMEOUT};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::timeout;

pub(super) type RawWatchStream<T> = BoxStream<'static, kube::Result<WatchEvent<T>>>;

#[derive(Deserialize)]
pub(super) struct ObjectListPage<T> {
    pub(super) metadata: ListMeta,
    pub(super) items: Vec<T>,
}

pub(super) async fn list<T: SlimObject>(
    client: Client,
    path: &str,
    params: ListParams,
) -> kube::Result<ObjectListPage<T>> {
    let request = Request::new(path).list(&params).map_err(kube::Error::BuildRequest)?;
    client.request::<ObjectListPage<T>>(request).await
}

pub(super) async fn watch<T: SlimObject>(
    client: Client,
    path: &str,
    version: &str,
    initial: bool,
) -> Result<RawWatchStream<T>, ListWatchError> {
    let params = WatchParams {
        timeout: u32::try_from(WATCH_TIMEOUT.as_secs()).ok(),
        bookmarks: true,
        field_selector: field_selector(T::KIND),
        send_initial_events: initial,
        ..WatchParams::default()
    };
    let request = Request::new(path).watch(&params, version).map_err(kube::Error::BuildRequest);
    let request = request.map_err(|error| ListWatchError::of(&error))?;
    match timeout(API_REQUEST_TIMEOUT, client.request_events::<T>(request)).await {
        Ok(Ok(events)) => Ok(Box::pin(events)),
        Ok(Err(error)) => Err(ListWatchError::of(&error)),
        Err(_) => Err(timeout_error(API_REQUEST_TIMEOUT)),
    }
}

/// The next event. Fails if none arrives by the time the server should have ended the watch.
pub(super) async fn next<T>(events: &mut RawWatchStream<T>) -> Result<Option<WatchEvent<T>>, ListWatchError> {
    const WATCH_IDLE_TIMEOUT: Duration = WATCH_TIMEOUT.saturating_add(API_REQUEST_TIMEOUT);
    match timeout(WATCH_IDLE_TIMEOUT, events.next()).await {
        Ok(Some(Ok(event))) => Ok(Some(event)),
        Ok(Some(Err(error))) => Err(ListWatchError::of(&error)),
        Ok(None) => Ok(None),
        Err(_) => Err(timeout_error(WATCH_IDLE_TIMEOUT)),
    }
}

pub(super) fn timeout_error(span: Duration) -> ListWatchError {
    ListWatchError::Unreachable(format!("the API server has not responded for {span:?}"))
}
