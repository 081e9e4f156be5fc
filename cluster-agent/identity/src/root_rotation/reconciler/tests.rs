use super::*;
use crate::ca::external::tests::{below, company, write};
use crate::root_rotation::command::{progress, rotate};
use crate::state_dir::Serving;
use sealane_agent_model::proxy_config::testing::{held, name, peer};
use sealane_agent_source::Findings;
use sealane_core::name::TrustDomain;
use std::path::Path;

const LIFE: Duration = Duration::from_secs(1);

fn east() -> TrustDomain {
    name("east.fed")
}

/// An agent started on a directory. Its servers report that all clusters have its roots.
struct Agent {
    keeping: Keeping,
    holders: watch::Sender<Option<Holders>>,
}

impl Agent {
    fn start(directory: &Path, given: bool) -> Self {
        let state = StateDir::create(directory).unwrap();
        let given = given.then(|| Given::in_directory(&directory.join("given")));
        let ca = Arc::new(Ca::open(&state, &east(), given.as_ref()).unwrap());
        let (trust_domain, root) = (east().to_string(), ca.root_pem());
        let agent = vec!["127.0.0.1:1".to_owned()];
        state.set_serving(&Serving { agent, trust_domain, root, api_server: None }).unwrap();
        let holders = watch::Sender::new(None);
        let keeping = Keeping {
            gate: Gate::of(&ca),
            serving: ca.own_identity(LIFE).unwrap(),
            published: watch::Sender::new(Published { bundle: ca.record(), matters: false }),
            ca,
            vault: Vault::Directory(state.clone()),
            state,
            leadership: Leadership::alone(),
            life: LIFE,
            given,
            pods: Pods::new(Arc::default(), Findings::default().reading(), None, &east()),
            proxies: watch::Sender::default().subscribe(),
            held: watch::Sender::new(Arc::new(held(1, vec![peer("west")]))).subscribe(),
            holders: holders.subscribe(),
            told: watch::Sender::default(),
        };
        Agent { keeping, holders }
    }

    /// Reconciles once, after the servers reported `missing` as lacking the roots.
    async fn look(&self, missing: &[&str]) -> RootReport {
        let sequence = self.keeping.ca.roots().sequence();
        let missing = missing.iter().map(ToString::to_string).collect();
        self.holders.send_replace(Some(Holders { sequence, missing }));
        self.keeping.turn().await.unwrap();
        self.keeping.told.borrow().clone()
    }

    fn published(&self) -> usize {
        self.keeping.ca.record().roots.len()
    }
}

