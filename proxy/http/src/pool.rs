//! The connection pool of one caller for one endpoint: idle HTTP/1 connections, and shared HTTP/2 connections.
//!
//! The pool lives while a request uses it or it has connections.

use crate::error::{ProxyError, ProxyErrorKind};
use crate::limits::Limits;
use crate::pool::http2::{ConnectionOwner, Http2Connection, StreamPermit};
use crate::stream::{ConnectFuture, UpstreamStream, close_gracefully, is_quiet};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

pub(crate) mod http2;

/// How long an HTTP/1 connection stays pooled. It must end before the server's idle timeout does, or a request could meet a
/// closing connection. The shortest common default is 2 s.
const HTTP1_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The most idle HTTP/1 connections in a pool.
const MAX_IDLE_CONNECTIONS: usize = 256;
/// The most HTTP/2 connections that take new streams in a pool.
const MAX_HTTP2_CONNECTIONS: usize = 128;

/// Why no HTTP/2 stream is available.
#[derive(Debug, Clone)]
pub(crate) enum CheckoutError {
    /// The request fails.
    Final(ProxyError),
    /// The request reached no application, so another endpoint may be tried.
    Refused(ProxyError),
}

/// An HTTP/2 connection that is being opened.
pub(crate) type PendingConnection = Shared<BoxFuture<'static, Result<Arc<Http2Connection>, CheckoutError>>>;

/// The connections of one caller to one endpoint.
#[derive(Default)]
pub struct ConnectionPool(Mutex<PoolState>);

#[derive(Default)]
struct PoolState {
    /// Each idle HTTP/1 connection with the end of its idle timeout, oldest first.
    idle: VecDeque<(Instant, Box<dyn UpstreamStream>)>,
    has_eviction_task: bool,
    http2: Vec<Arc<Http2Connection>>,
    /// The HTTP/2 connection that is being opened. All requests that find no free stream wait for it.
    pending: Option<PendingConnection>,
}

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionPool").finish_non_exhaustive()
    }
}

impl ConnectionPool {
    fn state(&self) -> MutexGuard<'_, PoolState> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the HTTP/2 connections once their streams have ended.
    pub fn retire_http2(&self) {
        self.state().http2.clear();
    }

    /// Takes the most recently used HTTP/1 connection that is still open.
    pub(crate) fn checkout_http1(&self) -> Option<Box<dyn UpstreamStream>> {
        loop {
            let (expiry, mut stream) = self.state().idle.pop_back()?;
            if Instant::now() < expiry && is_quiet(&mut *stream) && stream.is_reusable() {
                return Some(stream);
            }
            close_gracefully(stream);
        }
    }

    /// Returns an HTTP/1 connection after a complete exchange.
    pub(crate) fn checkin_http1(self: Arc<Self>, stream: Box<dyn UpstreamStream>) {
        let mut state = self.state();
        if state.idle.len() >= MAX_IDLE_CONNECTIONS {
            return close_gracefully(stream);
        }
        state.idle.push_back((Instant::now() + HTTP1_IDLE_TIMEOUT, stream));
        if !std::mem::replace(&mut state.has_eviction_task, true) {
            tokio::spawn(Arc::clone(&self).evict_idle());
        }
    }

    /// Closes HTTP/1 connections at the end of their idle timeout, until none is left.
    async fn evict_idle(self: Arc<Self>) {
        loop {
            let next = {
                let (mut state, now) = (self.state(), Instant::now());
                while let Some((_, stream)) = state.idle.pop_front_if(|(expiry, _)| *expiry <= now) {
                    close_gracefully(stream);
                }
                state.has_eviction_task = !state.idle.is_empty();
                state.idle.front().map(|(expiry, _)| *expiry)
            };
            let Some(next) = next else { return };
            sleep_until(next).await;
        }
    }

    /// Reserves a stream of an HTTP/2 connection, and opens a connection if all are full. `pending` is the caller's state
    /// between polls, and begins as `None`.
    pub(crate) fn poll_checkout_http2(
        self: &Arc<Self>,
        pending: &mut Option<PendingConnection>,
        owner: ConnectionOwner,
        limits: &Limits,
        connect: impl Fn() -> ConnectFuture,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamPermit, CheckoutError>> {
        loop {
            let opened = match pending {
                Some(pending) => Some(ready!(pending.poll_unpin(cx))?),
                None => None,
            };
            let mut state = self.state();
            let reuse = |connection: &Arc<Http2Connection>| {
                connection.reserve(owner, true).filter(|_| connection.is_reusable())
            };
            let permit = opened.as_ref().and_then(|connection| connection.reserve(owner, false));
            if let Some(permit) = permit.or_else(|| state.http2.iter().find_map(reuse)) {
                return Poll::Ready(Ok(permit));
            }
            state.http2.retain(|connection| connection.is_reusable());
            if state.http2.len() >= MAX_HTTP2_CONNECTIONS {
                let details = "too many concurrent streams to one endpoint";
                return Poll::Ready(Err(CheckoutError::Final(ProxyError::new(
                    ProxyErrorKind::ConnectionLimit,
                    details,
                ))));
            }
            *pending = Some(
                state.pending.get_or_insert_with(|| Arc::clone(self).open_http2(connect(), *limits)).clone(),
            );
        }
    }

    /// Opens an HTTP/2 connection in a task of its own, so that cancelled requests do not keep it from ever opening.
    fn open_http2(self: Arc<Self>, connect: ConnectFuture, limits: Limits) -> PendingConnection {
        let opening = tokio::spawn(async move {
            let opened =
                async { http2::handshake(connect.await.map_err(CheckoutError::Final)?, &limits).await }.await;
            let mut state = self.state();
            state.pending = None;
            let (connection, driver) = opened?;
            state.http2.push(Arc::clone(&connection));
            let (pool, pooled) = (Arc::clone(&self), Arc::downgrade(&connection));
            let evict = move || pool.state().http2.retain(|other| Arc::as_ptr(other) != pooled.as_ptr());
            tokio::spawn(driver.run(Arc::downgrade(&connection), evict));
            Ok(connection)
        });
        let stopped =
            || CheckoutError::Final(ProxyError::new(ProxyErrorKind::Unavailable, "the proxy stopped"));
        opening.map(move |joined| joined.unwrap_or_else(|_| Err(stopped()))).boxed().shared()
    }
}
