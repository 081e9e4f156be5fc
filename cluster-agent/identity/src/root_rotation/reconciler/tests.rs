mod renewal;

use super::*;
use crate::ca::external::tests::{company, intermediate_of, write};
use crate::root_rotation::command::{progress, rotate};
use sealane_agent_model::proxy_config::testing::{held, name, peer};
use sealane_agent_source::SourceStatusPublisher;
use sealane_core::name::TrustDomain;
use sealane_trust::issue::Validity;
use std::path::Path;

const SVID_TTL: Duration = Duration::from_secs(1);

fn east() -> TrustDomain {
    name("east.fed")
}

/// A test agent's root rotator on a state directory. Its mock servers report that all clusters have its roots.
struct RotatorFixture {
    rotator: RootRotator,
    holders: watch::Sender<Option<BundleHolders>>,
    source: SourceStatusPublisher,
}

impl RotatorFixture {
    fn start(directory: &Path, external_ca: bool) -> Self {
        let state = StateDir::create(directory).unwrap();
        let external_ca = external_ca.then(|| ExternalCaDir::in_directory(&directory.join("given")));
        let ca = Arc::new(ClusterCa::open(&state, &east(), external_ca.as_ref()).unwrap());
        let (trust_domain, root) = (east().to_string(), ca.root_pem());
        let agent = vec!["127.0.0.1:1".to_owned()];
        state.set_serving(&ServingInfo { agent, trust_domain, root, api_server: None }).unwrap();
        let holders = watch::Sender::new(None);
        let source = SourceStatusPublisher::default();
        source.ready();
        let catalog = watch::Sender::new(Some(Arc::default())).subscribe();
        let rotator = RootRotator {
            renewal: Some(RenewalWatches { sync_state: source.sync_state(), catalog }),
            authenticator: ProxyAuthenticator::new(&ca),
            serving: ca.own_identity(SVID_TTL).unwrap(),
            published: watch::Sender::new(PublishedRoots { bundle: ca.record(), track_holders: false }),
            ca,
            key_store: AgentKeyStore::Directory(state.clone()),
            state,
            leadership: Leadership::single_replica(),
            svid_ttl: SVID_TTL,
            external_ca,
            pods: PodAttestor::new(
                Arc::default(),
                SourceStatusPublisher::default().sync_state(),
                None,
                &east(),
            ),
            proxies: watch::Sender::default().subscribe(),
            cached_view: watch::Sender::new(Arc::new(held(1, vec![peer("west")]))).subscribe(),
            holders: holders.subscribe(),
            report: watch::Sender::default(),
        };
        RotatorFixture { rotator, holders, source }
    }

    /// Runs the root rotation reconciler once, after a simulated server report that the clusters in `missing` lack the
    /// published roots.
    async fn poll(&self, missing: &[&str]) -> RootReport {
        let sequence = self.rotator.ca.roots().sequence();
        let missing = missing.iter().map(ToString::to_string).collect();
        self.holders.send_replace(Some(BundleHolders { sequence, missing, server_time: Some(clock::now()) }));
        self.rotator.reconcile().await.unwrap();
        self.rotator.report.borrow().clone()
    }

    fn published(&self) -> usize {
        self.rotator.ca.record().roots.len()
    }
}

