//! Tests of readmitting members with a join token.

use super::code;
use crate::apply::FatalApplyError;
use crate::command::{Action, AdminAction, COMMAND_VERSION, Command, PreviousKey};
use crate::identity::ClusterId;
use crate::reply::{JoinOutcome, RefusalCode, Reply};
use crate::state::{CertificateRecord, Cluster, Hash, Session, TokenScope};
use crate::testing::{TestFederation, added, admin, agent, domain, http, instance, name, put, scope};
use crate::time::Millis;

const LATER: Millis = Millis(1 << 41);

fn readmit(token: Hash, (cluster, generation): (ClusterId, u32), key: u8) -> Action {
    Action::Readmit { token, former: PreviousKey { cluster, generation }, key: [key; 32], not_after: LATER }
}

fn readmitted(id: ClusterId, generation: u32) -> Reply {
    Reply::Joined(JoinOutcome::Cluster { id, name: name("east"), trust_domain: domain("east"), generation })
}

fn east(world: &TestFederation) -> Cluster {
    (**world.state.cluster_named(&name("east")).unwrap()).clone()
}

/// A federation in which the exports of `east` are older than those of `west`.
fn world() -> TestFederation {
    let mut world = TestFederation::of(&["east", "west"]);
    world.put("east", vec![put("shop/cart", http())]);
    world.put("west", vec![put("shop/cart", http())]);
    world
}

#[test]
fn readmission_keeps_member_and_revokes_previous_keys() {
    let mut world = world();
    world.lapse("east");
    world.at += 40 * 24 * 3_600_000;
    let (before, shards) = (east(&world), world.state.shards.clone());
    let token = world.token(TokenScope::Member { id: before.id });
    let applied = world.run(None, readmit(token, (before.id, 0), 9));
    assert_eq!(applied.reply, readmitted(before.id, 1));
    let session = before.session.clone().map(|session| Session { closed: true, ..session });
    let certificate = CertificateRecord { key: [9; 32], not_after: LATER };
    let expected = Cluster { certificate, generation: 1, session, ..before.clone() };
    assert_eq!(east(&world), expected);
    assert_eq!(world.state.shards, shards, "its exports keep their age");
    assert!(
        expected.is_generation_revoked(0)
            && !expected.is_generation_revoked(1)
            && !expected.is_generation_revoked(2)
    );
    assert_eq!(world.open("east", instance(7)), Ok(()));

    // The same key may retry the readmission after a lost reply. Another key cannot use the same token.
    assert_eq!(world.run(None, readmit(token, (before.id, 0), 9)).reply, readmitted(before.id, 1));
    assert_eq!(code(&world.run(None, readmit(token, (before.id, 1), 8)).reply), RefusalCode::Consumed);
    // After readmission, a copy of the cluster's previous key is refused even with a new token.
    let next = world.token(TokenScope::Member { id: before.id });
    assert_eq!(code(&world.run(None, readmit(next, (before.id, 0), 8)).reply), RefusalCode::Forbidden);
    assert_eq!(world.run(None, readmit(next, (before.id, 1), 8)).reply, readmitted(before.id, 2));
}

#[test]
fn readmission_token_works_only_for_its_member() {
    let mut world = world();
    let (east, west) = (world.id("east"), world.id("west"));
    let token = world.token(TokenScope::Member { id: east });
    let clusters = world.state.clusters.clone();
    // A plain join with the readmission token, without a previous key of the member, is refused.
    let other_join = Action::Join { token, key: [9; 32], not_after: LATER };
    let reply = world.run(None, other_join).reply;
    assert!(
        matches!(&reply, Reply::Refused(r) if r.message.contains("admits cluster east again")),
        "{reply:?}"
    );
    // Another cluster that received the readmission token by mistake is refused.
    assert_eq!(code(&world.run(None, readmit(token, (west, 0), 9)).reply), RefusalCode::Forbidden);
    // A readmission command that an agent issues itself is refused: only a server may attest that it verified the cluster's
    // previous key.
    assert_eq!(code(&world.run(agent("east"), readmit(token, (east, 0), 9)).reply), RefusalCode::Forbidden);
    assert_eq!(world.state.clusters, clusters);
    // The refused attempts did not consume the readmission token.
    assert_eq!(world.run(None, readmit(token, (east, 0), 9)).reply, readmitted(east, 1));
}

#[test]
fn a_member_does_not_use_up_a_token_for_a_new_cluster() {
    let mut world = TestFederation::of(&["west"]);
    let (west, token) = (world.id("west"), world.token(scope("east")));
    assert_eq!(code(&world.run(None, readmit(token, (west, 0), 9)).reply), RefusalCode::Forbidden);
    assert!(world.state.tokens[&token].consumed.is_none());
}

