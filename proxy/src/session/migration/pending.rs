//! The streams that callers may continue by a connection of its own, on the called side.

use super::ticket::Ticket;
use super::{Awaited, Own};
use crate::io::tcp_stream::ServerStream;
use sealane_core::identity::SpiffeId;
use sealane_core::name::EndpointId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// The most streams that are expected at a time. Those beyond them stay in their sessions.
const MOST: usize = 32 * 1024;

/// Where the connection of a stream's own is awaited.
pub(crate) type Gives = oneshot::Sender<Own<ServerStream>>;

struct Stream {
    caller: Arc<str>,
    gives: Gives,
}

/// The open streams by their tokens. How long a look-up takes says nothing useful: a token has 128 random bits and is valid once.
#[derive(Default)]
pub(crate) struct Expected(Mutex<BTreeMap<u128, Stream>>);

impl fmt::Debug for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // No tokens.
        f.debug_struct("Expected").field("streams", &self.streams().len()).finish()
    }
}

/// A stream's token, until this is dropped.
pub(super) struct Token {
    expected: Arc<Expected>,
    token: u128,
}

impl Drop for Token {
    fn drop(&mut self) {
        let stream = self.expected.streams().remove(&self.token);
        drop(stream);
    }
}

impl Expected {
    fn streams(&self) -> MutexGuard<'_, BTreeMap<u128, Stream>> {
        // Nothing is half-changed under this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Expects that a caller continues its stream to an endpoint; `None` when there are too many.
    pub(crate) fn add(
        self: &Arc<Self>,
        caller: &Arc<str>,
        endpoint: &EndpointId,
    ) -> Option<(Ticket, Awaited<ServerStream>)> {
        let (gives, own) = oneshot::channel();
        let token = rand::random();
        let mut streams = self.streams();
        if streams.len() >= MOST {
            return None;
        }
        streams.insert(token, Stream { caller: Arc::clone(caller), gives });
        let guard = Token { expected: Arc::clone(self), token };
        Some((Ticket { endpoint: endpoint.clone(), token }, Awaited { own, _token: Some(guard) }))
    }

    /// Finds the stream that a caller continues. It can do so once.
    pub(crate) fn take(&self, token: u128, caller: &SpiffeId) -> Option<Gives> {
        let mut streams = self.streams();
        if *streams.get(&token)?.caller != *caller.to_string() {
            return None;
        }
        streams.remove(&token).map(|stream| stream.gives)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_once_for_its_caller_while_the_stream_is_open() {
        let expected = Arc::<Expected>::default();
        let [web, other] = ["web", "other"]
            .map(|name| SpiffeId::parse(&format!("spiffe://east.test/ns/shop/sa/{name}")).unwrap());
        let caller: Arc<str> = web.to_string().into();
        let endpoint = EndpointId::parse("e-aaaaaaaaaaaaa").unwrap();
        let (ticket, stream) = expected.add(&caller, &endpoint).unwrap();
        assert!(expected.take(ticket.token ^ 1, &web).is_none());
        assert!(expected.take(ticket.token, &other).is_none());
        assert!(expected.take(ticket.token, &web).is_some());
        assert!(expected.take(ticket.token, &web).is_none());
        drop(stream);
        let (ticket, stream) = expected.add(&caller, &endpoint).unwrap();
        drop(stream);
        assert!(expected.take(ticket.token, &web).is_none());
        assert!(expected.streams().is_empty());
    }

    #[test]
    fn only_so_many_are_expected() {
        let expected = Arc::<Expected>::default();
        let (caller, endpoint) = (Arc::from("web"), EndpointId::parse("e-aaaaaaaaaaaaa").unwrap());
        let all: Vec<_> = std::iter::from_fn(|| expected.add(&caller, &endpoint)).collect();
        assert_eq!(all.len(), MOST);
    }
}
