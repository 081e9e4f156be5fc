//! The idle HTTP/1 connections to one endpoint.

use super::ConnectionPool;
use crate::stream::{UpstreamStream, close_gracefully, is_quiet};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long an HTTP/1 connection stays pooled. It must end before the server's idle timeout does, or a request could meet a
/// closing connection. The shortest common default is 2 s.
const HTTP1_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The most idle HTTP/1 connections in a pool.
const MAX_IDLE_CONNECTIONS: usize = 256;

#[derive(Default)]
pub(super) struct Http1Pool(Mutex<PoolState>);

#[derive(Default)]
struct PoolState {
    /// Each idle HTTP/1 connection with the end of its idle timeout, oldest first.
    idle: VecDeque<(Instant, Box<dyn UpstreamStream>)>,
    has_eviction_task: bool,
}

impl Http1Pool {
    fn state(&self) -> MutexGuard<'_, PoolState> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionPool {
    /// Takes the most recently used HTTP/1 connection that is still open.
    pub(crate) fn checkout_http1(&self) -> Option<Box<dyn UpstreamStream>> {
        loop {
            let (expiry, mut stream) = self.http1.state().idle.pop_back()?;
            if Instant::now() < expiry && is_quiet(&mut *stream) && stream.is_reusable() {
                return Some(stream);
            }
            close_gracefully(stream);
        }
    }

    /// Returns an HTTP/1 connection after a complete exchange.
    pub(crate) fn checkin_http1(self: Arc<Self>, stream: Box<dyn UpstreamStream>) {
        let mut state = self.http1.state();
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
                let (mut state, now) = (self.http1.state(), Instant::now());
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
}
