//! The gRPC load and its backend.

use super::load::{ClosedLoop, LoadResult, LoadTarget, block_on_local};
use anyhow::{Context, Result};
use sealane_lab::grpc::{EchoClient, EchoServer};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::oneshot;

/// The number of HTTP/2 connections that the clients share.
pub(super) const CONNECTIONS: usize = 4;
/// The message of every request and response.
pub(super) const PAYLOAD: &[u8] = &[b'x'; 1024];

/// A gRPC echo server on its own thread. Dropping it stops the server.
#[derive(Debug)]
pub(crate) struct GrpcBackend {
    _server: EchoServer,
    _stop: oneshot::Sender<()>,
}

impl GrpcBackend {
    pub(crate) fn start(address: SocketAddr) -> Result<Self> {
        let (stop, stopped) = oneshot::channel::<()>();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let server = {
            let _context = runtime.enter();
            EchoServer::start(address, "bench")
        };
        std::thread::spawn(move || runtime.block_on(stopped));
        let server = server.context("cannot start the gRPC backend")?;
        Ok(GrpcBackend { _server: server, _stop: stop })
    }
}

/// Makes one call on a new connection, to check that a chain works.
pub(crate) async fn call_once(entry: SocketAddr) -> Result<()> {
    EchoClient::connect(entry).await?.unary(PAYLOAD).await.map(drop)
}

/// Runs a closed loop: each client makes the next unary call after each response.
pub(crate) fn unary_calls(target: &LoadTarget, clients: usize, span: Duration) -> Result<LoadResult> {
    block_on_local(async {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(EchoClient::connect(target.entry).await?);
        }
        let mut load = ClosedLoop::default();
        for mut client in connections.into_iter().cycle().take(clients) {
            load.add_client(async move || client.unary(PAYLOAD).await.map(drop));
        }
        load.measure(&target.hops, span).await
    })
}
