use super::*;
use sealane_agent_identity::ca::Ca;
use sealane_agent_identity::state_dir::{Membership, StateDir};
use sealane_agent_model::lanes::{Moment, Probe, Reporter as Gateway};
use sealane_agent_model::proxy_config::testing::{catalog, name, shard};
use sealane_agent_source::{Findings, Problem};
use sealane_core::identity::{ClusterId, FederationId};
use sealane_core::reply::RefusalCode;
use sealane_core::time::{Millis, Revision};
use std::time::Duration;

fn told<T>(value: T) -> watch::Receiver<T> {
    watch::Sender::new(value).subscribe()
}

fn proxy() -> ProxyStatus {
    ProxyStatus {
        role: "sidecar",
        spiffe_id: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
        pod: None,
        inbound_address: "10.1.0.1:15008".to_owned(),
        draining: false,
        sent_version: 2,
        applied_version: 1,
        applied_revision: Revision::default().to_string(),
        error: String::new(),
        unreached: Some("it listens elsewhere".to_owned()),
        uncaptured: Some("it runs without --capture-inbound".to_owned()),
        bypassed: Some("the network leads them elsewhere".to_owned()),
        judged: vec![],
    }
}

fn lanes() -> Lanes {
    let mut lanes = Lanes::default();
    let probe = Probe { cluster: name("west"), result: Ok(900) };
    lanes.report(Gateway(1), probe, Moment { steady: Duration::ZERO, wall: Millis(1) });
    lanes
}

/// A reporter with every optional field set.
fn reporter() -> Reporter {
    let directory = tempfile::tempdir().unwrap();
    let state = StateDir::create(directory.path()).unwrap();
    let ca = Ca::open(&state, &name("east.fed"), None).unwrap();
    let identity = ca.own_identity(Duration::from_secs(60)).unwrap();
    let membership = Membership {
        federation: FederationId([7; 16]),
        federation_domain: name("fed"),
        cluster_id: ClusterId(3),
        cluster: name("east"),
        trust_domain: name("east.fed"),
        servers: vec![],
    };
    let findings = Findings::default();
    let problem = Problem {
        file: "web.yaml".to_owned(),
        document: 1,
        object: Some("Service shop/web".to_owned()),
        service: Some(name("shop/web")),
        field: "spec.ports".to_owned(),
        reason: "missing".to_owned(),
        outcome: sealane_agent_source::Outcome::Refused,
    };
    findings.problems(vec![problem]);
    let lease = LeaseStatus {
        replica: "agent-0".to_owned(),
        holder: None,
        term: None,
        transitions: None,
        error: None,
    };
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "not granted".to_owned() };
    Reporter {
        parts: Parts {
            catalog_stream: told(CatalogStream::default()),
            removal: told(None),
            standing: told(Standing::Valid),
            view_stream: told(ViewStream::default()),
            on_disk: told(OnDisk { ephemeral: true, ..OnDisk::default() }),
            reading: findings.reading(),
            lease: told(Some(lease)),
            proxies: told([(1, proxy())].into()),
            outcome: told(Outcome::default()),
            dns: told(Some(DnsReport { listen: vec![], known: false, imports: 0 })),
            root: told(RootReport::default()),
            injection: told(None),
        },
        store: Arc::new(Store::new(membership, identity.clone(), ca.bundle())),
        serving: identity,
        instance: InstanceId([1; 16]),
        held: told(Arc::new(Held::nothing())),
        catalog: told(Some(catalog(&[("shop/web", shard(&["web-0"]))]))),
        refused: told(Arc::new([(name("shop/web"), refusal)].into())),
        lanes: told(Arc::new(lanes())),
        troubles: told(Arc::new([(name("shop/api"), "in the way".to_owned())].into())),
        ending: CancellationToken::new(),
    }
}

