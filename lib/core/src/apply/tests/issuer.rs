//! Tests of joining with issuer tokens, and of cluster UIDs.

use super::code;
use crate::apply::FatalApplyError;
use crate::command::{Action, AddCluster, AdminAction, Command, IssuerTokenProof};
use crate::identity::ClusterId;
use crate::model::endpoint::Endpoint;
use crate::name::ClusterUid;
use crate::reply::{ClusterUidMismatch, JoinOutcome, RefusalCode, Reply, SessionError};
use crate::state::{Admission, Hash, NamespaceGrant, RecordKey, State, TokenIssuer, TokenScope, UsedToken};
use crate::testing::{
    TestFederation, added, admin, agent, domain, endpoint, http, instance, name, put, put_endpoints, scope,
    session,
};
use crate::time::Millis;
use std::collections::{BTreeMap, BTreeSet};

const TOKEN: Hash = [20; 32];
const OTHER: Hash = [21; 32];
const LATER: Millis = Millis(77_000);

fn add(world: &mut TestFederation, add: AddCluster) -> Reply {
    world.admin(AdminAction::AddCluster(add))
}

fn of(cluster: &str) -> TestFederation {
    let mut world = TestFederation::new();
    assert_eq!(add(&mut world, added(cluster)), Reply::Done);
    world
}

fn join(world: &mut TestFederation, proof: IssuerTokenProof, key: u8) -> Reply {
    world.run(None, Action::JoinByIssuer { proof, key: [key; 32], not_after: LATER }).reply
}

fn enter(world: &mut TestFederation, token: Hash, key: u8) -> Reply {
    let proof = world.proof("east", token);
    join(world, proof, key)
}

fn joined(id: u64) -> Reply {
    let (name, trust_domain) = (name("east"), domain("east"));
    Reply::Joined(JoinOutcome::Cluster { id: ClusterId(id), name, trust_domain, generation: 0 })
}

fn uid(n: u8) -> ClusterUid {
    ClusterUid::parse(&format!("{n}0000000-0000-4000-8000-000000000000")).unwrap()
}

#[test]
fn an_added_cluster_joins_and_joins_again_as_the_same_member() {
    let mut world = of("east");
    let put = world.index;
    let proof = world.proof("east", TOKEN);
    assert_eq!(join(&mut world, proof.clone(), 1), joined(1));
    let at = world.state.meta.now;
    assert_eq!(enter(&mut world, OTHER, 2), joined(1));
    assert_eq!(world.state.clusters.len(), 1);
    let member = world.state.cluster_named(&name("east")).unwrap();
    assert_eq!((member.certificate.key, member.certificate.not_after), ([2; 32], LATER));
    let used = |key: u8, expires| UsedToken { key: [key; 32], expires };
    let AddCluster { issuer, subject, .. } = added("east");
    let expected = Admission {
        identities: NamespaceGrant::all(),
        drained: false,
        cluster: name("east"),
        trust_domain: domain("east"),
        exports: NamespaceGrant::exports(),
        imports: NamespaceGrant::all(),
        issuer,
        subject,
        put,
        used: BTreeMap::from([(TOKEN, used(1, proof.expires)), (OTHER, used(2, proof.expires.plus(1)))]),
        last_joined: Some(at.plus(1)),
        declared: false,
    };
    assert_eq!(*world.state.admissions[&name("east")], expected);
    assert_eq!(State::from_records(world.state.records()), Ok(world.state));
}

#[test]
fn a_token_is_used_by_one_key_which_may_retry() {
    let mut world = of("east");
    assert_eq!(enter(&mut world, TOKEN, 1), joined(1));
    assert_eq!(enter(&mut world, TOKEN, 1), joined(1));
    assert_eq!(code(&enter(&mut world, TOKEN, 2)), RefusalCode::Consumed);
    // A used token stays bound to the first key that used it, even after the cluster's admission is updated. Once expired,
    // it is refused.
    assert_eq!(add(&mut world, added("east")), Reply::Done);
    assert_eq!(code(&enter(&mut world, TOKEN, 2)), RefusalCode::Consumed);
    let old = world.proof("east", TOKEN);
    world.at += 200_000;
    assert_eq!(code(&join(&mut world, old, 2)), RefusalCode::Expired);
    assert_eq!(enter(&mut world, OTHER, 2), joined(1));
    let used: Vec<Hash> = world.state.admissions[&name("east")].used.keys().copied().collect();
    assert_eq!(used, [OTHER]);
}