#[tokio::test]
async fn interrupted_rotation_resumes_and_ends_when_all_have_new_root() {
    let directory = tempfile::tempdir().unwrap();
    let agent = RotatorFixture::start(directory.path(), false);
    let before = agent.rotator.ca.root_pem();
    let (messages, ()) = tokio::join!(rotate(directory.path(), false), async {
        while agent.rotator.ca.root_pem() == before {
            agent.poll(&[]).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert!(
        messages.unwrap()[0]
            .starts_with("this cluster has a new root certificate. The previous one stays trusted until")
    );
    let (root, published) = (agent.rotator.ca.root_pem(), agent.rotator.ca.record());
    assert_eq!(published.roots.len(), 2);
    assert_eq!(agent.rotator.published.borrow().bundle, published);
    drop(agent);

    let agent = RotatorFixture::start(directory.path(), false);
    assert_eq!((agent.rotator.ca.root_pem(), agent.rotator.ca.record()), (root, published));
    let again = rotate(directory.path(), false).await.unwrap();
    assert!(again[0].starts_with("the root certificate is being rotated already"), "{again:?}");
    tokio::time::sleep(SVID_TTL + Duration::from_millis(100)).await;
    let waits = agent.poll(&["west"]).await.waits.unwrap();
    assert!(waits.ends_with("until these clusters have the current root: west"), "{waits}");
    assert_eq!(agent.published(), 2);
    agent.poll(&[]).await;
    assert_eq!(agent.published(), 1);
    let report = agent.poll(&[]).await;
    assert_eq!((report.former_trusted, report.waits), (false, None));
}

#[tokio::test]
async fn emergency_rotation_completes_although_serving_json_cannot_be_updated() {
    let directory = tempfile::tempdir().unwrap();
    let agent = RotatorFixture::start(directory.path(), false);
    let before = agent.rotator.ca.root_pem();
    std::fs::write(directory.path().join("serving.json"), "{").unwrap();
    let request = RotationRequest { id: "1".to_owned(), now: true };
    agent.rotator.key_store.request_rotation(&request).await.unwrap();
    agent.rotator.reconcile().await.unwrap();
    assert_ne!(agent.rotator.ca.root_pem(), before);
}

#[tokio::test]
async fn status_query_does_not_start_a_rotation() {
    let directory = tempfile::tempdir().unwrap();
    let agent = RotatorFixture::start(directory.path(), false);
    let first = agent.rotator.ca.root_pem();
    let messages = async || progress(directory.path()).await.unwrap();
    assert!(messages().await.starts_with("the root certificate is not being rotated. It is valid until "));
    agent.poll(&[]).await;
    assert_eq!(agent.rotator.ca.root_pem(), first, "who asks leaves no request");

    let request = RotationRequest { id: "1".to_owned(), now: false };
    agent.rotator.key_store.request_rotation(&request).await.unwrap();
    assert!(messages().await.starts_with("the agent has not started to rotate the root certificate yet"));
    agent.poll(&[]).await;
    let second = agent.rotator.ca.root_pem();
    assert_ne!(second, first);
    let under_way = "the root certificate is being rotated. The previous one stays trusted until ";
    assert!(messages().await.starts_with(under_way));
    tokio::time::sleep(SVID_TTL + Duration::from_millis(100)).await;
    agent.poll(&[]).await;
    assert!(messages().await.starts_with("the rotation of the root certificate ended at "));
    agent.poll(&[]).await;
    assert_eq!(agent.rotator.ca.root_pem(), second);
}

#[tokio::test(start_paused = true)]
async fn emergency_rotation_drops_root_and_lists_cut_off_peers() {
    let directory = tempfile::tempdir().unwrap();
    let agent = RotatorFixture::start(directory.path(), false);
    let before = agent.rotator.ca.record();
    let (messages, ()) = tokio::join!(rotate(directory.path(), true), async {
        while agent.rotator.ca.record().sequence <= before.sequence {
            agent.rotator.reconcile().await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let messages = messages.unwrap().join("\n");
    assert!(
        messages.contains("Every proxy of this cluster is cut off until it gets a new certificate"),
        "{messages}"
    );
    let after = agent.rotator.ca.record();
    assert!(after.roots.len() == 1 && !before.roots.contains(&after.roots[0]));
    assert_eq!(agent.rotator.authenticator.policy().bundle().roots().len(), 1);

    assert!(messages.contains("until they have it (see `root` in the agent's /status): west"), "{messages}");
    agent.rotator.reconcile().await.unwrap();
    assert!(agent.rotator.published.borrow().track_holders, "the servers are asked who has the new root");
    let waits = agent.poll(&["west"]).await.waits.unwrap();
    assert!(waits.ends_with("until they have its current root certificate: west"), "{waits}");
    assert_eq!(agent.poll(&[]).await.waits, None);
    assert!(!agent.rotator.published.borrow().track_holders);
}

#[tokio::test]
async fn replacing_external_ca_starts_a_rotation() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("given");
    let company = company();
    let (first, second) = (intermediate_of(&company), intermediate_of(&company));
    write(&path, &first);
    let agent = RotatorFixture::start(directory.path(), true);
    let present = |agent: &RotatorFixture| agent.rotator.ca.roots().certificate().clone();
    assert_eq!(present(&agent), first.chain()[0]);
    agent.poll(&[]).await;
    assert_eq!(agent.published(), 1);

    write(&path, &second);
    agent.poll(&[]).await;
    assert_eq!((present(&agent), agent.published()), (second.chain()[0].clone(), 2));
    tokio::time::sleep(SVID_TTL + Duration::from_millis(100)).await;
    agent.poll(&[]).await;
    assert_eq!(agent.published(), 1);

    // The agent does not rotate an external CA on request: only the CA's owner renews it.
    let (messages, ()) = tokio::join!(rotate(directory.path(), false), async {
        while agent.rotator.ca.roots().completed().is_none() {
            agent.poll(&[]).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert!(messages.unwrap()[0].starts_with("this cluster's root certificate comes from --root-dir"));
    assert_eq!(present(&agent), second.chain()[0]);
    std::fs::remove_file(path.join("tls.crt")).unwrap();
    let report = agent.poll(&[]).await;
    assert!(report.problem.is_some_and(|problem| problem.contains("tls.crt")));
}

#[tokio::test]
async fn emergency_rotation_does_not_claim_to_distrust_a_key_that_is_still_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let (path, company) = (directory.path().join("given"), company());
    let first = intermediate_of(&company);
    write(&path, &first);
    let agent = RotatorFixture::start(directory.path(), true);
    let validity = Validity::of(&first.chain()[0]).unwrap();
    write(&path, &company.intermediate(first.key().clone(), "Clusters", validity).unwrap());
    for id in ["before the agent has rotated", "afterwards"] {
        let request = RotationRequest { id: id.to_owned(), now: true };
        agent.rotator.key_store.request_rotation(&request).await.unwrap();
        agent.poll(&[]).await;
        assert_eq!(agent.rotator.ca.roots().completed().unwrap().said, [SAME_KEY_MESSAGE], "{id}");
        agent.poll(&[]).await;
        assert_eq!(agent.published(), 2);
    }
}