#[tokio::test]
async fn an_exchange_that_is_interrupted_goes_on_and_ends_when_everybody_has_the_next_root() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(directory.path(), false);
    let before = agent.keeping.ca.root_pem();
    let (said, ()) = tokio::join!(rotate(directory.path(), false), async {
        while agent.keeping.ca.root_pem() == before {
            agent.look(&[]).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert!(
        said.unwrap()[0]
            .starts_with("this cluster has a new root certificate. The previous one stays trusted until")
    );
    let (root, published) = (agent.keeping.ca.root_pem(), agent.keeping.ca.record());
    assert_eq!(published.roots.len(), 2);
    assert_eq!(agent.keeping.published.borrow().bundle, published);
    drop(agent);

    let agent = Agent::start(directory.path(), false);
    assert_eq!((agent.keeping.ca.root_pem(), agent.keeping.ca.record()), (root, published));
    let again = rotate(directory.path(), false).await.unwrap();
    assert!(again[0].starts_with("the root certificate is being rotated already"), "{again:?}");
    tokio::time::sleep(LIFE + Duration::from_millis(100)).await;
    let waits = agent.look(&["west"]).await.waits.unwrap();
    assert!(waits.ends_with("until these clusters have the current root: west"), "{waits}");
    assert_eq!(agent.published(), 2);
    agent.look(&[]).await;
    assert_eq!(agent.published(), 1);
    let report = agent.look(&[]).await;
    assert_eq!((report.former_trusted, report.waits), (false, None));
}

#[tokio::test]
async fn how_far_an_exchange_is_can_be_asked_without_another_one() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(directory.path(), false);
    let first = agent.keeping.ca.root_pem();
    let said = async || progress(directory.path()).await.unwrap();
    assert!(said().await.starts_with("the root certificate is not being rotated. It is valid until "));
    agent.look(&[]).await;
    assert_eq!(agent.keeping.ca.root_pem(), first, "who asks leaves no request");

    let request = Request { id: "1".to_owned(), now: false };
    agent.keeping.vault.request_root(&request).await.unwrap();
    assert!(said().await.starts_with("the agent has not started to rotate the root certificate yet"));
    agent.look(&[]).await;
    let second = agent.keeping.ca.root_pem();
    assert_ne!(second, first);
    let under_way = "the root certificate is being rotated. The previous one stays trusted until ";
    assert!(said().await.starts_with(under_way));
    tokio::time::sleep(LIFE + Duration::from_millis(100)).await;
    agent.look(&[]).await;
    assert!(said().await.starts_with("the rotation of the root certificate ended at "));
    agent.look(&[]).await;
    assert_eq!(agent.keeping.ca.root_pem(), second);
}

#[tokio::test(start_paused = true)]
async fn a_stolen_root_is_dropped_at_once_and_who_is_cut_off_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(directory.path(), false);
    let before = agent.keeping.ca.record();
    let (said, ()) = tokio::join!(rotate(directory.path(), true), async {
        while agent.keeping.ca.record().sequence <= before.sequence {
            agent.keeping.turn().await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let said = said.unwrap().join("\n");
    assert!(
        said.contains("Every proxy of this cluster is cut off until it gets a new certificate"),
        "{said}"
    );
    let after = agent.keeping.ca.record();
    assert!(after.roots.len() == 1 && !before.roots.contains(&after.roots[0]));
    assert_eq!(agent.keeping.gate.policy().bundle().roots().len(), 1);

    assert!(said.contains("until they have it (see `root` in the agent's /status): west"), "{said}");
    agent.keeping.turn().await.unwrap();
    assert!(agent.keeping.published.borrow().matters, "the servers are asked who has the new root");
    let waits = agent.look(&["west"]).await.waits.unwrap();
    assert!(waits.ends_with("until they have its current root certificate: west"), "{waits}");
    assert_eq!(agent.look(&[]).await.waits, None);
    assert!(!agent.keeping.published.borrow().matters);
}

#[tokio::test]
async fn a_root_that_is_given_is_taken_and_its_replacement_begins_an_exchange_by_itself() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("given");
    let company = company();
    let (first, second) = (below(&company), below(&company));
    write(&place, &first);
    let agent = Agent::start(directory.path(), true);
    let present = |agent: &Agent| agent.keeping.ca.roots().certificate().clone();
    assert_eq!(present(&agent), first.chain()[0]);
    agent.look(&[]).await;
    assert_eq!(agent.published(), 1);

    write(&place, &second);
    agent.look(&[]).await;
    assert_eq!((present(&agent), agent.published()), (second.chain()[0].clone(), 2));
    tokio::time::sleep(LIFE + Duration::from_millis(100)).await;
    agent.look(&[]).await;
    assert_eq!(agent.published(), 1);

    // Only its owner renews an external CA.
    let (said, ()) = tokio::join!(rotate(directory.path(), false), async {
        while agent.keeping.ca.roots().done().is_none() {
            agent.look(&[]).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert!(said.unwrap()[0].starts_with("this cluster's root certificate comes from --root-dir"));
    assert_eq!(present(&agent), second.chain()[0]);
    std::fs::remove_file(place.join("tls.crt")).unwrap();
    let report = agent.look(&[]).await;
    assert!(report.problem.is_some_and(|problem| problem.contains("tls.crt")));
}
