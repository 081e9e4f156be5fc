//! Tests of command effects and refusals. Each test applies real commands and asserts whole values.

mod capacity;
mod catalog;
mod drain;
mod enrolment;
mod issuer;
mod readmission;
mod routing;
mod session_resume;
mod sessions;
mod users;

use crate::apply::FatalApplyError;
use crate::apply::events::StateEvents;
use crate::command::{
    ADMIN_CLOCK_SKEW_WINDOW_MS, Action, AdminAction, COMMAND_VERSION, CatalogChange, Command, admin_key,
};
use crate::identity::{ClusterId, FederationId, Principal, ServerId, SessionId};
use crate::name::{ClusterName, ServiceAccount, TrustDomain};
use crate::reply::{RefusalCode, Reply};
use crate::state::{CatalogLimits, LaneVerdict, MAX_ADMIN_RESULTS, RecordKey, ServerRecord, State};
use crate::testing::{TestFederation, admin, agent, name};
use crate::time::{Millis, Revision};
use std::collections::BTreeSet;

fn code(reply: &Reply) -> RefusalCode {
    match reply {
        Reply::Refused(refusal) => refusal.code,
        other => panic!("not refused: {other:?}"),
    }
}

fn found() -> Action {
    let trust_domain = TrustDomain::parse("fed").unwrap();
    Action::Found { federation: FederationId([7; 16]), trust_domain, limits: CatalogLimits::default() }
}

fn plain(min_version: u32, action: Action) -> Command {
    Command { min_version, at: Millis(5), principal: None, action }
}

#[test]
fn replica_stops_instead_of_diverging() {
    let remove = || Action::RemoveServer { id: ServerId(1) };
    let mut state = State::empty();
    assert_eq!(state.apply(1, &plain(1, remove())), Err(FatalApplyError::NotFounded { index: 1 }));
    let newer = COMMAND_VERSION + 1;
    assert_eq!(
        state.apply(1, &plain(newer, found())),
        Err(FatalApplyError::TooNew { index: 1, needs: newer })
    );
    assert_eq!(state, State::empty());
    state.apply(1, &plain(1, found())).unwrap();
    let founded = state.clone();
    assert_eq!(state.apply(2, &plain(1, found())), Err(FatalApplyError::FoundedTwice { index: 2 }));
    assert_eq!(
        state.apply(1, &plain(1, remove())),
        Err(FatalApplyError::OutOfOrder { index: 1, applied: 1 })
    );
    assert_eq!(
        state.apply(2, &plain(newer, remove())),
        Err(FatalApplyError::TooNew { index: 2, needs: newer })
    );
    state.meta.cluster_version = 1;
    assert_eq!(state, founded);
}

#[test]
fn fatal_command_fails_precheck_and_changes_nothing() {
    let mut state = State::empty();
    let remove = |version| plain(version, Action::RemoveServer { id: ServerId(1) });
    assert_eq!(state.can_apply(&remove(1)), Err(FatalApplyError::NotFounded { index: 1 }));
    state.apply(1, &plain(1, found())).unwrap();
    let before = state.clone();
    assert_eq!(state.can_apply(&remove(1)), Ok(()));
    assert_eq!(
        state.can_apply(&remove(2)),
        Err(FatalApplyError::AboveClusterVersion { index: 2, needs: 2, at: 1 })
    );
    assert_eq!(state.can_apply(&plain(1, found())), Err(FatalApplyError::FoundedTwice { index: 2 }));
    assert_eq!(state, before);
}

#[test]
fn the_version_is_raised_to_what_this_build_understands_and_never_lowered() {
    let mut state = State::empty();
    state.apply(1, &plain(1, found())).unwrap();
    let raise = |version| plain(1, Action::RaiseVersion { version });
    let newer = COMMAND_VERSION + 1;
    assert_eq!(state.apply(2, &raise(newer)), Err(FatalApplyError::TooNew { index: 2, needs: newer }));
    state.apply(2, &raise(COMMAND_VERSION)).unwrap();
    assert_eq!(state.meta.cluster_version, COMMAND_VERSION);
    state.apply(3, &raise(1)).unwrap();
    assert_eq!(state.meta.cluster_version, COMMAND_VERSION);
}