#[test]
fn the_tokens_of_one_cluster_are_bounded() {
    let mut world = of("east");
    for n in 0..64 {
        assert_eq!(enter(&mut world, [n; 32], 1), joined(1));
    }
    let before = world.state.admissions.clone();
    assert_eq!(code(&enter(&mut world, [64; 32], 1)), RefusalCode::Invalid);
    assert_eq!(world.state.admissions, before);
}

#[test]
fn missing_removed_or_changed_admission_is_refused() {
    let mut world = TestFederation::new();
    assert_eq!(code(&enter(&mut world, TOKEN, 1)), RefusalCode::NotFound);
    assert_eq!(add(&mut world, added("east")), Reply::Done);
    let looked_at = world.proof("east", TOKEN);
    assert_eq!(add(&mut world, added("east")), Reply::Done);
    assert_eq!(code(&join(&mut world, looked_at, 1)), RefusalCode::NotFound);
    assert_eq!(enter(&mut world, TOKEN, 1), joined(1));
    assert_eq!(world.remove("east"), Reply::Done);
    assert!(world.state.admissions.is_empty() && world.state.clusters.is_empty());
    assert_eq!(code(&enter(&mut world, OTHER, 1)), RefusalCode::NotFound);
    // A cluster that is allowed to join but never did can be removed. A second removal finds nothing.
    assert_eq!(add(&mut world, added("east")), Reply::Done);
    assert_eq!(world.remove("east"), Reply::Done);
    assert_eq!(code(&world.remove("east")), RefusalCode::NotFound);
    // A removed cluster that is added again joins as a new member, with a new id.
    assert_eq!(add(&mut world, added("east")), Reply::Done);
    assert_eq!(enter(&mut world, OTHER, 1), joined(2));
}

#[test]
fn admissions_and_issuer_joins_need_admin_or_server() {
    let mut world = of("east");
    let proof = world.proof("east", TOKEN);
    let action = Action::JoinByIssuer { proof, key: [1; 32], not_after: LATER };
    for who in [agent("west"), admin()] {
        assert_eq!(code(&world.run(who, action.clone()).reply), RefusalCode::Forbidden);
    }
    let key = world.admin_key();
    let action = Action::Admin { key, action: AdminAction::AddCluster(added("west")) };
    for who in [None, agent("east")] {
        assert_eq!(code(&world.run(who, action.clone()).reply), RefusalCode::Forbidden);
    }
}

#[test]
fn admission_and_join_token_exclude_each_other() {
    let mut world = TestFederation::new();
    let early = world.token(scope("east"));
    assert_eq!(add(&mut world, added("east")), Reply::Done);
    let by_token = Action::Join { token: early, key: [1; 32], not_after: LATER };
    assert_eq!(code(&world.run(None, by_token).reply), RefusalCode::Exists);
    let expires = Millis(world.at + 1_000);
    let token = AdminAction::CreateToken { hash: [99; 32], scope: scope("east"), expires };
    assert_eq!(code(&world.admin(token)), RefusalCode::Exists);
}

#[test]
fn admission_of_member_keeps_its_trust_domain_and_grants() {
    let mut world = TestFederation::of(&["east"]);
    let id = world.id("east");
    let stating = |change: fn(&mut AddCluster)| {
        let mut add = added("east");
        change(&mut add);
        add
    };
    let other = stating(|add| add.trust_domain = Some(domain("other")));
    assert_eq!(code(&add(&mut world, other)), RefusalCode::Exists);
    let less = stating(|add| add.exports = Some(NamespaceGrant { namespaces: vec!["shop".to_owned()] }));
    assert_eq!(code(&add(&mut world, less)), RefusalCode::Exists);
    assert_eq!(add(&mut world, stating(|add| add.trust_domain = None)), Reply::Done);
    assert_eq!(enter(&mut world, TOKEN, 7), joined(id.0));
    assert!(world.state.cluster_named(&name("east")).unwrap().session.is_some());
}

