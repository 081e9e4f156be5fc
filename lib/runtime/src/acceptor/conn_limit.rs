//! Tracks open connections, enforces their limits and picks which to evict.

use super::AcceptorLimits;
use crate::eviction::EvictionQueue;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio_util::sync::CancellationToken;

/// A connection's phase, which decides the limit that applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    Queued,
    Handshake,
    Anonymous,
    Verified,
}

/// The connection limit that was reached: in total, or for one source address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ConnectionLimitError {
    #[error("too many connections in total")]
    Connections,
    #[error("too many connections from this address")]
    Source,
}

#[derive(Debug, Clone)]
pub(super) struct ConnectionRegistry(Arc<Mutex<ConnectionTable>>);

#[derive(Debug, Default)]
struct ConnectionTable {
    limits: AcceptorLimits,
    by_id: HashMap<u64, ConnectionEntry>,
    queued: PhaseIndex,
    handshake: PhaseIndex,
    anonymous: PhaseIndex,
    verified: PhaseIndex,
    /// The counter for IDs and positions.
    next: u64,
}

#[derive(Debug)]
struct ConnectionEntry {
    source: IpAddr,
    phase: ConnectionPhase,
    /// The key in the phase's index. A connection is the newest one when it enters a phase.
    position: u64,
    /// The number of [`EvictionGuard`]s that keep this anonymous connection in the phase `Verified`.
    guards: usize,
    evicted: CancellationToken,
}

/// The connection IDs of one phase, indexed by source and then by age, so that eviction during a flood needs no full scan.
type PhaseIndex = EvictionQueue<u64>;

/// Counts a connection against the acceptor's limits until dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    client: ClientConnection,
    evicted: CancellationToken,
}

/// A handle to an accepted connection. Every request carries it as an extension.
#[derive(Debug, Clone)]
pub struct ClientConnection {
    registry: ConnectionRegistry,
    id: u64,
    address: IpAddr,
}

/// Counts an anonymous connection as verified until dropped, so that it is not evicted.
#[derive(Debug)]
pub struct EvictionGuard(Option<ClientConnection>);

impl ConnectionRegistry {
    pub(super) fn new(limits: &AcceptorLimits) -> Self {
        let table = ConnectionTable { limits: limits.clone(), ..ConnectionTable::default() };
        ConnectionRegistry(Arc::new(Mutex::new(table)))
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionTable> {
        // Ignore poisoning: nothing panics under this lock, and no update is left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new connection as queued. At the limit, evicts another queued connection.
    pub(super) fn register(&self, address: IpAddr) -> ConnectionSlot {
        let evicted = CancellationToken::new();
        let id = self.lock().insert(source(address), evicted.clone());
        ConnectionSlot { client: ClientConnection { registry: self.clone(), id, address }, evicted }
    }
}

impl ConnectionSlot {
    pub(super) fn client(&self) -> &ClientConnection {
        &self.client
    }

    /// Moves the connection to its next phase.
    pub(super) fn promote(&self, phase: ConnectionPhase) -> Result<(), ConnectionLimitError> {
        let (source, mut table) = (self.client.source(), self.client.registry.lock());
        if phase != ConnectionPhase::Handshake
            && table.open_from(source) >= table.limits.per_source
            && !table.evict(ConnectionPhase::Anonymous, Some(source))
        {
            return Err(ConnectionLimitError::Source);
        }
        table.set_phase(self.client.id, phase)
    }

    /// Returns when this connection is evicted.
    pub(super) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.client.registry.lock().remove(self.client.id);
    }
}

impl ClientConnection {
    /// A handle that belongs to no acceptor, for calling a service directly.
    #[must_use]
    pub fn detached(address: IpAddr) -> Self {
        ClientConnection { registry: ConnectionRegistry(Arc::default()), id: 0, address }
    }

    /// The client's address. An IPv4 client of a dual-stack socket has its IPv4 address.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.address.to_canonical()
    }

    /// The client's key for per-source limits.
    #[must_use]
    pub fn source(&self) -> IpAddr {
        source(self.address)
    }