/// An older server stops at a long cluster name, so none may be proposed until all servers support them.
#[test]
fn long_cluster_names_need_command_version() {
    let needed = |length: usize| {
        let name = ClusterName::parse(&"a".repeat(length)).unwrap();
        let remove = AdminAction::RemoveCluster { name: name.clone() };
        let lanes = CatalogChange::PutLanes { lanes: vec![(name.clone(), LaneVerdict::Up, None)] };
        let gone = CatalogChange::RemoveLanes { targets: [name].into() };
        let catalog = |changes| Action::Catalog {
            cluster: ClusterId(1),
            session: SessionId([1; 16]),
            sequence: 1,
            changes,
        };
        let actions =
            [Action::Admin { key: [1; 16], action: remove }, catalog(vec![lanes]), catalog(vec![gone])];
        actions.map(|action| action.version())
    };
    assert_eq!((needed(40), needed(41)), ([1; 3], [4; 3]));
}

#[test]
fn refusal_advances_only_revision_and_time() {
    let mut world = TestFederation::of(&["east"]);
    let before = world.state.clone();
    world.at = 50_000;
    let applied = world.run(agent("east"), Action::RemoveServer { id: ServerId(1) });
    assert_eq!(code(&applied.reply), RefusalCode::Forbidden);
    assert_eq!((applied.dirty, applied.events), (BTreeSet::from([RecordKey::Meta]), StateEvents::default()));
    let mut expected = before;
    expected.meta.revision = Revision { generation: 1, index: world.index };
    expected.meta.now = Millis(50_000);
    assert_eq!(world.state, expected);
}

#[test]
fn time_never_goes_back() {
    let mut world = TestFederation::new();
    world.at = 9_000;
    world.join("east");
    world.at = 10;
    world.join("west");
    assert!(world.state.meta.now >= Millis(9_000));
    assert!(world.state.cluster_named(&name("west")).unwrap().joined >= Millis(9_000));
}