#[test]
fn readmission_token_expires_and_is_removed_with_member() {
    let mut world = world();
    let id = world.id("east");
    let late = world.token(TokenScope::Member { id });
    world.at += 60_000;
    assert_eq!(code(&world.run(None, readmit(late, (id, 0), 9)).reply), RefusalCode::Expired);
    let left = world.token(TokenScope::Member { id });
    assert_eq!(world.remove("east"), Reply::Done);
    assert_eq!(code(&world.run(None, readmit(left, (id, 0), 9)).reply), RefusalCode::NotFound);
    // A removed member's readmission token does not work for a new member with the same name.
    world.member("east");
    assert_eq!(code(&world.run(None, readmit(left, (id, 0), 9)).reply), RefusalCode::NotFound);
    let hash = [250; 32];
    let gone =
        AdminAction::CreateToken { hash, scope: TokenScope::Member { id }, expires: Millis(world.at + 9) };
    assert_eq!(code(&world.admin(gone)), RefusalCode::NotFound);
}

#[test]
fn a_member_that_joins_by_tokens_of_its_issuer_needs_no_other_and_keeps_its_generation() {
    let mut world = world();
    let id = world.id("east");
    let token = world.token(TokenScope::Member { id });
    assert_eq!(world.run(None, readmit(token, (id, 0), 9)).reply, readmitted(id, 1));
    assert_eq!(world.admin(AdminAction::AddCluster(added("east"))), Reply::Done);
    let (hash, expires) = ([250; 32], Millis(world.at + 9_000));
    let another = AdminAction::CreateToken { hash, scope: TokenScope::Member { id }, expires };
    assert_eq!(code(&world.admin(another)), RefusalCode::Exists);
    let proof = world.proof("east", [40; 32]);
    let entered = Action::JoinByIssuer { proof, key: [3; 32], not_after: LATER };
    assert_eq!(world.run(None, entered).reply, readmitted(id, 1));
}

#[test]
fn recovered_state_never_reuses_a_key_generation() {
    let mut world = world();
    let id = world.id("east");
    let token = world.token(TokenScope::Member { id });
    assert_eq!(world.run(None, readmit(token, (id, 4), 9)).reply, readmitted(id, 5));
}

/// Scenario: after the backup was taken, `east` joined, had its key stolen and was removed. The restored servers know none
/// of this and reuse its id, but must still reject the stolen key.
#[test]
fn id_reused_after_restore_rejects_previous_owners_keys() {
    let saved = TestFederation::of(&["west"]).state;
    let restored = |version| {
        let mut world = TestFederation::of(&["west"]);
        world.state = saved.clone();
        world.state.start_generation(Millis(1_797_000_000_000));
        world.state.meta.cluster_version = version;
        world
    };
    let mut world = restored(COMMAND_VERSION);
    let token = world.token(scope("east"));
    let join = || Action::Join { token, key: [9; 32], not_after: LATER };
    let id = ClusterId(saved.meta.next_cluster);
    // Retrying the join, as after a lost reply, returns the same reply.
    for _ in 0..2 {
        assert_eq!(world.run(None, join()).reply, readmitted(id, 1_797_000_000));
    }
    assert!(east(&world).is_generation_revoked(0) && !east(&world).is_generation_revoked(1_797_000_000));
    let again = world.token(TokenScope::Member { id });
    assert_eq!(code(&world.run(None, readmit(again, (id, 0), 8)).reply), RefusalCode::Forbidden);
    // The keys of clusters that were members in the backup stay valid.
    assert!(!world.state.cluster_named(&name("west")).unwrap().is_generation_revoked(0));

    let mut world = restored(COMMAND_VERSION);
    assert_eq!(world.admin(AdminAction::AddCluster(added("east"))), Reply::Done);
    let proof = world.proof("east", [40; 32]);
    let entered = Action::JoinByIssuer { proof, key: [3; 32], not_after: LATER };
    assert_eq!(world.run(None, entered).reply, readmitted(id, 1_797_000_000));

    // At command version 4 a new cluster's key generation stays 0 after a restore, because older servers must compute the
    // same state.
    let mut world = restored(4);
    world.join("east");
    assert_eq!(east(&world).generation, 0);
}

/// An older server halts on a readmission command, so none may be proposed until all servers support it.
#[test]
fn readmission_needs_its_version() {
    let mut world = world();
    let id = world.id("east");
    let create = AdminAction::CreateToken { hash: [1; 32], scope: TokenScope::Member { id }, expires: LATER };
    let create = Action::Admin { key: [1; 16], action: create };
    assert_eq!([&create, &readmit([1; 32], (id, 0), 9)].map(Action::version), [4, 4]);
    world.state.meta.cluster_version = 3;
    let index = world.index + 1;
    let command = Command { min_version: 4, at: Millis(1), principal: admin(), action: create };
    assert_eq!(
        world.state.apply(index, &command),
        Err(FatalApplyError::AboveClusterVersion { index, needs: 4, at: 3 })
    );
}
