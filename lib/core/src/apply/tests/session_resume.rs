//! Tests of session resume: what a resumed session keeps, and when a session starts again at sequence number 0.

use crate::command::{Action, CatalogChange, SESSION_RESUME_VERSION};
use crate::identity::{ClusterId, InstanceId, SessionId};
use crate::reply::{CatalogError, CatalogResult, Reply};
use crate::state::{Lease, Session};
use crate::testing::{TestFederation, agent, bundle, http, instance, key, put, put_endpoints};
use crate::time::Millis;
use proptest::prelude::*;
use std::collections::BTreeSet;

const EAST: ClusterId = ClusterId(1);

fn id(number: u64) -> SessionId {
    SessionId::numbered(number, [7; 8])
}

fn current(world: &TestFederation) -> Session {
    world.state.clusters[&EAST].session.clone().unwrap()
}

fn open_action(session: SessionId, instance: InstanceId, resume: Option<u64>) -> Action {
    Action::OpenSession { cluster: EAST, session, instance, uid: None, resume }
}

fn open(world: &mut TestFederation, session: SessionId, by: InstanceId, resume: Option<u64>) -> Session {
    assert_eq!(world.run(agent("east"), open_action(session, by, resume)).reply, Reply::Session(Ok(())));
    current(world)
}

fn write(world: &mut TestFederation, session: SessionId, sequence: u64, service: &str) -> Reply {
    let changes = vec![put(service, http())];
    world.run(agent("east"), Action::Catalog { cluster: EAST, session, sequence, changes }).reply
}

/// A federation whose cluster `east` has a synced and closed session `id(1)`. Each write had a refused change.
fn after_writes(count: u64) -> TestFederation {
    let mut world = TestFederation::new();
    assert_eq!(world.join("east"), EAST);
    open(&mut world, id(1), instance(1), None);
    for _ in 0..count {
        let changes =
            vec![put_endpoints("shop/none", vec![]), CatalogChange::Synced { services: BTreeSet::new() }];
        assert_eq!(world.write("east", changes).refused.len(), 1);
    }
    world.close();
    world
}

#[test]
fn only_a_resume_needs_the_new_command_version() {
    let versions = [None, Some(1)].map(|resume| open_action(id(1), instance(1), resume).version());
    assert_eq!(versions, [1, SESSION_RESUME_VERSION]);
}

#[test]
fn resumed_session_keeps_its_progress_and_revives_the_lease() {
    for acknowledged in [2, 3] {
        let mut world = after_writes(3);
        world.lapse("east");
        let previous = current(&world);
        let resumed = open(&mut world, id(1).renumbered(2), instance(1), Some(acknowledged));
        let now = world.state.meta.now;
        assert_eq!(resumed, Session { id: id(2), opened: now, closed: false, ..previous });
        assert_eq!(world.state.clusters[&EAST].lease, Lease::Live { since: now });
    }
}

#[test]
fn repeated_write_gets_the_cached_result_and_the_previous_stream_is_fenced() {
    let mut world = after_writes(3);
    let cached = CatalogResult::clone(&current(&world).last_result);
    let resumed = open(&mut world, id(2), instance(1), Some(2));
    assert_eq!(write(&mut world, id(2), 3, "shop/cart"), Reply::Catalog(Ok(cached)));
    assert_eq!(write(&mut world, id(1), 4, "shop/cart"), Reply::Catalog(Err(CatalogError::Fenced)));
    world.run(None, Action::Close { cluster: EAST, session: id(1) });
    assert_eq!((current(&world), world.state.services().count()), (resumed, 0));
}

#[test]
fn mismatched_resume_opens_an_ordinary_session() {
    for (case, writes, session, by, acknowledged) in [
        ("nothing was acknowledged", 1, id(2), 1, 0),
        ("two writes are unacknowledged", 3, id(2), 1, 1),
        ("an acknowledged write is missing", 3, id(2), 1, 4),
        ("the highest sequence number", 3, id(2), 1, u64::MAX),
        ("another origin", 3, SessionId::numbered(2, [8; 8]), 1, 3),
        ("another instance", 3, id(2), 2, 3),
    ] {
        let [asked, ordinary] = [Some(acknowledged), None]
            .map(|resume| open(&mut after_writes(writes), session, instance(by), resume));
        assert_eq!((asked.sequence, asked.synced), (0, false), "{case}");
        assert_eq!(asked, ordinary, "{case}");
    }
}

#[test]
fn restored_session_is_not_resumed() {
    for acknowledged in [3, 4] {
        let mut world = after_writes(3);
        world.state.start_generation(Millis(1_797_000_000_000));
        // A server writes a newer trust bundle as write 4. The agent's own write 4 is not in the backup.
        world.put("east", vec![CatalogChange::PutBundle { bundle: bundle("east", 2) }]);
        assert_eq!(open(&mut world, id(2), instance(1), Some(acknowledged)).sequence, 0);
    }
}

proptest! {
    /// Each write has some failed attempts, which are applied before the reconnect (`true`) or arrive after it.
    #[test]
    fn no_write_is_lost_across_reconnects(writes in prop::collection::vec(prop::collection::vec(any::<bool>(), 0..4), 1..8)) {
        let mut world = after_writes(1);
        let (mut number, mut sent) = (1, BTreeSet::new());
        for (sequence, attempts) in (2u64..).zip(writes) {
            let service = format!("shop/s{sequence}");
            for is_applied in attempts {
                let previous = id(number);
                if is_applied {
                    write(&mut world, previous, sequence, &service);
                }
                number += 1;
                prop_assert!(open(&mut world, id(number), instance(1), Some(sequence - 1)).synced);
                let delayed = write(&mut world, previous, sequence, &service);
                prop_assert_eq!(delayed, Reply::Catalog(Err(CatalogError::Fenced)));
            }
            let reply = write(&mut world, id(number), sequence, &service);
            prop_assert_eq!(reply, Reply::Catalog(Ok(CatalogResult::default())));
            sent.insert(key(&service));
            prop_assert_eq!(&world.state.services().cloned().collect::<BTreeSet<_>>(), &sent);
        }
    }
}
