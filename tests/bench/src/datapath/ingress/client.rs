//! The closed-loop HTTPS loads. A wrong response or a wrong kind of handshake fails the run.

use super::setup::{self, ROUTES, Route, RouteTable};
use super::tls::{TlsClient, TlsStream};
use crate::datapath::backend::{RESPONSE_BODY_BYTES, response_buffer};
use crate::datapath::grpc::CONNECTIONS as HTTP2_CONNECTIONS;
use crate::datapath::hop::HopProcesses;
use crate::datapath::load::{
    CONNECT_CONCURRENCY, ClosedLoop, LoadResult, RESPONSE_TIMEOUT, block_on_local, send_request,
};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use http::header::{ACCEPT, USER_AGENT};
use http::{Request, StatusCode};
use rustls::HandshakeKind;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use sealane_demo::harness::ingress::HOST;
use sealane_demo::harness::wait;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// The number of concurrent requests.
pub(super) const CLIENTS: usize = 64;
/// The timeout for a proxy to serve all of its routes.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The flow-control window of an HTTP/2 connection. It is large, like a browser's.
const CONNECTION_WINDOW_BYTES: u32 = 15 * 1024 * 1024;

/// The kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HttpsLoad {
    Http1,
    Http2,
    FullHandshakes,
    ResumedHandshakes,
    /// HTTP/1.1 requests for each route of the large table in turn.
    AllRoutes,
}

impl HttpsLoad {
    pub(super) fn name(self) -> &'static str {
        match self {
            HttpsLoad::Http1 => "HTTP/1.1 requests",
            HttpsLoad::Http2 => "HTTP/2 requests",
            HttpsLoad::FullHandshakes => "Full handshakes",
            HttpsLoad::ResumedHandshakes => "Resumed handshakes",
            HttpsLoad::AllRoutes => "Requests for 5,000 URLs",
        }
    }
}

/// A proxy under load.
#[derive(Debug, Clone)]
pub(super) struct HttpsTarget {
    pub(super) entry: SocketAddr,
    pub(super) hops: HopProcesses,
    pub(super) certificate: CertificateDer<'static>,
}

impl HttpsTarget {
    fn client(&self, alpn: &str, resumption: Resumption) -> Result<TlsClient> {
        TlsClient::new(self.entry, self.certificate.clone(), alpn, resumption)
    }

    /// Opens an HTTP/1.1 connection.
    pub(super) async fn connect(&self) -> Result<TlsStream> {
        self.client("http/1.1", Resumption::disabled())?.connect().await
    }

    /// Opens an HTTP/2 connection.
    pub(super) async fn connect_http2(&self) -> Result<SendRequest<Bytes>> {
        let stream = self.client("h2", Resumption::disabled())?.connect().await?;
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (sender, connection) = builder.handshake(stream).await?;
        // An error of the connection also fails its requests.
        tokio::spawn(connection);
        Ok(sender)
    }

    /// Waits until the request of every route succeeds. Then checks that a large table matches both host and path.
    pub(super) async fn wait_for_routes(&self, routes: RouteTable) -> Result<()> {
        let count = if routes == RouteTable::Large { ROUTES } else { 1 };
        let expected: Vec<_> = Route::all().take(count).collect();
        let serves_all = async || {
            let shares = expected.chunks(ROUTES.div_ceil(CLIENTS));
            futures::future::try_join_all(shares.map(|share| self.request_each(share))).await?;
            Ok(true)
        };
        wait::until_true("every route answers", STARTUP_TIMEOUT, serves_all).await?;
        if routes == RouteTable::Large {
            let (request, mut answer) =
                (setup::request(&Route(0).host(), &Route(1).prefix()), response_buffer());
            let outcome = send_request(&mut self.connect().await?, &request, &mut answer).await;
            ensure!(answer.starts_with(b"HTTP/1.1 404"), "the path of another host gets no 404: {outcome:?}");
        }
        Ok(())
    }

    async fn request_each(&self, routes: &[Route]) -> Result<()> {
        let mut stream = self.connect().await?;
        for route in routes {
            send_request(&mut stream, &route.request(), &mut response_buffer()).await?;
        }
        Ok(())
    }