#[test]
fn invalid_or_conflicting_admission_is_refused() {
    let mut world = TestFederation::of(&["west"]);
    let stating = |change: fn(&mut AddCluster)| {
        let mut add = added("east");
        change(&mut add);
        add
    };
    for (bad, expected) in [
        (stating(|a| a.issuer = TokenIssuer::Keys { name: None, keys: Vec::new() }), RefusalCode::Invalid),
        (
            stating(|a| a.exports = Some(NamespaceGrant { namespaces: vec!["Shop".to_owned()] })),
            RefusalCode::Invalid,
        ),
        (stating(|a| a.trust_domain = Some(domain("west"))), RefusalCode::Exists),
        (stating(|a| a.trust_domain = Some("fed".parse().unwrap())), RefusalCode::Exists),
    ] {
        assert_eq!(code(&add(&mut world, bad)), expected);
    }
    assert_eq!(add(&mut world, stating(|a| a.trust_domain = None)), Reply::Done);
    assert_eq!(world.state.admissions[&name("east")].trust_domain, domain("east"));
    let thief = AddCluster { name: name("north"), ..stating(|a| a.trust_domain = Some(domain("east"))) };
    assert_eq!(code(&add(&mut world, thief)), RefusalCode::Exists);
    assert!(world.state.clusters.len() == 1 && world.state.admissions.len() == 1);
}

#[test]
fn a_second_cluster_under_the_same_name_is_refused() {
    let mut world = of("east");
    let as_uid = |world: &TestFederation, token, n| IssuerTokenProof {
        uid: Some(uid(n)),
        ..world.proof("east", token)
    };
    let first = as_uid(&world, TOKEN, 1);
    assert_eq!(join(&mut world, first, 1), joined(1));
    let before = world.state.clone();
    let second = as_uid(&world, OTHER, 2);
    let applied = world.run(None, Action::JoinByIssuer { proof: second, key: [2; 32], not_after: LATER });
    let expected = "the name east already belongs to another Kubernetes cluster: its kube-system namespace has the UID \
                10000000-0000-4000-8000-000000000000, and the one here has 20000000-0000-4000-8000-000000000000. If the \
                other cluster is gone for good, run `sealane cluster remove east` and let this one join again; if it \
                still exists, let this one join under another name";
    assert!(
        matches!(&applied.reply, Reply::Refused(refusal) if refusal.message == expected),
        "{:?}",
        applied.reply
    );
    assert_eq!(applied.dirty, BTreeSet::from([RecordKey::Meta]));
    assert_eq!((&world.state.clusters, &world.state.admissions), (&before.clusters, &before.admissions));
    // An agent that reports no Kubernetes cluster UID is not mistaken for a different cluster with the same name.
    assert_eq!(enter(&mut world, OTHER, 3), joined(1));
    assert_eq!(world.state.cluster_named(&name("east")).unwrap().uid, Some(uid(1)));
}

