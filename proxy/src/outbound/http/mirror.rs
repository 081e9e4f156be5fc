//! Starts the task that sends the copy of a request to a mirror's backend. The copy passes no filters.

use super::HttpClient;
use super::dispatch::OutboundDispatch;
use super::selector::RequestBackend;
use crate::telemetry::requests::MirrorResult;
use sealane_http::{MirrorSender, forward_mirror, mirror_channel};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Limits the mirrored requests in flight. Further ones are dropped.
static MIRRORS: Semaphore = Semaphore::const_new(1024);

/// Starts the task of a mirror; `None` if the mirror is dropped. A test request is not mirrored.
pub(super) fn start_mirror(
    client: &HttpClient<'_>,
    client_address: IpAddr,
    backend: Option<RequestBackend>,
) -> Option<MirrorSender> {
    if client.test.is_some() {
        return None;
    }
    let HttpClient { context, from, destination, .. } = *client;
    let (Some(backend), Ok(permit)) = (backend, MIRRORS.try_acquire()) else {
        context.metrics.requests.record_mirror(MirrorResult::Dropped);
        return None;
    };
    let from = SocketAddr::new(client_address, from.port());
    let (sender, receiver) = mirror_channel(&HttpClient { from, ..client.clone() }.limits());
    let (context, destination, delegated) =
        (Arc::clone(context), destination.cloned(), client.delegated.clone());
    tokio::spawn(async move {
        let client = HttpClient::new(&context, from, destination.as_ref(), backend.service.clone());
        let client = HttpClient { delegated, ..client };
        let mut dispatch = OutboundDispatch::new(&client);
        dispatch.snapshot = None;
        dispatch.recorder.is_mirror = true;
        dispatch.selector.set_backend(Some(backend), Default::default());
        let is_answered = forward_mirror(receiver, client.limits(), dispatch).await;
        let result = if is_answered { MirrorResult::Answered } else { MirrorResult::Dropped };
        context.metrics.requests.record_mirror(result);
        drop(permit);
    });
    Some(sender)
}
