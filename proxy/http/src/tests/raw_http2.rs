//! An HTTP/2 peer that reads and writes single frames, including those that the HTTP/2 library would refuse.

use super::*;
use crate::codec::detect::HTTP2_PREFACE;
use crate::frame::{self, ACK, DATA, END_HEADERS, FRAME_HEADER_BYTES, FrameHeader, HEADERS, SETTINGS};
use crate::hpack::{FieldKind, HpackDecoder};
use crate::{FilterAction, FilterContext, FilterStage, RequestFilter, RequestPlan};
use sealane_route::matches::RouteRequest;
use std::task::Poll;

pub(super) const WINDOW_UPDATE: u8 = 8;

/// Encodes `name=value` pairs, which `|` separates. Each enters the dynamic table.
pub(super) fn block(fields: &str) -> Vec<u8> {
    let encode = |field: &str| {
        let (name, value) = field.split_once('=').unwrap();
        [&[0x40, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    fields.split('|').flat_map(encode).collect()
}

pub(super) struct RawPeer {
    pub(super) stream: DuplexStream,
    hpack: HpackDecoder,
}

impl RawPeer {
    async fn new(stream: DuplexStream, window: u32) -> Self {
        let mut peer = RawPeer { stream, hpack: HpackDecoder::for_known_fields(4096) };
        peer.send(SETTINGS, 0, 0, &[&[0, 4][..], &window.to_be_bytes()].concat()).await;
        peer.grant(0, 1 << 30).await;
        peer.next(SETTINGS).await;
        peer.send(SETTINGS, ACK, 0, &[]).await;
        peer
    }

    pub(super) async fn client(mut stream: DuplexStream, window: u32) -> Self {
        stream.write_all(HTTP2_PREFACE).await.unwrap();
        RawPeer::new(stream, window).await
    }

    pub(super) async fn server(app: &mut TestApp, window: u32) -> Self {
        RawPeer::accept(app.accept().await, window).await
    }

    pub(super) async fn accept(mut stream: DuplexStream, window: u32) -> Self {
        stream.read_exact(&mut [0; HTTP2_PREFACE.len()]).await.unwrap();
        RawPeer::new(stream, window).await
    }

    pub(super) async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.stream.write_all(&frame::encode(kind, flags, stream, payload)).await.unwrap();
    }

    pub(super) async fn send_head(&mut self, flags: u8, stream: u32, fields: &str) {
        self.send(HEADERS, END_HEADERS | flags, stream, &block(fields)).await;
    }

    pub(super) async fn grant(&mut self, stream: u32, bytes: u32) {
        self.send(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes()).await;
    }

    /// The next frame of a type. Only SETTINGS and WINDOW_UPDATE may come before it.
    pub(super) async fn next(&mut self, kind: u8) -> (FrameHeader, Vec<u8>) {
        loop {
            let mut header = [0; FRAME_HEADER_BYTES];
            within(self.stream.read_exact(&mut header)).await.unwrap();
            let header = FrameHeader::parse(&header).unwrap();
            let mut payload = vec![0; header.length];
            self.stream.read_exact(&mut payload).await.unwrap();
            if header.kind == kind {
                return (header, payload);
            }
            assert!(matches!(header.kind, SETTINGS | WINDOW_UPDATE), "{header:?}");
        }
    }

    /// The lengths of the next DATA frames, which must have `total` bytes.
    pub(super) async fn data_lengths(&mut self, mut total: usize) -> Vec<usize> {
        let mut lengths = Vec::new();
        while total > 0 {
            let length = self.next(DATA).await.0.length;
            total -= length;
            lengths.push(length);
        }
        lengths
    }

    /// The next header block, in the notation of [`block`].
    pub(super) async fn head(&mut self) -> String {
        let (block, mut fields) = (self.next(HEADERS).await.1, Vec::new());
        let decoded = self.hpack.decode(&block, |name, value| {
            let name = match name.kind {
                FieldKind::Method => ":method",
                FieldKind::Scheme => ":scheme",
                FieldKind::Authority => ":authority",
                FieldKind::Path => ":path",
                FieldKind::Status => ":status",
                FieldKind::Host => "host",
                FieldKind::ContentLength => "content-length",
                FieldKind::GrpcStatus => "grpc-status",
                _ => "other",
            };
            fields.push(format!("{name}={}", String::from_utf8_lossy(&value.decode()?)));
            Some(())
        });
        decoded.map(|()| fields.join("|")).unwrap()
    }
}

/// Gives a closure the host, path and query that routes and access rules see, and the plan.
#[derive(Clone)]
struct PlanFilter<F>(F);

impl<D, F: Fn(String, &mut RequestPlan) + Send> RequestFilter<D> for PlanFilter<F> {
    const STAGE: FilterStage = FilterStage::Access;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let request = context.request;
        let seen = [&request.header("host").unwrap_or_default(), request.path(), request.query()].join(&b' ');
        self.0(String::from_utf8(seen).unwrap(), context.plan.edit());
        Poll::Ready(FilterAction::Continue)
    }
}

/// Connects to a new proxy whose filter is `plan`.
pub(super) async fn connect(
    window: u32,
    plan: impl Fn(String, &mut RequestPlan) + Clone + Send + Sync + 'static,
) -> (RawPeer, TestApp) {
    let ((proxy, app), (client, mut stream)) = (TestProxy::new(), duplex(1024 * KIB));
    tokio::spawn(async move {
        let filters = move || PlanFilter(plan.clone());
        crate::http2::serve(&mut stream, Vec::new(), proxy.limits, filters, move || proxy.clone()).await
    });
    (RawPeer::client(client, window).await, app)
}

/// Mirrors a request to the application of `proxy`.
pub(super) fn add_mirror(plan: &mut RequestPlan, proxy: &TestProxy) {
    let (sender, copy) = crate::mirror_channel(&proxy.limits);
    plan.mirrors.push(sender);
    tokio::spawn(crate::forward_mirror(copy, proxy.limits, proxy.clone()));
}
