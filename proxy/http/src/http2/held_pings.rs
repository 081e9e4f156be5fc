//! Delays the acknowledgement of a client's ping until the servers have acknowledged theirs. The client's own keepalive
//! timeout then decides whether a server is frozen.

use super::ClientPools;
use super::client_stream::PingGate;
use crate::pool::http2::PendingPongs;
use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

/// The most pings that wait. The proxy acknowledges further ones at once.
const MAX_HELD_PINGS: usize = 64;

pub(super) struct HeldPings<'a> {
    pools: &'a ClientPools,
    held: VecDeque<([u8; 8], PendingPongs)>,
}

impl<'a> HeldPings<'a> {
    pub(super) fn new(pools: &'a ClientPools) -> Self {
        HeldPings { pools, held: VecDeque::new() }
    }
}

impl PingGate for HeldPings<'_> {
    fn hold(&mut self, payload: [u8; 8]) -> bool {
        let pongs = self.pools.forward_ping();
        let holds = !pongs.is_empty() && self.held.len() < MAX_HELD_PINGS;
        if holds {
            self.held.push_back((payload, pongs));
        }
        holds
    }

    fn poll_release(&mut self, cx: &mut Context<'_>) -> Poll<[u8; 8]> {
        let Some((payload, pongs)) = self.held.front_mut() else { return Poll::Pending };
        ready!(pongs.poll(cx));
        let payload = *payload;
        self.held.pop_front();
        Poll::Ready(payload)
    }
}
