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
pub(super) struct ConnectionRegistry(Arc<RegistryState>);

#[derive(Debug)]
struct RegistryState {
    bounds: RegistryLimits,
    entries: Mutex<ConnectionTable>,
}

#[derive(Debug)]
struct RegistryLimits {
    connections: usize,
    anonymous: usize,
    per_source: usize,
    handshakes: usize,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    by_id: HashMap<u64, ConnectionEntry>,
    handshake: PhaseIndex,
    anonymous: PhaseIndex,
    verified: PhaseIndex,
    next: u64,
}

#[derive(Debug)]
struct ConnectionEntry {
    source: IpAddr,
    phase: ConnectionPhase,
    evicted: CancellationToken,
}

/// The connections of one phase, indexed by source and then by age, so that eviction during a flood needs no full scan.
type PhaseIndex = EvictionQueue<()>;

/// Counts a connection against the acceptor's limits until dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    registry: ConnectionRegistry,
    id: u64,
    evicted: CancellationToken,
}

impl ConnectionRegistry {
    pub(super) fn new(limits: &AcceptorLimits) -> Self {
        let bounds = RegistryLimits {
            connections: limits.connections,
            anonymous: limits.anonymous,
            per_source: limits.per_source,
            handshakes: limits.handshakes,
        };
        ConnectionRegistry(Arc::new(RegistryState { bounds, entries: Mutex::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionTable> {
        // Ignore poisoning: nothing panics under this lock, and no update is left half done.
        self.0.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new handshake. At the limit, evicts another handshake.
    pub(super) fn register(&self, address: IpAddr) -> ConnectionSlot {
        let source = source(address);
        let mut entries = self.lock();
        if entries.handshake.len() >= self.0.bounds.handshakes {
            entries.evict(ConnectionPhase::Handshake, None);
        }
        let evicted = CancellationToken::new();
        let id = entries.insert(source, evicted.clone());
        ConnectionSlot { registry: self.clone(), id, evicted }
    }
}

impl ConnectionSlot {
    /// Moves the connection from the handshakes to the open connections.
    pub(super) fn promote(&self, phase: ConnectionPhase) -> Result<(), ConnectionLimitError> {
        let bounds = &self.registry.0.bounds;
        let mut entries = self.registry.lock();
        let Some(source) = entries.by_id.get(&self.id).map(|e| e.source) else {
            return Err(ConnectionLimitError::Connections);
        };
        if entries.open_from(source) >= bounds.per_source {
            let made_room = phase == ConnectionPhase::Anonymous
                && entries.evict(ConnectionPhase::Anonymous, Some(source));
            if !made_room {
                return Err(ConnectionLimitError::Source);
            }
        }
        let full = match phase {
            // At the limit of anonymous connections, evict an older one to make room: it has had time to finish.
            ConnectionPhase::Anonymous => {
                entries.anonymous.len() >= bounds.anonymous && !entries.evict(phase, None)
            }
            ConnectionPhase::Verified => entries.verified.len() >= bounds.connections,
            ConnectionPhase::Handshake => false,
        };
        if full {
            return Err(ConnectionLimitError::Connections);
        }
        entries.handshake.remove(source, self.id);
        entries.group(phase).insert(source, self.id, ());
        if let Some(entry) = entries.by_id.get_mut(&self.id) {
            entry.phase = phase;
        }
        Ok(())
    }

    /// Returns when this connection is evicted.
    pub(super) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.registry.lock().remove(self.id);
    }
}

impl ConnectionTable {
    fn group(&mut self, phase: ConnectionPhase) -> &mut PhaseIndex {
        match phase {
            ConnectionPhase::Handshake => &mut self.handshake,
            ConnectionPhase::Anonymous => &mut self.anonymous,
            ConnectionPhase::Verified => &mut self.verified,
        }
    }

    fn open_from(&self, source: IpAddr) -> usize {
        self.anonymous.count_of(source) + self.verified.count_of(source)
    }

    fn insert(&mut self, source: IpAddr, evicted: CancellationToken) -> u64 {
        let id = self.next;
        self.next += 1;
        self.by_id.insert(id, ConnectionEntry { source, phase: ConnectionPhase::Handshake, evicted });
        self.handshake.insert(source, id, ());
        id
    }

    fn remove(&mut self, id: u64) -> Option<ConnectionEntry> {
        let entry = self.by_id.remove(&id)?;
        self.group(entry.phase).remove(entry.source, id);
        Some(entry)
    }

    /// Evicts the oldest connection in this phase from the given source, or else from the busiest source.
    fn evict(&mut self, phase: ConnectionPhase, source: Option<IpAddr>) -> bool {
        let group = self.group(phase);
        let oldest = match source {
            Some(source) => group.oldest_of(source),
            None => group.victim(|()| true).map(|(_, id)| id),
        };
        let Some(entry) = oldest.and_then(|id| self.remove(id)) else { return false };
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
mod tests {
    use super::*;

    fn registry(
        handshakes: usize,
        anonymous: usize,
        connections: usize,
        per_source: usize,
    ) -> ConnectionRegistry {
        ConnectionRegistry::new(&AcceptorLimits {
            handshakes,
            anonymous,
            connections,
            per_source,
            ..AcceptorLimits::default()
        })
    }

    fn is_evicted(slot: &ConnectionSlot) -> bool {
        slot.evicted.is_cancelled()
    }

    #[test]
    fn a_flood_evicts_itself_and_not_a_lone_client() {
        let registry = registry(4, 8, 8, 8);
        let lone = registry.register("10.0.0.1".parse().unwrap());
        let flood: Vec<ConnectionSlot> =
            (0..20).map(|_| registry.register("10.0.0.2".parse().unwrap())).collect();
        assert!(!is_evicted(&lone));
        assert_eq!(flood.iter().filter(|s| !is_evicted(s)).count(), 3);
        assert!(flood[17..].iter().all(|s| !is_evicted(s)), "the newest stay");
        assert_eq!(lone.promote(ConnectionPhase::Verified), Ok(()));
        assert_eq!(
            flood[0].promote(ConnectionPhase::Verified),
            Err(ConnectionLimitError::Connections),
            "an evicted one has no place"
        );
    }

    #[test]
    fn verified_connections_are_refused_and_never_evicted() {
        let registry = registry(8, 8, 2, 8);
        let slots: Vec<ConnectionSlot> =
            (0..3).map(|_| registry.register("10.0.0.1".parse().unwrap())).collect();
        let results: Vec<_> = slots.iter().map(|s| s.promote(ConnectionPhase::Verified)).collect();
        assert_eq!(results, [Ok(()), Ok(()), Err(ConnectionLimitError::Connections)]);
        assert!(!slots.iter().any(is_evicted));
    }

    #[test]
    fn new_anonymous_connections_evict_older_ones() {
        let registry = registry(8, 2, 8, 8);
        let slots: Vec<ConnectionSlot> =
            (0..3).map(|_| registry.register("10.0.0.1".parse().unwrap())).collect();
        assert!(slots.iter().all(|s| s.promote(ConnectionPhase::Anonymous).is_ok()));
        assert_eq!(slots.iter().map(is_evicted).collect::<Vec<_>>(), [true, false, false]);
    }

    #[test]
    fn per_source_limit_counts_an_ipv6_64_as_one_source() {
        let registry = registry(8, 8, 8, 1);
        let first = registry.register("2001:db8::1".parse().unwrap());
        let same = registry.register("2001:db8::ffff:1".parse().unwrap());
        let other = registry.register("2001:db8:0:1::1".parse().unwrap());
        assert_eq!(first.promote(ConnectionPhase::Verified), Ok(()));
        assert_eq!(same.promote(ConnectionPhase::Verified), Err(ConnectionLimitError::Source));
        assert_eq!(other.promote(ConnectionPhase::Verified), Ok(()));
        drop(first);
        assert_eq!(same.promote(ConnectionPhase::Verified), Ok(()));
    }

    #[test]
    fn dropping_a_slot_frees_it() {
        let registry = registry(8, 8, 1, 8);
        let slot = registry.register("10.0.0.1".parse().unwrap());
        slot.promote(ConnectionPhase::Verified).unwrap();
        drop(slot);
        let entries = registry.lock();
        assert_eq!((entries.by_id.len(), entries.verified.len(), entries.verified.is_empty()), (0, 0, true));
    }
}