    /// Protects an anonymous connection from eviction, unless the limit of verified connections is reached. Call it only for
    /// a client that has authenticated with a token, or that holds a permit of a concurrency limit.
    #[must_use]
    pub fn protect(&self) -> EvictionGuard {
        let added = self.registry.lock().add_guard(self.id);
        EvictionGuard(added.map(|()| self.clone()))
    }
}

impl Drop for EvictionGuard {
    fn drop(&mut self) {
        if let Some(client) = &self.0 {
            client.registry.lock().remove_guard(client.id);
        }
    }
}

impl ConnectionTable {
    fn group(&mut self, phase: ConnectionPhase) -> &mut PhaseIndex {
        match phase {
            ConnectionPhase::Queued => &mut self.queued,
            ConnectionPhase::Handshake => &mut self.handshake,
            ConnectionPhase::Anonymous => &mut self.anonymous,
            ConnectionPhase::Verified => &mut self.verified,
        }
    }

    fn open_from(&self, source: IpAddr) -> usize {
        self.anonymous.count_of(source) + self.verified.count_of(source)
    }

    /// Evicts a connection if the phase is at its limit. Returns whether the phase can take one more.
    fn reserve(&mut self, phase: ConnectionPhase) -> bool {
        let limit = match phase {
            ConnectionPhase::Queued => self.limits.queued,
            ConnectionPhase::Handshake => self.limits.handshakes,
            ConnectionPhase::Anonymous => self.limits.anonymous,
            ConnectionPhase::Verified => return self.verified.len() < self.limits.connections,
        };
        self.group(phase).len() < limit || self.evict(phase, None)
    }

    fn next_number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn insert(&mut self, source: IpAddr, evicted: CancellationToken) -> u64 {
        let (id, phase) = (self.next_number(), ConnectionPhase::Queued);
        self.reserve(phase);
        self.by_id.insert(id, ConnectionEntry { source, phase, position: id, guards: 0, evicted });
        self.queued.insert(source, id, id);
        id
    }

    fn set_phase(&mut self, id: u64, phase: ConnectionPhase) -> Result<(), ConnectionLimitError> {
        if !self.by_id.contains_key(&id) || !self.reserve(phase) {
            return Err(ConnectionLimitError::Connections);
        }
        let entry = self.remove(id).ok_or(ConnectionLimitError::Connections)?;
        let position = self.next_number();
        self.group(phase).insert(entry.source, position, id);
        self.by_id.insert(id, ConnectionEntry { phase, position, ..entry });
        Ok(())
    }

    /// Returns `None` if the connection needs no guard, or cannot get one.
    fn add_guard(&mut self, id: u64) -> Option<()> {
        let entry = self.by_id.get(&id)?;
        if entry.phase == ConnectionPhase::Anonymous {
            self.set_phase(id, ConnectionPhase::Verified).ok()?;
        } else if entry.guards == 0 {
            return None;
        }
        self.by_id.get_mut(&id)?.guards += 1;
        Some(())
    }

    fn remove_guard(&mut self, id: u64) {
        let Some(entry) = self.by_id.get_mut(&id) else { return };
        entry.guards -= 1;
        if entry.guards == 0 {
            // This cannot fail: at the limit, an older anonymous connection is evicted.
            let _ = self.set_phase(id, ConnectionPhase::Anonymous);
        }
    }

    fn remove(&mut self, id: u64) -> Option<ConnectionEntry> {
        let entry = self.by_id.remove(&id)?;
        self.group(entry.phase).remove(entry.source, entry.position);
        Some(entry)
    }

    /// Evicts the oldest connection in this phase from the given source, or else from the busiest source.
    fn evict(&mut self, phase: ConnectionPhase, source: Option<IpAddr>) -> bool {
        let group = self.group(phase);
        let oldest = match source {
            Some(source) => group.oldest_of(source).map(|position| (source, position)),
            None => group.victim(|_| true),
        };
        let id = oldest.and_then(|(source, position)| group.remove(source, position));
        let Some(entry) = id.and_then(|id| self.by_id.remove(&id)) else { return false };
        entry.evicted.cancel();
        true
    }
}

/// The key for per-source limits: an IPv4 address, or the /64 of an IPv6 address.
#[must_use]
pub fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64))),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests;
