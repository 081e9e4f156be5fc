//! Automatic renewal of a root that has less than a third of its lifetime left.

use super::*;
use sealane_agent_k8s::leader_election::ReplicaRole;
use sealane_agent_model::index::KindKnowledge;
use sealane_agent_source::UnlistedKinds;
use sealane_core::kind::Kind;
use sealane_trust::verify::{CertificateUsage, ExpiryPolicy, verify_chain};

const HOUR_MS: u64 = 3_600_000;

fn last_quarter() -> Validity {
    Validity { not_before: Millis(clock::now().0 - 3 * HOUR_MS), not_after: clock::now().plus(HOUR_MS) }
}

fn start_with_due_root(directory: &Path) -> RotatorFixture {
    start_with_root(directory, last_quarter())
}

fn start_with_root(directory: &Path, validity: Validity) -> RotatorFixture {
    let root = cluster_root::generate(&east(), validity, 1).unwrap();
    StateDir::create(directory).unwrap().mirror_root(&root.chain_pem(), &root.key().to_pem()).unwrap();
    RotatorFixture::start(directory, false)
}

#[tokio::test]
async fn renewal_waits_for_the_meshes_the_servers_and_the_lease() {
    let directory = tempfile::tempdir().unwrap();
    let mut agent = start_with_due_root(directory.path());
    agent.source.unlisted([(Kind::ForeignMesh, KindKnowledge::Unused)].into());
    assert!(agent.poll(&[]).await.waits.unwrap().contains("has read all ForeignMeshes"));
    agent.source.unlisted(UnlistedKinds::default());

    let report = |server_time| Some(BundleHolders { sequence: 1, missing: Vec::new(), server_time });
    // No server, an older server, and a server that disagrees about the time.
    for holders in [None, report(None), report(Some(Millis(clock::now().0 - HOUR_MS)))] {
        agent.holders.send_replace(holders);
        agent.rotator.reconcile().await.unwrap();
        assert!(agent.rotator.report.borrow().waits.as_ref().unwrap().ends_with("this agent's clock"));
        assert!(agent.rotator.published.borrow().track_holders);
    }

    agent.rotator.leadership = Leadership::new(watch::Sender::new(ReplicaRole::Follower).subscribe());
    agent.poll(&[]).await;
    assert_eq!(agent.published(), 1);
    agent.rotator.leadership = Leadership::single_replica();
    agent.poll(&[]).await;
    assert_eq!(agent.published(), 2);
}

#[tokio::test]
async fn neither_a_restart_nor_an_emergency_rotation_repeats_a_renewal() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start_with_due_root(directory.path());
    agent.poll(&[]).await;
    let renewed = agent.rotator.ca.record();
    assert_eq!(renewed.roots.len(), 2);
    drop(agent);

    let agent = RotatorFixture::start(directory.path(), false);
    agent.poll(&[]).await;
    assert_eq!(agent.rotator.ca.record(), renewed);
    let request = RotationRequest { id: "1".to_owned(), now: true };
    agent.rotator.key_store.request_rotation(&request).await.unwrap();
    for _ in 0..2 {
        agent.poll(&[]).await;
        assert_eq!(agent.published(), 1);
    }
}

#[tokio::test]
async fn certificates_outlive_the_renewed_root_and_its_cross_signature() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start_with_due_root(directory.path());
    agent.poll(&[]).await;
    let (ca, later) = (&agent.rotator.ca, clock::now().plus(31 * 24 * HOUR_MS));
    let (issued, _) = ca.issue_own(Duration::from_millis(32 * 24 * HOUR_MS)).unwrap();
    verify_chain(&ca.bundle(), &issued.chain, later, CertificateUsage::Server, ExpiryPolicy::Strict).unwrap();
}

#[tokio::test]
async fn root_stays_if_renewal_is_off() {
    let directory = tempfile::tempdir().unwrap();
    let mut agent = start_with_due_root(directory.path());
    agent.rotator.renewal = None;
    let report = agent.poll(&[]).await;
    assert_eq!((report.renews_at, report.waits, agent.published()), (None, None, 1));
}

#[tokio::test]
async fn supplied_root_stays_even_if_its_directory_is_no_longer_given() {
    let directory = tempfile::tempdir().unwrap();
    write(
        &directory.path().join("given"),
        &CertificateAuthority::root(&east(), "Company", last_quarter()).unwrap(),
    );
    for has_root_dir in [true, false] {
        let agent = RotatorFixture::start(directory.path(), has_root_dir);
        let report = agent.poll(&[]).await;
        assert_eq!((report.renews_at, report.waits, agent.published()), (None, None, 1));
    }
}

#[tokio::test]
async fn agent_starts_with_an_expired_root_and_its_proxies_can_verify_the_next_one() {
    let (directory, now) = (tempfile::tempdir().unwrap(), clock::now());
    let agent =
        start_with_root(directory.path(), Validity { not_after: Millis(now.0 - HOUR_MS), ..last_quarter() });
    let known_to_proxies = agent.rotator.ca.bundle();
    assert_eq!(agent.poll(&[]).await.problem.as_deref(), Some(EXPIRED_MESSAGE));
    assert_eq!(agent.poll(&[]).await.problem, None);
    let (issued, _) = agent.rotator.ca.issue_own(Duration::from_millis(HOUR_MS)).unwrap();
    verify_chain(
        &known_to_proxies,
        &issued.chain,
        clock::now(),
        CertificateUsage::Server,
        ExpiryPolicy::Strict,
    )
    .unwrap();
}
