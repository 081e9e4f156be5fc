//! Tests of adding and revoking users.

use super::code;
use crate::apply::users::{MAX_USERS, USER_RETENTION_PERIOD_MS};
use crate::command::{Action, AdminAction, admin_key};
use crate::identity::Principal;
use crate::reply::{RefusalCode, Reply};
use crate::state::{RecordKey, State, UserCertificate, UserId, UserRole};
use crate::testing::TestFederation;
use crate::time::Millis;

fn admin(name: &str) -> UserId {
    UserId::admin(name.parse().unwrap())
}

fn reader(name: &str) -> UserId {
    UserId { role: UserRole::Reader, name: name.parse().unwrap() }
}

fn add(user: &UserId, generation: u32) -> AdminAction {
    let certificate = UserCertificate { generation, not_after: Millis(9_000_000) };
    AdminAction::AddUser { user: user.clone(), certificate }
}

fn revoke(user: &UserId) -> AdminAction {
    AdminAction::RevokeUser { user: user.clone(), below: None }
}

impl TestFederation {
    /// Runs an action as this administrator, and checks that every changed user record is marked dirty.
    fn run_as(&mut self, by: &str, action: AdminAction) -> Reply {
        let (before, key) = (self.state.users.clone(), admin_key(Millis(self.at), [0; 10]));
        let outcome = self.run(Some(Principal::Admin(by.parse().unwrap())), Action::Admin { key, action });
        for user in before.keys().chain(self.state.users.keys()) {
            let is_same = before.get(user) == self.state.users.get(user);
            assert!(is_same || outcome.dirty.contains(&RecordKey::User(user.clone())), "{user}");
        }
        outcome.reply
    }

    /// Records a certificate as a server does, and returns its generation.
    fn issue(&mut self, user: &UserId) -> u32 {
        let generation = self.state.next_user_generation(user, Millis(self.at));
        assert_eq!(self.run_as("root", add(user, generation)), Reply::Done);
        generation
    }

    fn accepts<const N: usize>(&self, user: &UserId, generations: [u32; N]) -> [bool; N] {
        generations.map(|generation| self.state.user_revocation(user, generation).is_none())
    }
}

#[test]
fn a_name_that_is_added_again_does_not_revive_old_certificates() {
    let (mut world, bob) = (TestFederation::new(), admin("bob"));
    let first = world.issue(&bob);
    assert_eq!(world.accepts(&bob, [0, first]), [true, true]);
    assert_eq!(world.run_as("root", revoke(&bob)), Reply::Done);
    assert_eq!(world.accepts(&bob, [0, first, u32::MAX]), [false; 3]);
    assert_eq!(world.accepts(&reader("bob"), [0]), [true]);
    // A server chose this generation before the revocation.
    assert_eq!(code(&world.run_as("root", add(&bob, first))), RefusalCode::Expired);
    let second = world.issue(&bob);
    assert_eq!(world.accepts(&bob, [0, first, second]), [false, false, true]);
    world.at += 5_000;
    let third = world.issue(&bob);
    assert_eq!(world.accepts(&bob, [first, second, third]), [false, true, true]);
    assert_eq!(State::from_records(world.state.records()), Ok(world.state));
}

#[test]
fn a_revocation_covers_a_certificate_from_a_clock_that_was_ahead() {
    let (mut world, bob) = (TestFederation::new(), admin("bob"));
    world.run_as("root", add(&bob, 500));
    world.run_as("root", revoke(&bob));
    let next = world.issue(&bob);
    assert_eq!(world.accepts(&bob, [500, next]), [false, true]);
}

#[test]
fn one_administrator_always_remains() {
    let mut world = TestFederation::new();
    assert_eq!(code(&world.run_as("root", revoke(&admin("root")))), RefusalCode::Invalid);
    world.issue(&admin("bob"));
    assert_eq!(world.run_as("bob", revoke(&admin("root"))), Reply::Done);
    assert_eq!(code(&world.run_as("root", revoke(&admin("bob")))), RefusalCode::Forbidden);
    assert_eq!(code(&world.run_as("root", add(&admin("root"), u32::MAX))), RefusalCode::Forbidden);
    assert_eq!(code(&world.run_as("bob", revoke(&admin("bob")))), RefusalCode::Invalid);
}