const FIELDS: &str = "  cluster
  cluster_id
  trust_domain
  federation
  instance
  not_ready
  removed
  expired
  session
    state
    id
    since
    last_heard
    synced
    acknowledged
    error
  view
    origin
    connected
    since
    revision
    kept_revision
    ephemeral
    imports
    peers
    error
    disk_error
  source
    ready
    unavailable
    problems
        file
        document
        object
        field
        reason
        outcome
  lease
    replica
    holder
    term
    transitions
    error
  exports
    shop/web
      endpoints
      refused
      notes
  refused
  lanes
    west
      verdict
      since
      rtt_us
      error
  certificates
    agent
      spiffe_id
      not_after
    serving
      spiffe_id
      not_after
  root
    sequence
    not_after
    former_trusted
    waits
    problem
  proxies
      role
      spiffe_id
      pod
      inbound_address
      sent_version
      applied_version
      applied_revision
      error
      unreached
      uncaptured
      bypassed
  output
    files
    foreign
    error
    troubles
      shop/api
  dns
    listen
    known
    imports";

/// The document is a released interface that users and programs read.
#[test]
fn the_document_has_these_fields_in_this_order() {
    let report = reporter().report();
    let text = serde_json::to_string_pretty(&report).unwrap();
    let fields: Vec<&str> = text.lines().filter_map(|l| Some(l.split_once("\": ")?.0)).collect();
    assert_eq!(fields.join("\n").replace('"', ""), FIELDS);
    assert!(report.view.ephemeral, "what does not last says so");
}

#[test]
fn the_text_that_follows_is_that_of_the_whole_report() {
    let catalogs = [
        vec![],
        // Service keys sort differently from their string forms.
        vec![("shop/web", shard(&["web-0"])), ("shop-a/web", shard(&[])), ("shop/api", shard(&[]))],
        vec![("shop/web", shard(&[])), ("shop/api", shard(&[]))],
        vec![("shop/api", shard(&[]))],
    ];
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "not\ngranted".to_owned() };
    let refused = Arc::new(BTreeMap::from([(name("shop/api"), refusal)]));
    let mut text = Text::default();
    for exports in catalogs {
        for refused in [Arc::default(), refused.clone()] {
            let catalog = told(Some(catalog(&exports)));
            let reporter = Reporter { catalog, refused: told(refused), ..reporter() };
            let whole = serde_json::to_string_pretty(&reporter.report()).unwrap();
            assert_eq!(text.of(&reporter).unwrap(), whole);
        }
    }
}

#[test]
fn an_agent_that_only_a_person_can_bring_back_is_not_ready_and_says_how() {
    let with =
        |standing| Reporter { parts: Parts { standing: told(standing), ..reporter().parts }, ..reporter() };
    let over = with(Standing::Over("do this".to_owned())).report();
    assert_eq!((over.not_ready.as_deref(), over.expired.as_deref()), (Some("do this"), Some("do this")));
    let passing = with(Standing::Expired("wait".to_owned())).report();
    assert_eq!(passing.expired.as_deref(), Some("wait"));
    assert_ne!(
        passing.not_ready.as_deref(),
        Some("wait"),
        "it serves what it has, as while the servers are away"
    );
}

#[test]
fn an_agent_is_not_ready_while_new_pods_get_no_sidecar() {
    let findings = Findings::default();
    findings.ready();
    let with = |injection: Option<String>| {
        let (reading, dns) = (findings.reading(), told(None));
        let parts = Parts { reading, dns, injection: told(injection), ..reporter().parts };
        let held = Held { origin: Origin::Disk, ..Held::nothing() };
        Reporter { parts, held: told(Arc::new(held)), ..reporter() }.not_ready()
    };
    assert_eq!(with(None), None);
    assert_eq!(with(Some("no certificate".to_owned())).as_deref(), Some("no certificate"));
}

#[tokio::test]
async fn what_several_parts_tell_at_once_is_news_once() {
    let (lease, dns) = (watch::Sender::new(None), watch::Sender::new(None));
    let mut parts = Parts { lease: lease.subscribe(), dns: dns.subscribe(), ..reporter().parts };
    lease.send_replace(None);
    dns.send_replace(None);
    parts.changed().await;
    let again = tokio::time::timeout(Duration::from_millis(20), parts.changed()).await;
    assert!(again.is_err(), "parts that ended tell nothing, and the rest was told");
}
