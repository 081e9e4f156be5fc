//! Tests of restoring a lost federation from a backup.

use super::harness::{TestMember, TestServers, admin_key, eventually, export, subscribe};
use super::readmission::readmit;
use super::users;
use crate::app::{ServerDirectory, restore};
use crate::args::{AdvertisedAddresses, RestoreArgs};
use crate::backup::VerifiedBackup;
use crate::identity::pki::ServerPki;
use sealane_core::command::CatalogChange;
use sealane_core::identity::ServerId;
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{ServiceKey, TrustDomain};
use sealane_core::state::{UserId, UserRole};
use sealane_proto::federation::v1 as pb;
use sealane_proto::{CHECKPOINT_PURPOSE, Wire, hello};
use sealane_trust::key::PrivateKey;
use sealane_trust::signed_statement::SignedStatement;
use sealane_trust::tls::TlsIdentity;
use sealane_trust::{clock, pem};
use std::path::{Path, PathBuf};

pub(super) async fn backup(bench: &TestServers) -> VerifiedBackup {
    let (status, bytes) = bench.get(1, "/api/v1/backup?consistent=true").await;
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&bytes));
    VerifiedBackup::read(&bytes[..]).unwrap()
}

/// The arguments to restore the fixture's first server.
fn args(bench: &TestServers, dir: &str, root_key: Option<PathBuf>) -> RestoreArgs {
    let identity = ServerDirectory::load(&bench.dir.path().join("1")).unwrap().identity;
    RestoreArgs {
        dir: bench.dir.path().join(dir),
        addresses: AdvertisedAddresses { address: identity.address, status_address: identity.status_address },
        new_identity: root_key.is_none(),
        accept_revoked_root: false,
        root_key,
        admin_out: bench.dir.path().join(format!("{dir}-admin")),
    }
}

fn root_key(home: &Path) -> PathBuf {
    home.join("pki").join("root.key")
}

/// Destroys the only server and restores the federation. Returns the new server's id.
pub(super) async fn lose_and_restore(bench: &mut TestServers, backup: VerifiedBackup) -> u64 {
    let home = bench.dir.path().join("1");
    let saved_key = bench.dir.path().join("kept.key");
    std::fs::copy(root_key(&home), &saved_key).unwrap();
    let args = args(bench, "restored", Some(saved_key));
    for running in std::mem::take(&mut bench.servers).into_values() {
        running.stop().await;
    }
    std::fs::remove_dir_all(home).unwrap();
    let restored = args.dir.clone();
    restore(args, backup).await.unwrap();
    let id = ServerDirectory::load(&restored).unwrap().identity.server.0;
    bench.restart(id, restored).await;
    assert_eq!(bench.leader().await, id);
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_federation_goes_on_from_its_backup_and_withdraws_nothing() {
    let mut bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let _importing = east.publish(&bench, 1, 1, &[]).await;
    let mut exporting = west.publish(&bench, 1, 1, &["shop/cart"]).await;
    let backup = backup(&bench).await;
    let before = backup.machine.state.meta.revision;
    exporting.write(2, &[export(&ServiceKey::parse("shop/late").unwrap())]).await.unwrap();
    let mut watching = east.watch(&bench, 1, subscribe(&bench)).await.unwrap();
    watching.synced().await;
    watching.until("the later export", |w| w.import("shop/late").is_some()).await;
    let resume_token = watching.token.clone();

    let server = lose_and_restore(&mut bench, backup).await;
    let after = bench.replica(server).state().1.revision();
    assert!(after > before && after.generation > before.generation, "{after} follows {before}");

    // The restored server refuses east's watch until west has republished its exports, so east keeps its last view.
    let resume = pb::Subscribe { resume: Some(resume_token), ..subscribe(&bench) };
    let mut early = east.watch(&bench, server, resume.clone()).await.unwrap();
    let refused = early.step().await.unwrap_err();
    assert!(refused.message().contains("has not sent its exports again yet"), "{refused}");
    let _importing = east.publish(&bench, server, 2, &[]).await;
    let _exporting = west.publish(&bench, server, 2, &["shop/cart", "shop/late"]).await;
    let mut again = east.watch(&bench, server, resume).await.unwrap();
    let anew = again.step().await.unwrap();
    assert!(matches!(anew, pb::watch_reply::Kind::ResumeRefused(_)), "{anew:?}");
    let mut watching = east.watch(&bench, server, subscribe(&bench)).await.unwrap();
    watching
        .until("both services", |w| w.import("shop/cart").is_some() && w.import("shop/late").is_some())
        .await;
    bench.stop().await;
}

/// The restored servers do not know that `shop` was a member, or that it was removed because its key was stolen.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_joining_after_restore_revokes_keys_of_reused_id() {
    let mut bench = TestServers::new().await;
    let backup = backup(&bench).await;
    let stolen = bench.member(1, "shop").await;
    let removal = pb::RemoveClusterRequest { key: admin_key(), name: "shop".to_owned() };
    bench.admin(1).remove_cluster(removal).await.unwrap();

    let server = lose_and_restore(&mut bench, backup).await;
    let shop = bench.member(server, "shop").await;
    assert_eq!(shop.id, stolen.id);
    let refused = stolen.watch(&bench, server, subscribe(&bench)).await.err().unwrap();
    assert!(refused.message().contains("an old copy of the identity of cluster shop"), "{refused}");
    shop.session(&bench, server, 1).await.expect("the new one counts");
    bench.stop().await;
}

