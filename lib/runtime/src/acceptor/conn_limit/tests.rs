use super::*;

fn registry(
    handshakes: usize,
    anonymous: usize,
    connections: usize,
    per_source: usize,
) -> ConnectionRegistry {
    ConnectionRegistry::new(&AcceptorLimits {
        queued: handshakes,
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
    let slots: Vec<ConnectionSlot> = (0..3).map(|_| registry.register("10.0.0.1".parse().unwrap())).collect();
    let results: Vec<_> = slots.iter().map(|s| s.promote(ConnectionPhase::Verified)).collect();
    assert_eq!(results, [Ok(()), Ok(()), Err(ConnectionLimitError::Connections)]);
    assert!(!slots.iter().any(is_evicted));
}

#[test]
fn new_anonymous_connections_evict_older_ones() {
    let registry = registry(8, 2, 8, 8);
    let slots: Vec<ConnectionSlot> = (0..3).map(|_| registry.register("10.0.0.1".parse().unwrap())).collect();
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

fn connect(registry: &ConnectionRegistry, host: u8, phase: ConnectionPhase) -> ConnectionSlot {
    let slot = registry.register([10, 0, 0, host].into());
    slot.promote(phase).unwrap();
    slot
}

#[test]
fn a_started_handshake_is_evicted_only_by_other_started_handshakes() {
    let registry = registry(2, 8, 8, 8);
    let started = connect(&registry, 1, ConnectionPhase::Handshake);
    let _queued = [1; 10].map(|host| registry.register([10, 0, 0, host].into()));
    assert!(!is_evicted(&started));
    let _stalled = [1; 2].map(|host| connect(&registry, host, ConnectionPhase::Handshake));
    assert!(is_evicted(&started));
}

#[test]
fn a_protected_connection_is_not_evicted_and_is_the_newest_afterwards() {
    let registry = registry(8, 2, 8, 8);
    let anonymous = |host| connect(&registry, host, ConnectionPhase::Anonymous);
    let protected = anonymous(1);
    let guard = protected.client().protect();
    drop(protected.client().protect());
    let verified = connect(&registry, 9, ConnectionPhase::Verified);
    drop(verified.client().protect());
    let others = [2, 3, 4].map(anonymous);
    assert_eq!(others.each_ref().map(is_evicted), [true, false, false]);
    drop(guard);
    let _next = anonymous(5);
    assert!(others.iter().all(is_evicted) && !is_evicted(&protected));
    let _last = anonymous(6);
    assert!(is_evicted(&protected) && !is_evicted(&verified));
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
