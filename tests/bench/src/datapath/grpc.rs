//! The gRPC load and its backend.

use super::load::{
    CpuStopwatch, LoadResult, LoadTarget, WARM_UP_PERIOD, block_on_local, check_still_running,
};
use crate::quantile::LatencySamples;
use anyhow::{Context, Result};
use sealane_lab::grpc::{EchoClient, EchoServer};
use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The number of HTTP/2 connections that the clients share.
const CONNECTIONS: usize = 4;
/// The message of every request and response.
const PAYLOAD: &[u8] = &[b'x'; 1024];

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
        let (count, mut tasks) = (Rc::new(Cell::new(0u64)), JoinSet::new());
        for mut client in connections.into_iter().cycle().take(clients) {
            let count = Rc::clone(&count);
            tasks.spawn_local(async move {
                loop {
                    client.unary(PAYLOAD).await?;
                    count.set(count.get() + 1);
                }
            });
        }
        tokio::time::sleep(WARM_UP_PERIOD).await;
        let (watch, before) = (CpuStopwatch::start(&target.hops)?, count.get());
        tokio::time::sleep(span).await;
        check_still_running(&mut tasks)?;
        watch.stop(count.get() - before, LatencySamples::default())
    })
}