/// Builds the subscribe request of an agent that stores membership checkpoints.
fn with_checkpoints(bench: &TestServers, resume: Option<pb::ResumeToken>) -> pb::Subscribe {
    let mut subscribe = pb::Subscribe { resume, ..subscribe(bench) };
    subscribe.hello.as_mut().unwrap().features.push(hello::FEATURE_CHECKPOINTS.to_owned());
    subscribe
}

/// Answers a restored server's request for a membership checkpoint, and waits until the server has applied the checkpoint's
/// revocations.
async fn report(
    bench: &TestServers,
    server: u64,
    by: &TestMember,
    resume: &pb::ResumeToken,
    report: pb::CheckpointReport,
) {
    use pb::watch_request::Kind;
    let subscribe = Kind::Subscribe(with_checkpoints(bench, Some(resume.clone())));
    let requests =
        [subscribe, Kind::CheckpointReport(report)].map(|kind| pb::WatchRequest { kind: Some(kind) });
    let mut client = pb::discovery_client::DiscoveryClient::new(bench.channel(server, Some(&by.identity)));
    let mut replies = client.watch(tokio_stream::iter(requests)).await.unwrap().into_inner();
    let mut next = async || replies.message().await.unwrap().unwrap().kind.unwrap();
    assert!(matches!(next().await, pb::watch_reply::Kind::CheckpointRequest(_)));
    assert!(matches!(next().await, pb::watch_reply::Kind::Subscribed(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_that_a_server_signed_revokes_roots_keys_and_clusters_again() {
    let mut bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let (north, south) = (bench.member(1, "north").await, bench.member(1, "south").await);
    let mut session = west.publish(&bench, 1, 1, &["shop/cart"]).await;
    let backup = backup(&bench).await;

    let trust_domain = TrustDomain::parse("west.fed.test").unwrap();
    let rotated = Bundle { trust_domain, sequence: 2, refresh_hint_s: 60, roots: vec![vec![4, 5, 6]] };
    session.write(2, &[CatalogChange::PutBundle { bundle: rotated.clone() }]).await.unwrap();
    let removal = pb::RemoveClusterRequest { key: admin_key(), name: "north".to_owned() };
    bench.admin(1).remove_cluster(removal).await.unwrap();
    let (token, key) = (bench.token(1, Some("south")).await, PrivateKey::generate().unwrap());
    let readmitted =
        TestMember::of("south", readmit(&bench, &token, &south.identity, &key).await.unwrap(), &key);
    let mut watching = east.watch(&bench, 1, with_checkpoints(&bench, None)).await.unwrap();
    let pb::watch_reply::Kind::Checkpoint(checkpoint) = watching.step().await.unwrap() else {
        panic!("no checkpoint")
    };
    watching.synced().await;
    let resume = watching.token.clone();

    let server = lose_and_restore(&mut bench, backup).await;
    // A cluster that joins after the restore is not in the membership checkpoint (the signed member list that agents store),
    // and must not be revoked for that.
    bench.member(server, "late").await;
    let facts = || {
        let state = bench.replica(server).state().1.state.clone();
        let names: Vec<String> = state.by_name.keys().map(ToString::to_string).collect();
        (names.join(" "), state.clusters[&west.id].bundle.as_ref().unwrap().sequence)
    };
    let forged = Bundle { sequence: 3, ..rotated.clone() };
    let bundles = vec![forged.to_wire(), rotated.to_wire()];
    let SignedStatement { statement, signature, chain } =
        SignedStatement::new(&east.identity, CHECKPOINT_PURPOSE, checkpoint.checkpoint.clone()).unwrap();
    let chain = chain.iter().map(|certificate| certificate.to_vec()).collect();
    let by_agent = Some(pb::SignedCheckpoint { checkpoint: statement, signature, chain });
    report(
        &bench,
        server,
        &east,
        &resume,
        pb::CheckpointReport { checkpoint: by_agent, bundles: bundles.clone() },
    )
    .await;
    assert_eq!(facts(), ("east late north south west".to_owned(), 1), "only a server's signature counts");

    let genuine = pb::CheckpointReport { checkpoint: Some(checkpoint), bundles };
    for _ in 0..2 {
        report(&bench, server, &east, &resume, genuine.clone()).await;
        assert_eq!(facts(), ("east late south west".to_owned(), 2));
    }
    for revoked in [&north, &south] {
        assert!(revoked.watch(&bench, server, subscribe(&bench)).await.is_err(), "{}", revoked.name);
    }
    readmitted.session(&bench, server, 1).await.expect("the new key counts");
    west.session(&bench, server, 2).await.expect("the agent of west can come back");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_revokes_users_again_and_spares_the_context_of_the_restore() {
    let mut bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let _session = east.publish(&bench, 1, 1, &[]).await;
    let bob = users::create(&bench, &bench.admin, UserRole::Admin, "bob").await.unwrap();
    let ann = users::create(&bench, &bob, UserRole::Reader, "ann").await.unwrap();
    users::revoke(&bench, &bob, UserRole::Reader, "ann").await.unwrap();
    let olga = users::create(&bench, &bob, UserRole::Operator, "olga").await.unwrap();
    let backup = backup(&bench).await;
    users::revoke(&bench, &bob, UserRole::Operator, "olga").await.unwrap();
    let mut watching = east.watch(&bench, 1, with_checkpoints(&bench, None)).await.unwrap();
    watching.synced().await;
    users::revoke(&bench, &bob, UserRole::Admin, "root").await.unwrap();
    let checkpoint = loop {
        if let pb::watch_reply::Kind::Checkpoint(checkpoint) = watching.step().await.unwrap() {
            break checkpoint;
        }
    };
    let revoked = bench.servers[&1].serving.state().users[&UserId::first_admin()].min_generation;
    eventually("the second of the revocation is over", || async {
        (clock::now().0 / 1000 >= revoked.into()).then_some(())
    })
    .await;

    let server = lose_and_restore(&mut bench, backup).await;
    let read = |name: &str| std::fs::read(bench.dir.path().join("restored-admin").join(name)).unwrap();
    let key = PrivateKey::from_pem(&read("identity.key")).unwrap();
    let new_root = TlsIdentity::new(pem::certificates(&read("identity.pem")).unwrap(), &key).unwrap();
    let statuses = async || {
        let mut statuses = Vec::new();
        for identity in [&bench.admin, &new_root, &bob, &ann, &olga] {
            statuses.push(users::read_status(&bench, server, identity).await);
        }
        statuses
    };
    assert_eq!(statuses().await, [200, 200, 200, 403, 200]);
    let mut as_operator = pb::admin_client::AdminClient::new(bench.channel(server, Some(&olga)));
    let refusal = as_operator.create_reader(pb::CreateReaderRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::PermissionDenied);
    let _session = east.publish(&bench, server, 2, &[]).await;
    let returned = pb::CheckpointReport { checkpoint: Some(checkpoint), bundles: Vec::new() };
    report(&bench, server, &east, &watching.token, returned).await;
    assert_eq!(statuses().await, [403, 200, 200, 403, 403]);
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_root_key_is_refused_and_clone_gets_its_own() {
    let bench = TestServers::new().await;
    let backup = backup(&bench).await;
    let foreign_dir = bench.dir.path().join("stranger");
    ServerPki::create(&foreign_dir, &TrustDomain::parse("fed.test").unwrap(), ServerId(1)).unwrap();
    let foreign = args(&bench, "foreign", Some(root_key(&foreign_dir)));
    let dir = foreign.dir.clone();
    let error = restore(foreign, backup.clone()).await.unwrap_err().to_string();
    assert!(error.contains("is not the root key of the federation in this backup"), "{error}");
    assert!(!dir.exists(), "nothing was written");

    let onto = args(&bench, "1", None);
    let error = restore(onto, backup.clone()).await.unwrap_err().to_string();
    assert!(error.contains("is not empty"), "{error}");

    let copy = args(&bench, "copy", None);
    let dir = copy.dir.clone();
    restore(copy, backup).await.unwrap();
    let (federation, pki) = (bench.servers[&1].serving.federation, &bench.servers[&1].serving.pki);
    let copied = ServerDirectory::load(&dir).unwrap().identity;
    assert_ne!(copied.federation, federation);
    assert_ne!(ServerPki::load(&dir, copied.server).unwrap().root_hash(), pki.root_hash());
    bench.stop().await;
}
