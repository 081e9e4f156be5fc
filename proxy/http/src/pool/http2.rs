//! A pool of HTTP/2 connections to one endpoint: those of one client connection, or those that clients share.
//!
//! Dropping the pool closes each connection after its last stream.

mod connection;
mod keepalive;

use super::ConnectionPool;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::limits::Limits;
use crate::stream::ConnectFuture;
use connection::Http2Connection;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::SemaphorePermit;

pub(crate) use connection::StreamPermit;
pub(crate) use keepalive::{ClientPings, PendingPongs, Pinger};

/// Why no HTTP/2 stream is available.
#[derive(Debug, Clone)]
pub(crate) enum CheckoutError {
    /// The request fails.
    Final(ProxyError),
    /// The request reached no application, so another endpoint may be tried.
    Refused(ProxyError),
}

/// Allows one HTTP/2 connection that only one client connection uses. The default counts against no limit.
#[derive(Debug, Default)]
pub struct IsolationPermit {
    _permit: Option<SemaphorePermit<'static>>,
}

impl From<SemaphorePermit<'static>> for IsolationPermit {
    fn from(permit: SemaphorePermit<'static>) -> Self {
        IsolationPermit { _permit: Some(permit) }
    }
}

/// A connection that is being opened.
pub(crate) type PendingConnection = Shared<BoxFuture<'static, Result<Arc<Http2Connection>, CheckoutError>>>;

/// What a pool has for a request.
pub(crate) enum Checkout {
    Stream(StreamPermit),
    Pending(PendingConnection),
}

/// What it takes to open a connection.
pub(crate) struct NewConnection {
    pub(crate) connect: ConnectFuture,
    pub(crate) limits: Limits,
    /// The endpoint's pool, which lives as long as the connection.
    pub(crate) endpoint: Arc<ConnectionPool>,
    /// For an isolated connection: its permit, and the pings of its client.
    pub(crate) owner: Option<(IsolationPermit, Arc<ClientPings>)>,
}

#[derive(Default)]
pub(crate) struct Http2Pool(Mutex<PoolState>);

#[derive(Default)]
struct PoolState {
    /// The connections that take new streams.
    reusable: Vec<Arc<Http2Connection>>,
    /// These, and the connections that only finish their streams.
    all: Vec<Weak<Http2Connection>>,
    /// All requests that find no free stream wait for this connection.
    pending: Option<PendingConnection>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: no update under these locks can be left half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Http2Pool {
    /// Reserves a stream, or opens a connection if all are full; `None` if `new` allows none.
    pub(crate) fn checkout(
        self: &Arc<Self>,
        new: impl FnOnce() -> Option<NewConnection>,
    ) -> Option<Checkout> {
        let mut state = lock(&self.0);
        let reuse =
            |connection: &Arc<Http2Connection>| connection.reserve(true).filter(|_| connection.is_reusable());
        if let Some(permit) = state.reusable.iter().find_map(reuse) {
            return Some(Checkout::Stream(permit));
        }
        state.reusable.retain(|connection| connection.is_reusable());
        if state.pending.is_none() {
            state.pending = Some(open(Arc::downgrade(self), new()?));
        }
        state.pending.clone().map(Checkout::Pending)
    }

    pub(crate) fn connections(&self) -> Vec<Arc<Http2Connection>> {
        lock(&self.0).all.iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = lock(&self.0);
        state.pending.is_none() && state.all.iter().all(|connection| connection.strong_count() == 0)
    }

    /// Ends the opening of a connection, which may have failed.
    fn end_opening(&self, opened: Option<&Arc<Http2Connection>>) {
        let mut state = lock(&self.0);
        state.pending = None;
        state.reusable.extend(opened.cloned());
        state.all.retain(|connection| connection.strong_count() > 0);
        state.all.extend(opened.map(Arc::downgrade));
    }

    fn evict(&self, connection: &Weak<Http2Connection>) {
        lock(&self.0).reusable.retain(|other| Arc::as_ptr(other) != connection.as_ptr());
    }
}

/// Opens a connection in a task of its own, so that cancelled requests do not keep it from ever opening.
fn open(pool: Weak<Http2Pool>, new: NewConnection) -> PendingConnection {
    let NewConnection { connect, limits, endpoint, owner } = new;
    let (permit, pings) = owner.unzip();
    let opening = tokio::spawn(async move {
        let opened = match connect.await {
            Ok(stream) => connection::handshake(stream, &limits, pings).await,
            Err(error) => Err(CheckoutError::Final(error)),
        };
        if let Some(pool) = pool.upgrade() {
            pool.end_opening(opened.as_ref().ok().map(|(connection, _)| connection));
        }
        let (connection, driver) = opened?;
        let handle = Arc::downgrade(&connection);
        tokio::spawn(async move {
            driver.run(&handle, || pool.upgrade().iter().for_each(|pool| pool.evict(&handle))).await;
            drop((permit, endpoint));
        });
        Ok(connection)
    });
    let stopped = || CheckoutError::Final(ProxyError::new(ProxyErrorKind::Unavailable, "the proxy stopped"));
    opening.map(move |joined| joined.unwrap_or_else(|_| Err(stopped()))).boxed().shared()
}