#[test]
fn a_server_records_its_own_address_and_nobody_elses() {
    let put = |id, address: &str| Action::PutServer {
        id: ServerId(id),
        address: address.to_owned(),
        status_address: "127.0.0.1:2".to_owned(),
    };
    let server = |id| Some(crate::identity::Principal::Server(ServerId(id)));
    let mut world = TestFederation::new();
    assert_eq!(world.run(server(1), put(1, "127.0.0.1:1")).reply, Reply::Done);
    assert_eq!(code(&world.run(server(2), put(1, "127.0.0.1:9")).reply), RefusalCode::Forbidden);
    assert_eq!(code(&world.run(agent("east"), put(2, "127.0.0.1:9")).reply), RefusalCode::Forbidden);
    assert_eq!(code(&world.run(None, put(2, "")).reply), RefusalCode::Invalid);
    assert_eq!(code(&world.run(None, put(0, "a:1")).reply), RefusalCode::Invalid);
    let servers = world.state.servers.values().map(|server| (**server).clone()).collect::<Vec<_>>();
    let (address, status_address) = ("127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned());
    assert_eq!(servers, [ServerRecord { id: ServerId(1), address, status_address, capacity: 0 }]);
    assert_eq!(world.state.meta.next_server, 2);
    assert_eq!(world.run(admin(), Action::RemoveServer { id: ServerId(1) }).reply, Reply::Done);
    assert_eq!(
        code(&world.run(admin(), Action::RemoveServer { id: ServerId(1) }).reply),
        RefusalCode::NotFound
    );
    assert_eq!(world.state.meta.next_server, 2);
}

#[test]
fn admin_command_runs_once_per_idempotency_key() {
    let mut world = TestFederation::of(&["east"]);
    let removal = |key| Action::Admin { key, action: AdminAction::RemoveCluster { name: name("east") } };
    assert_eq!(world.run(admin(), removal([200; 16])).reply, Reply::Done);
    let after = world.state.clusters.clone();
    assert_eq!(world.run(admin(), removal([200; 16])).reply, Reply::Done);
    assert_eq!(code(&world.run(admin(), removal([201; 16])).reply), RefusalCode::NotFound);
    assert_eq!(code(&world.run(admin(), removal([201; 16])).reply), RefusalCode::NotFound);
    assert_eq!(world.state.clusters, after);
    for who in [None, agent("east")] {
        assert_eq!(code(&world.run(who, removal([202; 16])).reply), RefusalCode::Forbidden);
    }
    // An unauthorized admin command caches no result, so it cannot occupy an idempotency key or evict other results.
    assert!(world.state.admin_results.values().all(|result| result.key != [202; 16]));
}

#[test]
fn idempotency_keys_are_scoped_per_admin() {
    let mut world = TestFederation::of(&["east", "west"]);
    let removal =
        |of| Action::Admin { key: [200; 16], action: AdminAction::RemoveCluster { name: name(of) } };
    let other = || Some(Principal::Admin(ServiceAccount::parse("other").unwrap()));
    assert_eq!(world.run(admin(), removal("east")).reply, Reply::Done);
    assert_eq!(code(&world.run(other(), removal("east")).reply), RefusalCode::NotFound);
    assert_eq!(world.run(admin(), removal("east")).reply, Reply::Done);
    assert_eq!(crate::diagnostics::invariants::check(&world.state), []);
}

#[test]
fn a_retry_that_comes_after_its_answer_was_evicted_is_not_run_again() {
    let mut world = TestFederation::of(&["west"]);
    let removal = |ms, n: usize, of| {
        let mut unique = [0; 10];
        unique[..8].copy_from_slice(&(n as u64).to_be_bytes());
        let action = AdminAction::RemoveCluster { name: name(of) };
        Action::Admin { key: admin_key(Millis(ms), unique), action }
    };
    let issued = world.at;
    assert_eq!(world.run(admin(), removal(issued, 0, "west")).reply, Reply::Done);
    world.join("west");
    for n in 1..=MAX_ADMIN_RESULTS {
        world.run(admin(), removal(world.at, n, "nobody"));
    }
    let before = world.state.clone();
    assert_eq!(code(&world.run(admin(), removal(issued, 0, "west")).reply), RefusalCode::Forgotten);
    assert_eq!(code(&world.run(admin(), removal(issued, 7_777, "west")).reply), RefusalCode::Forgotten);
    assert_eq!(
        (&world.state.clusters, &world.state.admin_results),
        (&before.clusters, &before.admin_results)
    );
    assert_eq!(world.run(admin(), removal(world.at, 8_888, "west")).reply, Reply::Done);
}

#[test]
fn future_clock_does_not_lock_out_admins_for_long() {
    let mut world = TestFederation::new();
    let nobody = |key| Action::Admin { key, action: AdminAction::RemoveCluster { name: name("nobody") } };
    for n in 0..=MAX_ADMIN_RESULTS {
        let unique = u16::try_from(n).unwrap().to_be_bytes();
        let mut key = [255; 16];
        key[14..].copy_from_slice(&unique);
        world.run(admin(), nobody(key));
    }
    let late = admin_key(Millis(world.at).plus(ADMIN_CLOCK_SKEW_WINDOW_MS + 1), [0; 10]);
    assert_eq!(code(&world.run(admin(), nobody(late)).reply), RefusalCode::NotFound);
}

#[test]
fn admin_result_cache_evicts_oldest_first() {
    let mut world = TestFederation::new();
    let key = |n: usize| {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&(n as u64).to_be_bytes());
        key
    };
    let removal =
        |n| Action::Admin { key: key(n), action: AdminAction::RemoveCluster { name: name("nobody") } };
    for n in 0..MAX_ADMIN_RESULTS {
        world.run(admin(), removal(n));
    }
    let applied = world.run(admin(), removal(MAX_ADMIN_RESULTS));
    let retained: Vec<_> = world.state.admin_results.values().map(|result| result.key).collect();
    assert_eq!(retained, (1..=MAX_ADMIN_RESULTS).map(key).collect::<Vec<_>>());
    assert_eq!(applied.dirty.len(), 3, "the federation's facts, the new result and the dropped one");
}
