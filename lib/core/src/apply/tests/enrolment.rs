//! Tests of join tokens, joining, renewal and removal.

use super::code;
use crate::command::{Action, AdminAction};
use crate::identity::{ClusterId, ServerId};
use crate::reply::{JoinOutcome, RefusalCode, Reply};
use crate::state::LaneVerdict;
use crate::state::{CertificateRecord, Hash, NamespaceGrant, TokenScope};
use crate::testing::{TestFederation, admin, agent, domain, http, lanes, name, put, scope};
use crate::time::Millis;

fn join(world: &mut TestFederation, token: Hash, key: u8) -> Reply {
    world.run(None, Action::Join { token, key: [key; 32], not_after: Millis(77_000) }).reply
}

fn create(world: &mut TestFederation, scope: TokenScope, expires: u64) -> Reply {
    let hash = [world.state.tokens.len() as u8 + 100; 32];
    world.admin(AdminAction::CreateToken { hash, scope, expires: Millis(expires) })
}

fn joined(id: u64, cluster: &str) -> Reply {
    let (name, trust_domain) = (name(cluster), domain(cluster));
    Reply::Joined(JoinOutcome::Cluster { id: ClusterId(id), name, trust_domain, generation: 0 })
}

#[test]
fn a_token_is_consumed_by_one_key_which_may_retry() {
    let mut world = TestFederation::new();
    let token = world.token(scope("east"));
    assert_eq!(join(&mut world, token, 1), joined(1, "east"));
    assert_eq!(code(&join(&mut world, token, 2)), RefusalCode::Consumed);
    let retried = Action::Join { token, key: [1; 32], not_after: Millis(88_000) };
    assert_eq!(world.run(None, retried).reply, joined(1, "east"));
    assert_eq!(world.state.clusters.len(), 1);
    let record = CertificateRecord { key: [1; 32], not_after: Millis(88_000) };
    assert_eq!(world.state.cluster_named(&name("east")).unwrap().certificate, record);
    assert_eq!(code(&join(&mut world, [9; 32], 1)), RefusalCode::NotFound);
}

#[test]
fn token_expires_by_log_time() {
    let mut world = TestFederation::new();
    let token = world.token(scope("east"));
    world.at += 60_000;
    assert_eq!(code(&join(&mut world, token, 1)), RefusalCode::Expired);
    assert!(world.state.clusters.is_empty());
    // A command proposed with an earlier timestamp (a slow clock) does not make the expired join token valid again.
    world.at = 1;
    assert_eq!(code(&join(&mut world, token, 1)), RefusalCode::Expired);
}

#[test]
fn join_is_refused_to_authenticated_clients() {
    let mut world = TestFederation::of(&["west"]);
    let token = world.token(scope("east"));
    let action = Action::Join { token, key: [1; 32], not_after: Millis(1) };
    assert_eq!(code(&world.run(agent("west"), action).reply), RefusalCode::Forbidden);
}

#[test]
fn a_name_and_a_trust_domain_belong_to_one_member() {
    let mut world = TestFederation::new();
    let (early, twin) = (world.token(scope("east")), world.token(scope("east")));
    let alias = |name_: &str, domain_: &str| TokenScope::Cluster {
        identities: NamespaceGrant::all(),
        name: name(name_),
        trust_domain: domain_.parse().unwrap(),
        exports: NamespaceGrant::all(),
        imports: NamespaceGrant::all(),
    };
    let thief = world.token(alias("other", "east.fed"));
    assert_eq!(join(&mut world, early, 1), joined(1, "east"));
    assert_eq!(code(&join(&mut world, twin, 1)), RefusalCode::Exists);
    assert_eq!(code(&join(&mut world, thief, 1)), RefusalCode::Exists);
    let later = world.at + 1_000;
    for (scope, expected) in [
        (alias("east", "new.fed"), RefusalCode::Exists),
        (alias("new", "east.fed"), RefusalCode::Exists),
        (alias("new", "fed"), RefusalCode::Exists),
    ] {
        assert_eq!(code(&create(&mut world, scope, later)), expected);
    }
    let past = world.at - 1;
    assert_eq!(code(&create(&mut world, alias("new", "new.fed"), past)), RefusalCode::Invalid);
    let odd = TokenScope::Cluster {
        identities: NamespaceGrant::all(),
        name: name("new"),
        trust_domain: domain("new"),
        exports: NamespaceGrant { namespaces: vec!["Shop?".to_owned()] },
        imports: NamespaceGrant::all(),
    };
    assert_eq!(code(&create(&mut world, odd, later)), RefusalCode::Invalid);
}

#[test]
fn reused_name_gets_new_id_and_old_certificate_is_rejected() {
    let mut world = TestFederation::of(&["east"]);
    let old = world.id("east");
    assert_eq!(world.remove("east"), Reply::Done);
    world.member("east");
    assert_eq!((old, world.id("east")), (ClusterId(1), ClusterId(2)));
    let renew = Action::Renew { cluster: old, key: [5; 32], not_after: Millis(9) };
    assert_eq!(code(&world.run(agent("east"), renew).reply), RefusalCode::NotFound);
}