#[test]
fn reserved_administrators_are_neither_added_nor_revoked() {
    let mut world = TestFederation::new();
    for name in ["kubernetes", "root-key", "restore"] {
        assert_eq!(code(&world.run_as("root", add(&admin(name), 1))), RefusalCode::Invalid);
        assert_eq!(code(&world.run_as("root", revoke(&admin(name)))), RefusalCode::Invalid);
        world.issue(&reader(name));
    }
    world.run_as("root-key", add(&admin("bob"), 1));
    let unrecorded = world.state.unrecorded_admins(&"kubernetes".parse().unwrap());
    assert_eq!(unrecorded, [admin("kubernetes"), admin("root")].into());
}

#[test]
fn a_replayed_revocation_spares_only_later_certificates() {
    let mut world = TestFederation::new();
    let (bob, eve) = (admin("bob"), admin("eve"));
    world.run_as("root", add(&bob, 30));
    world.run_as("root", add(&eve, 10));
    for (user, below) in [(&bob, 20), (&eve, 20), (&bob, 5)] {
        let replay = AdminAction::RevokeUser { user: user.clone(), below: Some(below) };
        assert_eq!(world.run_as("restore", replay), Reply::Done);
    }
    assert_eq!(world.accepts(&bob, [10, 30]), [false, true]);
    assert_eq!(world.accepts(&eve, [10, 25]), [false, false]);
    world.run_as("root", add(&eve, 40));
    assert_eq!(world.accepts(&eve, [25, 40]), [false, true]);
}

#[test]
fn the_table_is_bounded_and_forgets_only_expired_readers() {
    let mut world = TestFederation::new();
    world.run_as("root", revoke(&admin("eve")));
    let (certificate, by) = (UserCertificate { generation: 1, not_after: Millis(2) }, admin("root").name);
    for n in 1..MAX_USERS {
        world.state.record_user_certificate(&reader(&format!("r{n}")), certificate, &by, Millis(1));
    }
    assert_eq!(code(&world.run_as("root", add(&admin("bob"), 1))), RefusalCode::Invalid);
    world.issue(&reader("r1"));
    assert_eq!(world.run_as("root", revoke(&reader("unlisted"))), Reply::Done);
    world.at += USER_RETENTION_PERIOD_MS + 1;
    world.issue(&admin("bob"));
    assert_eq!(world.state.users.keys().collect::<Vec<_>>(), [&admin("bob"), &admin("eve")]);
}

#[test]
fn an_operator_is_no_administrator() {
    let mut world = TestFederation::new();
    let operator = UserId { role: UserRole::Operator, ..admin("root") };
    world.issue(&operator);
    assert_eq!(code(&world.run_as("root", revoke(&admin("root")))), RefusalCode::Invalid);
    for action in [add(&admin("bob"), 1), add(&operator, 1), revoke(&admin("root"))] {
        let action = Action::Admin { key: admin_key(Millis(world.at), [1; 10]), action };
        let outcome = world.run(Some(Principal::Operator(operator.name.clone())), action);
        assert_eq!(code(&outcome.reply), RefusalCode::Forbidden);
    }
    assert_eq!(world.run_as("root", revoke(&operator)), Reply::Done);
    assert_eq!([&operator, &admin("root")].map(|user| world.accepts(user, [0])), [[false], [true]]);
    world.at += USER_RETENTION_PERIOD_MS + 1;
    world.issue(&admin("bob"));
    assert!(!world.state.users.contains_key(&operator));
}

#[test]
fn only_operators_need_command_version_9() {
    let operator = UserId { role: UserRole::Operator, ..admin("ann") };
    let actions = [add(&admin("ann"), 1), revoke(&reader("ann")), add(&operator, 1), revoke(&operator)];
    assert_eq!(actions.map(|action| Action::Admin { key: [0; 16], action }.version()), [7, 7, 10, 10]);
}
