//! The upstream connections of one client connection: those that it leases from pools, and those that are pinned to it.
//!
//! NTLM and Negotiate authenticate a connection. Such a connection is pinned: it carries all later requests of its client to the
//! same backend, and no others. The client's connection ends with the pinned connection that it used last.

use super::request::RequestForwarder;
use super::response::ResponseForwarder;
use crate::pool::http1::{PoolClient, PoolLease};
use crate::selector::{EndpointPin, EndpointSelector};
use crate::stream::{UpstreamStream, close_after_peer, close_gracefully, is_quiet};
use std::pin::Pin;
use std::task::{Context, Poll};

/// The most pinned connections of a client. Beyond that, the least recently used one is closed.
const MAX_PINNED_CONNECTIONS: usize = 8;

/// The connection of one attempt.
pub(super) struct Upstream {
    pub(super) stream: Box<dyn UpstreamStream>,
    /// `None` if the connection is pinned, or is an HTTP/2 stream.
    pub(super) lease: Option<PoolLease>,
    pub(super) is_pinned: bool,
}

pub(super) struct ClientUpstreams {
    pub(super) pooled: PoolClient,
    /// Least recently used first.
    pinned: Vec<(EndpointPin, Box<dyn UpstreamStream>)>,
    /// Whether the last forwarded request used the last of `pinned`.
    was_last_pinned: bool,
}

impl ClientUpstreams {
    pub(super) fn new(pooled: PoolClient) -> Self {
        ClientUpstreams { pooled, pinned: Vec::new(), was_last_pinned: false }
    }

    pub(super) fn pin(&mut self, pin: EndpointPin, stream: Box<dyn UpstreamStream>) {
        if self.pinned.len() >= MAX_PINNED_CONNECTIONS {
            close_gracefully(self.pinned.remove(0).1);
        }
        self.pinned.reserve_exact(1);
        self.pinned.push((pin, stream));
        self.was_last_pinned = true;
    }

    pub(super) fn has_pinned(&self) -> bool {
        !self.pinned.is_empty()
    }

    /// Ready if the pinned connection of the last request has ended.
    pub(super) fn poll_pinned_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.pinned.last_mut() {
            Some((_, stream)) if self.was_last_pinned => Pin::new(&mut **stream).poll_fill_buf(cx).map(drop),
            _ => Poll::Pending,
        }
    }

    /// Takes the pinned connection to the request's backend. If that ended while the client used other backends, the client cannot
    /// know it. Its request then gets another connection, on which the server asks it to authenticate again.
    pub(super) fn take_pinned(
        &mut self,
        selector: &mut impl EndpointSelector,
    ) -> Option<Box<dyn UpstreamStream>> {
        let was_last_pinned = std::mem::take(&mut self.was_last_pinned);
        let at = self.pinned.iter().rposition(|(pin, _)| selector.pick_pinned(pin))?;
        let (_, mut stream) = self.pinned.remove(at);
        if was_last_pinned && at == self.pinned.len() || is_quiet(&mut *stream) {
            return Some(stream);
        }
        close_gracefully(stream);
        None
    }

    /// Pools or closes a connection after a complete response. Returns it instead if only this client may use it.
    pub(super) fn release(
        &mut self,
        upstream: Upstream,
        request: &RequestForwarder<'_>,
        response: &ResponseForwarder,
    ) -> Option<Box<dyn UpstreamStream>> {
        let Upstream { stream, lease, is_pinned } = upstream;
        let is_http2 = lease.is_none() && !is_pinned;
        match lease.filter(|_| !request.head.pins_connection) {
            _ if is_http2 || !request.is_sent() => drop(stream),
            _ if response.announces_close() => close_after_peer(stream),
            _ if !request.keeps_upstream() || !response.keeps_upstream() => close_gracefully(stream),
            Some(lease) => {
                // Servers close without announcing it after an unhandled exception, and after they decline a tunnel.
                let may_close = response.status() == Some(500) || request.asks_for_tunnel();
                self.pooled.checkin(&lease, stream, may_close);
            }
            None => return Some(stream),
        }
        None
    }

    /// Gives all connections up, because no further request follows.
    pub(super) fn close(self) {
        self.pinned.into_iter().for_each(|(_, stream)| close_gracefully(stream));
    }
}
