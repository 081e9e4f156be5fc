//! The called side's registry of streams that callers may migrate to a dedicated connection.

use super::ticket::Ticket;
use super::{Awaited, Own};
use crate::io::tcp_stream::ServerStream;
use sealane_core::identity::SpiffeId;
use sealane_core::name::EndpointId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// The maximum number of registered streams. Further ones stay in their sessions.
const MOST: usize = 32 * 1024;

/// Hands a dedicated connection to its stream.
pub(crate) type Gives = oneshot::Sender<Own<ServerStream>>;

struct Stream {
    caller: Arc<str>,
    gives: Gives,
}

/// The open streams by migration token. Lookup timing leaks nothing useful: a token has 128 random bits and is valid once.
#[derive(Default)]
pub(crate) struct Expected(Mutex<BTreeMap<u128, Stream>>);

impl fmt::Debug for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print the tokens.
        f.debug_struct("Expected").field("streams", &self.streams().len()).finish()
    }
}

/// Unregisters a stream's token when dropped.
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
        // Ignore poisoning: no update under this lock can be left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a caller's stream to an endpoint for migration; `None` at the limit.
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

    /// Takes the stream for a token, if it belongs to this caller. A token works once.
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
