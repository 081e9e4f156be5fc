//! Sends the copy of an HTTP/2 request to a mirror, in one attempt, and discards the response.

use super::ClientPools;
use super::body::sidecar_error;
use super::exchange::report_broken;
use crate::dispatch::Dispatch;
use crate::event::RequestEvent;
use crate::frame_size::{FrameSizer, StreamClosed};
use crate::grpc::grpc_status;
use crate::limits::Limits;
use crate::mirror::MirrorReceiver;
use crate::pool::http2::CheckoutError;
use crate::steps::{self, report};
use bytes::Bytes;
use h2::SendStream;
use h2::client::ResponseFuture;
use http::Request;
use std::future::{pending, poll_fn};
use std::task::{Poll, ready};

/// `None` if there is no complete response.
pub(crate) async fn forward_mirror(
    head: Request<()>,
    copy: &MirrorReceiver,
    limits: &Limits,
    mut dispatch: impl Dispatch,
) -> Option<()> {
    let (picked, mut opening) = (steps::pick(&mut dispatch).ok()?, None);
    let (pools, selector) = (ClientPools::shared(*limits), dispatch.selector());
    let checkout = poll_fn(move |cx| pools.poll_checkout(selector, &picked, &mut opening, cx));
    let mut permit = match checkout.await {
        Ok(permit) => permit,
        Err(CheckoutError::Final(error) | CheckoutError::Refused(error)) => {
            report(&mut dispatch, RequestEvent::Aborted(&error));
            return None;
        }
    };
    let is_empty = copy.is_end_of_stream();
    let (response, mut send) = permit.send(head, is_empty).ok()?;
    let sending = async {
        if !is_empty {
            // If the application stops reading, its response shows the result.
            send_body(copy, &mut send).await;
        }
        pending().await
    };
    let received = tokio::select! {
        received = discard_response(response, &mut dispatch) => received,
        () = sending => return None,
    };
    received.inspect_err(|error| report_broken(&mut dispatch, error)).ok()?;
    permit.record_end();
    Some(())
}

async fn send_body(copy: &MirrorReceiver, send: &mut SendStream<Bytes>) -> Option<()> {
    let mut sizer = FrameSizer::new();
    loop {
        let next = poll_fn(|cx| match ready!(copy.poll_backlog(cx)) {
            0 => Poll::Ready(Ok::<_, StreamClosed>(None)),
            queued => copy.poll_data(ready!(sizer.poll_length(send, queued, cx))?, cx).map(Ok),
        });
        let Some(data) = next.await.ok()? else { break };
        if copy.is_end_of_stream() {
            return send.send_data(data, true).ok();
        }
        send.send_data(data, false).ok()?;
    }
    match copy.take_trailers() {
        Some(trailers) => send.send_trailers(trailers).ok(),
        None => send.send_data(Bytes::new(), true).ok(),
    }
}

async fn discard_response(response: ResponseFuture, dispatch: &mut impl Dispatch) -> Result<(), h2::Error> {
    let (head, mut body) = response.await?.into_parts();
    if let Some(event) = sidecar_error(&head.headers, head.status.as_u16(), grpc_status(&head.headers)) {
        report(dispatch, event);
    }
    report(dispatch, RequestEvent::Response(head.status.as_u16()));
    while let Some(data) = body.data().await {
        body.flow_control().release_capacity(data?.len())?;
    }
    if let Some(status) = grpc_status(&body.trailers().await?.unwrap_or(head.headers)) {
        report(dispatch, RequestEvent::GrpcStatus(status));
    }
    report(dispatch, RequestEvent::ResponseEnd);
    Ok(())
}