#[test]
fn a_removed_cluster_leaves_nothing_behind() {
    let mut world = TestFederation::of(&["east", "west"]);
    world.put("west", vec![put("shop/cart", http())]);
    world.put("east", vec![lanes(&[("west", LaneVerdict::Up)])]);
    let west = world.id("west");
    world.remove("west");
    let state = &world.state;
    assert!(state.clusters.get(&west).is_none() && state.shards.is_empty() && state.exported.is_empty());
    assert!(
        state.by_name.get(&name("west")).is_none() && state.by_trust_domain.get(&domain("west")).is_none()
    );
    assert!(state.tokens.values().all(|token| token.consumed.as_ref().unwrap().cluster != Some(west)));
    assert!(state.cluster_named(&name("east")).unwrap().lanes.is_empty());
    assert_eq!(crate::diagnostics::invariants::check(state), []);
}

#[test]
fn removed_cluster_cannot_rejoin_with_leftover_token() {
    let mut world = TestFederation::of(&["west"]);
    let [first, second, other] = ["east", "east", "edge"].map(|to| world.token(scope(to)));
    let join = |token| Action::Join { token, key: [1; 32], not_after: Millis(1 << 40) };
    assert!(matches!(world.run(None, join(first)).reply, Reply::Joined(_)));
    assert_eq!(world.remove("east"), Reply::Done);
    assert_eq!(code(&world.run(None, join(second)).reply), RefusalCode::NotFound);
    assert!(matches!(world.run(None, join(other)).reply, Reply::Joined(_)));
    // Removing a cluster also revokes its unused join tokens.
    let unused = world.token(scope("east"));
    assert_eq!(world.remove("east"), Reply::Done);
    assert_eq!(code(&world.run(None, join(unused)).reply), RefusalCode::NotFound);
    assert_eq!(code(&world.remove("east")), RefusalCode::NotFound);
}

#[test]
fn a_certificate_is_renewed_by_its_own_cluster() {
    let mut world = TestFederation::of(&["east", "west"]);
    let renew = |cluster| Action::Renew { cluster, key: [5; 32], not_after: Millis(99_000) };
    let east = world.id("east");
    assert_eq!(code(&world.run(agent("west"), renew(east)).reply), RefusalCode::Forbidden);
    assert_eq!(world.run(agent("east"), renew(east)).reply, Reply::Done);
    let record = CertificateRecord { key: [5; 32], not_after: Millis(99_000) };
    assert_eq!(world.state.cluster_named(&name("east")).unwrap().certificate, record);
}

#[test]
fn server_id_is_never_reused() {
    let mut world = TestFederation::new();
    let later = world.at + 10_000;
    let server = |id| TokenScope::Server { id: ServerId(id) };
    let created = |id| Reply::TokenCreated { server: Some(ServerId(id)) };
    assert_eq!(create(&mut world, server(0), later), created(1));
    assert_eq!(create(&mut world, server(0), later), created(2));
    assert_eq!(create(&mut world, server(7), later), created(7));
    assert_eq!(code(&create(&mut world, server(3), later)), RefusalCode::Exists);
    assert_eq!(create(&mut world, server(0), later), created(8));
    let token = world.state.tokens.values().next().unwrap().hash;
    assert_eq!(join(&mut world, token, 1), Reply::Joined(JoinOutcome::Server { id: ServerId(1) }));
    assert_eq!(join(&mut world, token, 1), Reply::Joined(JoinOutcome::Server { id: ServerId(1) }));
    assert_eq!(code(&join(&mut world, token, 2)), RefusalCode::Consumed);
}

#[test]
fn removing_server_that_never_ran_revokes_its_token() {
    for joins in [true, false] {
        let mut world = TestFederation::new();
        let token = world.token(TokenScope::Server { id: ServerId(0) });
        let admitted = Reply::Joined(JoinOutcome::Server { id: ServerId(1) });
        assert!(!joins || join(&mut world, token, 1) == admitted);
        let remove = || Action::RemoveServer { id: ServerId(1) };
        assert_eq!(world.run(admin(), remove()).reply, Reply::Done);
        assert!(
            world.state.tokens.is_empty(),
            "its certificate counts no more, and the token makes no other"
        );
        assert_eq!(code(&join(&mut world, token, 1)), RefusalCode::NotFound);
        assert_eq!(code(&world.run(admin(), remove()).reply), RefusalCode::NotFound);
    }
}

#[test]
fn expired_tokens_are_eventually_pruned() {
    let mut world = TestFederation::new();
    let old = world.token(scope("east"));
    world.at += 60_000 + 24 * 3_600_000 + 1;
    world.token(scope("west"));
    assert!(!world.state.tokens.contains_key(&old));
    assert_eq!(world.state.tokens.len(), 1);
}