#[test]
fn session_records_cluster_uid_and_refuses_other_uid() {
    let mut world = TestFederation::of(&["east"]);
    let id = world.id("east");
    let open = |world: &mut TestFederation, n: u8, uid: Option<ClusterUid>| {
        let action = Action::OpenSession {
            cluster: id,
            session: session(n),
            instance: instance(1),
            uid,
            resume: None,
        };
        match world.run(agent("east"), action).reply {
            Reply::Session(result) => result,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(world.state.clusters[&id].uid, None);
    assert_eq!(open(&mut world, 100, Some(uid(1))), Ok(()));
    assert_eq!(world.state.clusters[&id].uid, Some(uid(1)));
    let before = world.state.clusters.clone();
    let other = ClusterUidMismatch { name: name("east"), known: uid(1), stated: uid(2) };
    assert_eq!(open(&mut world, 101, Some(uid(2))), Err(SessionError::ClusterUidMismatch(other)));
    assert_eq!(world.state.clusters, before);
    assert_eq!(open(&mut world, 102, None), Ok(()));
    assert_eq!(world.state.clusters[&id].uid, Some(uid(1)));
}

#[test]
fn new_commands_need_their_command_version() {
    let key = [1; 16];
    let add = Action::Admin { key, action: AdminAction::AddCluster(added("east")) };
    let removal = Action::Admin { key, action: AdminAction::RemoveCluster { name: name("east") } };
    let open = |uid| Action::OpenSession {
        cluster: ClusterId(1),
        session: session(1),
        instance: instance(1),
        uid,
        resume: None,
    };
    let proof = TestFederation::new().proof("east", TOKEN);
    let enter = Action::JoinByIssuer { proof, key: [1; 32], not_after: LATER };
    let write = |draining| {
        let endpoint = Endpoint { ready: false, draining, ..endpoint("east", 1) };
        put_endpoints("shop/cart", vec![endpoint])
    };
    let catalog = |change| Action::Catalog {
        cluster: ClusterId(1),
        session: session(1),
        sequence: 1,
        changes: vec![put("shop/cart", http()), change],
    };
    let (drains, idle) = (catalog(write(true)), catalog(write(false)));
    let all = [&add, &enter, &open(Some(uid(1))), &open(None), &removal, &drains, &idle];
    assert_eq!(all.map(Action::version), [2, 2, 2, 1, 1, 4, 1]);
    // Downgrading a catalog write to an older command version drops what that version does not support, and keeps the rest.
    assert_eq!((write(true).downgrade_to(3), write(true).downgrade_to(4)), (write(false), write(true)));
    // A federation at command version 1 rejects a command that needs version 2, whoever proposes it.
    let mut world = TestFederation::new();
    world.state.meta.cluster_version = 1;
    let index = world.index + 1;
    let command = Command { min_version: 2, at: Millis(1), principal: admin(), action: add };
    assert_eq!(
        world.state.apply(index, &command),
        Err(FatalApplyError::AboveClusterVersion { index, needs: 2, at: 1 })
    );
}

#[test]
fn removal_leaves_no_token_scope_for_added_cluster() {
    let mut world = of("east");
    assert_eq!(world.remove("east"), Reply::Done);
    let token = world.token(TokenScope::Cluster {
        identities: NamespaceGrant::all(),
        name: name("east"),
        trust_domain: domain("east"),
        exports: NamespaceGrant::all(),
        imports: NamespaceGrant::all(),
    });
    assert_eq!(world.run(None, Action::Join { token, key: [1; 32], not_after: LATER }).reply, joined(1));
}

/// Servers at command version 4 would ignore an admission's `declared` flag, and halt on the unknown command `EndAdmission`.
#[test]
fn declared_admissions_need_command_version() {
    let version = |action| Action::Admin { key: [1; 16], action }.version();
    let (long, declared) = (name(&"a".repeat(41)), AddCluster { declared: true, ..added("east") });
    assert_eq!(version(AdminAction::AddCluster(added("east"))), 2);
    assert_eq!(version(AdminAction::AddCluster(AddCluster { name: long.clone(), ..added("east") })), 4);
    assert_eq!(version(AdminAction::AddCluster(AddCluster { name: long.clone(), ..declared.clone() })), 5);
    assert_eq!(version(AdminAction::AddCluster(declared)), 5);
    assert_eq!([long, name("east")].map(|name| version(AdminAction::EndAdmission { name })), [5, 5]);
}

#[test]
fn ending_declared_admission_keeps_the_member() {
    let end = |world: &mut TestFederation| world.admin(AdminAction::EndAdmission { name: name("east") });
    let mut world = of("east");
    assert_eq!(code(&end(&mut world)), RefusalCode::NotFound, "somebody added it by hand");
    assert_eq!(add(&mut world, AddCluster { declared: true, ..added("east") }), Reply::Done);
    assert_eq!(enter(&mut world, TOKEN, 1), joined(1));
    let before = world.state.clusters.clone();
    assert_eq!(end(&mut world), Reply::Done);
    assert!(world.state.admissions.is_empty());
    assert_eq!(world.state.clusters, before);
    assert_eq!(code(&enter(&mut world, OTHER, 2)), RefusalCode::NotFound);
    assert_eq!(code(&end(&mut world)), RefusalCode::NotFound);
    assert_eq!(State::from_records(world.state.records()), Ok(world.state));
}