    /// Runs one turn on this thread.
    pub(super) fn run(&self, load: HttpsLoad, span: Duration) -> Result<LoadResult> {
        block_on_local(async {
            let clients = match load {
                HttpsLoad::Http1 => self.http1_clients(vec![setup::request(HOST, "/")]).await?,
                HttpsLoad::AllRoutes => {
                    self.http1_clients(Route::all().map(Route::request).collect()).await?
                }
                HttpsLoad::Http2 => self.http2_clients().await?,
                HttpsLoad::FullHandshakes => self.handshake_clients(HandshakeKind::Full).await?,
                HttpsLoad::ResumedHandshakes => self.handshake_clients(HandshakeKind::Resumed).await?,
            };
            clients.measure(&self.hops, span).await
        })
    }

    /// Each client sends all the requests in turn, and begins with a different one.
    async fn http1_clients(&self, requests: Vec<Vec<u8>>) -> Result<ClosedLoop> {
        let (requests, mut load) = (Rc::new(requests), ClosedLoop::default());
        let streams = futures::future::try_join_all((0..CLIENTS).map(|_| self.connect())).await?;
        for (number, mut stream) in streams.into_iter().enumerate() {
            let (requests, mut answer) = (Rc::clone(&requests), response_buffer());
            let mut next = number * requests.len() / CLIENTS;
            load.add_client(async move || {
                next = (next + 1) % requests.len();
                send_request(&mut stream, &requests[next], &mut answer).await
            });
        }
        Ok(load)
    }

    async fn http2_clients(&self) -> Result<ClosedLoop> {
        let (request, mut load) = (http2_request()?, ClosedLoop::default());
        for _ in 0..HTTP2_CONNECTIONS {
            let sender = self.connect_http2().await?;
            for _ in 0..CLIENTS / HTTP2_CONNECTIONS {
                let (sender, request) = (sender.clone(), request.clone());
                load.add_client(async move || {
                    let exchange = send_http2_request(sender.clone(), request.clone());
                    tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.context("no answer in time")?
                });
            }
        }
        Ok(load)
    }

    async fn handshake_clients(&self, kind: HandshakeKind) -> Result<ClosedLoop> {
        let mut load = ClosedLoop::default();
        for _ in 0..CONNECT_CONCURRENCY {
            // A ticket is used once, so each client has its own cache, and gets its next ticket with each connection.
            let resumption =
                if kind == HandshakeKind::Resumed { Resumption::default() } else { Resumption::disabled() };
            let (client, request) = (self.client("http/1.1", resumption)?, setup::request(HOST, "/"));
            connect_and_send(&client, &request, HandshakeKind::Full).await?;
            load.add_client(async move || connect_and_send(&client, &request, kind).await);
        }
        Ok(load)
    }
}

pub(super) fn http2_request() -> Result<Request<()>> {
    Ok(Request::get(format!("https://{HOST}/1k"))
        .header(USER_AGENT, "bench")
        .header(ACCEPT, "*/*")
        .body(())?)
}

pub(super) async fn send_http2_request(sender: SendRequest<Bytes>, request: Request<()>) -> Result<()> {
    let (response, _) = sender.ready().await?.send_request(request, true)?;
    let response = response.await?;
    ensure!(response.status() == StatusCode::OK, "the response has the status {}", response.status());
    let (mut body, mut length) = (response.into_body(), 0);
    while let Some(chunk) = body.data().await.transpose()? {
        length += chunk.len();
        body.flow_control().release_capacity(chunk.len())?;
    }
    ensure!(length == RESPONSE_BODY_BYTES, "the response has {length} bytes");
    Ok(())
}

/// Sends one request on a new connection, and closes it.
async fn connect_and_send(client: &TlsClient, request: &[u8], expected: HandshakeKind) -> Result<()> {
    let mut stream = client.connect().await?;
    let kind = stream.get_ref().1.handshake_kind();
    ensure!(kind == Some(expected), "the handshake was {kind:?} instead of {expected:?}");
    send_request(&mut stream, request, &mut response_buffer()).await?;
    stream.shutdown().await.context("cannot close the connection")
}
