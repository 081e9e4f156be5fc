//! The gRPC client of `Config.Watch`. The generated client would decode all imports of a delta at once.

use crate::config::encoded::{SplitDelta, next_field};
use bytes::{Buf, Bytes};
use http::uri::PathAndQuery;
use prost::{DecodeError, Message};
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_reply::Kind;
use sealane_proto::summary::v1::Ask;
use tokio_stream::Stream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

const WATCH_PATH: &str = "/sealane.agent.v1.Config/Watch";
/// The field number of `ProxyReply.delta`.
const DELTA_FIELD: u32 = 2;
/// The size limit of a delta. It must fit a full delta with many imports.
const MAX_MESSAGE_SIZE: usize = 64 * 1024 * 1024;

/// A `ProxyReply`.
#[derive(Debug)]
pub(super) enum Reply {
    Welcome(Box<wire::ProxyWelcome>),
    Delta(Box<SplitDelta>),
    Ask(Box<Ask>),
    Advice(wire::HealthAdvice),
    Unknown,
}

impl Reply {
    fn decode(mut message: Bytes) -> Result<Self, DecodeError> {
        let mut other = wire::ProxyReply::default();
        if let Some(delta) = next_field(&mut message, DELTA_FIELD, &mut other)? {
            return Ok(Reply::Delta(Box::new(SplitDelta::decode(delta)?)));
        }
        Ok(match other.kind {
            Some(Kind::Welcome(welcome)) => Reply::Welcome(Box::new(welcome)),
            Some(Kind::Ask(ask)) => Reply::Ask(Box::new(ask)),
            Some(Kind::Advice(advice)) => Reply::Advice(advice),
            Some(Kind::Delta(_)) | None => Reply::Unknown,
        })
    }
}

/// Opens the config stream.
pub(super) async fn watch(
    channel: Channel,
    requests: impl Stream<Item = wire::ProxyRequest> + Send + 'static,
) -> Result<Streaming<Reply>, Status> {
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(MAX_MESSAGE_SIZE);
    client.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    let path = PathAndQuery::from_static(WATCH_PATH);
    Ok(client.streaming(Request::new(requests), path, WatchCodec).await?.into_inner())
}

struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = wire::ProxyRequest;
    type Decode = Reply;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        WatchCodec
    }

    fn decoder(&mut self) -> Self {
        WatchCodec
    }
}

impl Encoder for WatchCodec {
    type Item = wire::ProxyRequest;
    type Error = Status;

    fn encode(&mut self, request: wire::ProxyRequest, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        request.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for WatchCodec {
    type Item = Reply;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Reply>, Status> {
        let message = buffer.copy_to_bytes(buffer.remaining());
        Reply::decode(message).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
