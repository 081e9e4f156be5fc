//! The messages of gRPC's standard health check, for application probes and test calls.

use bytes::Bytes;
use http::{Request, header};
use http_body_util::Full;
use prost::Message;
use std::fmt::Display;

pub(crate) const CHECK_PATH: &str = "/grpc.health.v1.Health/Check";

/// The request of `grpc.health.v1`.
#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

/// The response of `grpc.health.v1`.
#[derive(Clone, PartialEq, Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// The status of a healthy service.
pub(crate) const SERVING: i32 = 1;

/// The check of one service; of the whole server if `service` is empty.
pub(crate) fn request(authority: impl Display, service: String) -> http::Result<Request<Full<Bytes>>> {
    Request::post(format!("http://{authority}{CHECK_PATH}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .body(Full::new(framed(&HealthCheckRequest { service })))
}

/// Frames a gRPC message: uncompressed, with a length prefix.
fn framed(message: &HealthCheckRequest) -> Bytes {
    let message = message.encode_to_vec();
    // The gRPC request is built from a command-line argument, so its length fits in 32 bits.
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[0u8][..], &length, &message].concat().into()
}

/// The status in a response; `None` if there is none, as for an unknown service.
pub(crate) fn serving_status(answer: &[u8]) -> Option<i32> {
    let (_, message) = answer.split_at_checked(5)?;
    HealthCheckResponse::decode(message).ok().map(|response| response.status)
}
