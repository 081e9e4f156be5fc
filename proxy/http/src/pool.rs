//! The connection pool of one caller for one endpoint: idle HTTP/1 connections, and shared HTTP/2 connections.
//!
//! The pool lives while a request uses it or the endpoint has connections, including the clients' own HTTP/2 connections.

use http1::Http1Pool;
use http2::Http2Pool;
use std::fmt;
use std::sync::Arc;

pub(crate) mod http1;
pub(crate) mod http2;

/// The connections of one caller to one endpoint.
#[derive(Default)]
pub struct ConnectionPool {
    http1: Http1Pool,
    pub(crate) http2: Arc<Http2Pool>,
}

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionPool").finish_non_exhaustive()
    }
}
