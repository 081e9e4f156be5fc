//! The called side's registry of streams that callers may migrate to a dedicated connection.

use super::ticket::MigrationTicket;
use super::{DedicatedConnection, PendingMigration};
use crate::io::tcp_stream::ServerStream;
use sealane_core::identity::SpiffeId;
use sealane_core::name::EndpointId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// The maximum number of registered streams. Further ones stay in their sessions.
const MAX_PENDING_MIGRATIONS: usize = 32 * 1024;

/// Hands a dedicated connection to its stream.
pub(crate) type MigrationHandover = oneshot::Sender<DedicatedConnection<ServerStream>>;

struct MigrationEntry {
    caller: Arc<str>,
    handover: MigrationHandover,
}

/// The open streams by migration token. Lookup timing leaks nothing useful: a token has 128 random bits and is valid once.
#[derive(Default)]
pub(crate) struct MigrationRegistry(Mutex<BTreeMap<u128, MigrationEntry>>);

impl fmt::Debug for MigrationRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print the tokens.
        f.debug_struct("MigrationRegistry").field("streams", &self.streams().len()).finish()
    }
}

/// Unregisters a stream's token when dropped.
pub(super) struct MigrationTokenGuard {
    registry: Arc<MigrationRegistry>,
    token: u128,
}

impl Drop for MigrationTokenGuard {
    fn drop(&mut self) {
        let stream = self.registry.streams().remove(&self.token);
        drop(stream);
    }
}

impl MigrationRegistry {
    fn streams(&self) -> MutexGuard<'_, BTreeMap<u128, MigrationEntry>> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a caller's stream to an endpoint for migration; `None` at the limit.
    pub(crate) fn add(
        self: &Arc<Self>,
        caller: &Arc<str>,
        endpoint: &EndpointId,
    ) -> Option<(MigrationTicket, PendingMigration<ServerStream>)> {
        let (handover, dedicated) = oneshot::channel();
        let token = rand::random();
        let mut streams = self.streams();
        if streams.len() >= MAX_PENDING_MIGRATIONS {
            return None;
        }
        streams.insert(token, MigrationEntry { caller: Arc::clone(caller), handover });
        let guard = MigrationTokenGuard { registry: Arc::clone(self), token };
        Some((
            MigrationTicket { endpoint: endpoint.clone(), token },
            PendingMigration { dedicated, _token: Some(guard) },
        ))
    }

    /// Takes the stream for a token, if it belongs to this caller. A token works once.
    pub(crate) fn take(&self, token: u128, caller: &SpiffeId) -> Option<MigrationHandover> {
        let mut streams = self.streams();
        if *streams.get(&token)?.caller != *caller.to_string() {
            return None;
        }
        streams.remove(&token).map(|stream| stream.handover)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_once_for_its_caller_while_the_stream_is_open() {
        let expected = Arc::<MigrationRegistry>::default();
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
    fn registry_is_bounded() {
        let expected = Arc::<MigrationRegistry>::default();
        let (caller, endpoint) = (Arc::from("web"), EndpointId::parse("e-aaaaaaaaaaaaa").unwrap());
        let all: Vec<_> = std::iter::from_fn(|| expected.add(&caller, &endpoint)).collect();
        assert_eq!(all.len(), MAX_PENDING_MIGRATIONS);
    }
}
