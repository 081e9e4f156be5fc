//! Sends a unary gRPC subrequest over a shared connection.

use super::ClientPools;
use super::exchange::{report_broken, reset_reason, upstream_error};
use crate::dispatch::Dispatch;
use crate::error::ProxyError;
use crate::event::{AttemptFailure, RequestEvent};
use crate::grpc::grpc_status;
use crate::limits::Limits;
use crate::pool::http2::{CheckoutError, StreamPermit};
use crate::proxy_status::ProxyStatus;
use crate::steps::{self, report};
use crate::subrequest::{ResponseBuffer, Subresponse, check_proxy_status};
use bytes::Bytes;
use h2::{Reason, RecvStream};
use http::{Request, Response};
use std::future::poll_fn;

/// The endpoint selector limits the number of attempts.
pub(crate) async fn send(
    head: &Request<()>,
    body: &Bytes,
    limits: Limits,
    dispatch: &mut impl Dispatch,
) -> Result<Subresponse, ProxyError> {
    loop {
        let mut permit = checkout(limits, dispatch).await?;
        report(dispatch, RequestEvent::Sent { round_trip: permit.round_trip() });
        let error = match call(&mut permit, head.clone(), body.clone()).await {
            Ok(response) => {
                return read_response(response, &limits, dispatch).await.inspect(|_| permit.record_end());
            }
            Err(error) => error,
        };
        permit.record_end();
        if !error.is_reset() {
            permit.retire_connection();
        }
        if reset_reason(&error) == Some(Reason::REFUSED_STREAM) {
            report(dispatch, RequestEvent::Failed(AttemptFailure::Refused(&upstream_error(&error))));
        } else if error.is_go_away() && error.is_remote() || error.is_io() && permit.is_reused {
            report(dispatch, RequestEvent::Failed(AttemptFailure::Stale));
        } else {
            report_broken(dispatch, &error);
            return Err(upstream_error(&error));
        }
        report(dispatch, RequestEvent::Resent);
    }
}

/// Picks endpoints until one has a free stream.
async fn checkout(limits: Limits, dispatch: &mut impl Dispatch) -> Result<StreamPermit, ProxyError> {
    loop {
        let (picked, mut opening) = (steps::pick(dispatch)?, None);
        let (pools, selector) = (ClientPools::shared(limits), dispatch.selector());
        let checkout = poll_fn(move |cx| pools.poll_checkout(selector, &picked, &mut opening, cx)).await;
        match checkout {
            Ok(permit) => return Ok(permit),
            Err(CheckoutError::Final(error)) => return Err(error),
            Err(CheckoutError::Refused(error)) => {
                report(dispatch, RequestEvent::Failed(AttemptFailure::Refused(&error)));
                report(dispatch, RequestEvent::Resent);
            }
        }
    }
}

async fn call(
    permit: &mut StreamPermit,
    head: Request<()>,
    body: Bytes,
) -> Result<Response<RecvStream>, h2::Error> {
    let (response, mut send) = permit.send(head, false)?;
    // If the stream has ended already, the response has the cause.
    let _ = send.send_data(body, true);
    response.await
}

async fn read_response(
    response: Response<RecvStream>,
    limits: &Limits,
    dispatch: &mut impl Dispatch,
) -> Result<Subresponse, ProxyError> {
    let (head, mut body) = response.into_parts();
    let (status, broken) = (head.status.as_u16(), |error| upstream_error(&error));
    report(dispatch, RequestEvent::Response(status));
    check_proxy_status(ProxyStatus::of_http2(&head.headers, status, grpc_status(&head.headers)))?;
    let mut buffer = ResponseBuffer::new(limits);
    while let Some(data) = body.data().await.transpose().map_err(broken)? {
        buffer.append(&data)?;
        body.flow_control().release_capacity(data.len()).map_err(broken)?;
    }
    let grpc_status = grpc_status(&body.trailers().await.map_err(broken)?.unwrap_or(head.headers));
    if let Some(status) = grpc_status {
        report(dispatch, RequestEvent::GrpcStatus(status));
    }
    report(dispatch, RequestEvent::ResponseEnd);
    Ok(Subresponse { status, grpc_status, head: Vec::new(), body: buffer.bytes.into() })
}
