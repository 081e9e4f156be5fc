//! Tests the refusals of ForeignMeshes and ForeignServices, and how a bundle is followed.

mod exits;

use super::trust::{self, BundleRecord, FetchFailure};
use super::*;
use crate::index::foreign::BundleEndpoint;
use crate::index::{ClusterIndex, IndexChange, IndexedObject};
use crate::proxy_config::testing::{catalog, held, import, name, own, peer, shard};
use crate::proxy_config::{ProxyConfigChanges, ProxyConfigInputs, SharedProxyConfig};
use sealane_core::time::Millis;
use sealane_core::view::ViewItem;
use sealane_trust::clock;
use sealane_trust::issue::{CertificateAuthority, Validity};
use sealane_trust::spiffe_bundle::SpiffeBundle;
use serde_json::{Value, json};
use std::time::Duration;

const DAY_MS: u64 = 86_400_000;
const LEDGER: &str = "spiffe://legacy.example/ns/bank/sa/ledger";

fn root(days: u64) -> Vec<u8> {
    let validity = Validity::starting(clock::now(), Duration::from_millis(days * DAY_MS));
    CertificateAuthority::root(&name("any.example"), "root", validity).unwrap().root_certificate().to_vec()
}

fn bundle(roots: &[&Vec<u8>], sequence: u64) -> SpiffeBundle {
    SpiffeBundle {
        roots: roots.iter().map(|root| root.to_vec()).collect(),
        sequence: Some(sequence),
        refresh_hint_s: None,
    }
}

fn mesh_spec(domain: &str, root: &Vec<u8>) -> Value {
    json!({"trustDomain": domain, "bundle": {"roots": bundle(&[root], 0).to_pem()}})
}

fn service_spec() -> Value {
    json!({"mesh": "legacy", "host": "ledger.legacy.example", "ports": [80], "identities": [LEDGER]})
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    *field.split('.').fold(&mut spec, |at, name| &mut at[name]) = value;
    spec
}

/// The cluster `east` on Kubernetes, in the federation `fed`, with the member `west`.
struct TestCluster {
    own: LocalCluster,
    federation: Bundle,
    view: CachedView,
    index: ClusterIndex,
    catalog: LocalCatalog,
}

impl TestCluster {
    fn new() -> Self {
        let mut own = LocalCluster { on_kubernetes: true, ..own() };
        own.bundle.roots = vec![root(30)];
        let federation = Bundle::new(name("fed"), vec![root(30).into()]).unwrap();
        let (index, catalog) = Default::default();
        let mut cluster = TestCluster { own, federation, view: held(1, vec![peer("west")]), index, catalog };
        cluster.add_mesh("sealane-system/legacy", &mesh_spec("legacy.example", &root(30)));
        cluster
    }

    fn indexed<T>(&self, spec: Result<T, crate::index::FieldError>) -> IndexedForeign<T> {
        let created = Millis(self.index.foreign.meshes.len() as u64);
        IndexedForeign { spec, created, generation: None, uid: None, conditions: Vec::new() }
    }

    fn put(&mut self, object: IndexedObject) {
        let affected = self.index.apply(IndexChange::Put(object));
        self.catalog.update(&self.index, &self.own, &affected);
    }

    fn add_mesh(&mut self, key: &str, spec: &Value) {
        self.put(IndexedObject::ForeignMesh(name(key), self.indexed(ForeignMeshSpec::parse(spec))));
    }

    fn add_service(&mut self, key: &str, spec: &Value) {
        self.put(IndexedObject::ForeignService(name(key), self.indexed(ForeignServiceSpec::parse(spec))));
    }

    fn resolve(&self) -> (ForeignConfig, Vec<ForeignReport>) {
        let TestCluster { own, federation, view, catalog, .. } = self;
        let inputs = ForeignInputs { own, federation, cached_view: view, catalog };
        let trust = |_: &_, spec: &ForeignMeshSpec| MeshTrust::of(spec, &spec.roots, None, clock::now());
        inputs.resolve(inputs.accept_meshes(), trust, &BTreeMap::new())
    }

    #[track_caller]
    fn assert_refused(&self, object: &str, reason: &str) {
        let (config, reports) = self.resolve();
        let report = reports.iter().find(|report| report.object == name(object)).unwrap();
        assert_eq!(report.health, ForeignHealth::NotAccepted, "{report:?}");
        assert!(report.message.contains(reason), "no {reason:?} in {report:?}");
        assert!(
            config.services.is_empty() && config.meshes.keys().all(|mesh| !object.ends_with(mesh.as_str()))
        );
    }
}

#[test]
fn mesh_with_a_domain_name_or_key_of_the_federation_is_not_accepted() {
    let fresh = root(30);
    for (object, domain, reason) in [
        ("sealane-system/other", "fed", "the federation's own"),
        ("sealane-system/other", "unknown.fed", "or below it"),
        ("sealane-system/a-later-one", "legacy.example", "belongs to the ForeignMesh legacy"),
        ("sealane-system/west", "other.example", "a member is named west"),
        ("shop/other", "other.example", "only in the namespace sealane-system"),
    ] {
        let mut cluster = TestCluster::new();
        cluster.add_mesh(object, &mesh_spec(domain, &fresh));
        cluster.assert_refused(object, reason);
    }
    let mut cluster = TestCluster::new();
    for own_root in [cluster.own.bundle.roots[0].clone(), cluster.federation.roots()[0].to_vec()] {
        cluster.add_mesh("sealane-system/other", &mesh_spec("other.example", &own_root));
        cluster.assert_refused("sealane-system/other", "a root key of this federation");
    }
}

#[test]
fn meshes_beyond_the_limit_are_not_accepted() {
    let (mut cluster, root) = (TestCluster::new(), root(30));
    for number in 1..=MAX_FOREIGN_MESHES {
        cluster
            .add_mesh(&format!("sealane-system/m{number}"), &mesh_spec(&format!("m{number}.example"), &root));
    }
    cluster.assert_refused("sealane-system/m64", "can have 64");
}

#[test]
fn neither_of_two_meshes_without_an_age_gets_the_domain() {
    let mut cluster = TestCluster::new();
    let rival = cluster.indexed(ForeignMeshSpec::parse(&mesh_spec("legacy.example", &root(30))));
    cluster.put(IndexedObject::ForeignMesh(
        name("sealane-system/aaa"),
        IndexedForeign { created: Millis(0), ..rival },
    ));
    cluster.assert_refused("sealane-system/aaa", "delete one of them");
    cluster.assert_refused("sealane-system/legacy", "delete one of them");
}

#[test]
fn member_that_joins_later_wins_the_domain() {
    let mut cluster = TestCluster::new();
    assert_eq!(cluster.resolve().0.meshes.len(), 1);
    let ViewItem::Peer(mut member) = peer("north") else { unreachable!() };
    Arc::make_mut(&mut member).trust_domain = name("legacy.example");
    cluster.view = held(2, vec![ViewItem::Peer(member)]);
    cluster.assert_refused("sealane-system/legacy", "belongs to the member north");
}

#[test]
fn invalid_mesh_loses_its_trust() {
    let valid = mesh_spec("legacy.example", &root(30));
    for (field, value, reason) in [
        ("bundle.url", json!("http://spire.example"), "spec.bundle.url: must be https://"),
        ("bundle.url", json!("https://me:secret@spire.example"), "without a user name"),
        ("bundle.endpointID", json!(LEDGER), "spec.bundle.url: is missing"),
        ("bundle.endpointId", json!(LEDGER), "endpointId"),
        ("bundle.roots", json!(""), "spec.bundle.roots: is missing"),
        ("bundle", json!({"url": "https://spire.example", "maxAge": "1m"}), "from 10m to 365d"),
        ("trustDomain", json!("spiffe://legacy.example"), "spec.trustDomain"),
        ("gateways", json!(["169.254.0.1:15443"]), "each caller's own node"),
    ] {
        let mut cluster = TestCluster::new();
        cluster.add_mesh("sealane-system/legacy", &with(valid.clone(), field, value));
        cluster.assert_refused("sealane-system/legacy", reason);
    }
}

#[test]
fn service_with_a_taken_name_or_identities_outside_its_mesh_is_not_accepted() {
    for (field, value, reason) in [
        ("identities", json!([LEDGER, "spiffe://west.fed/ns/bank/sa/ledger"]), "outside the mesh"),
        ("identities", json!([]), "spec.identities"),
        ("mesh", json!("west"), "no accepted ForeignMesh west"),
        ("ports", json!([{"port": 80}]), "spec.ports"),
        ("host", json!("ledger.bank.svc.cluster.local"), "leads back into this cluster"),
        ("host", json!("127.0.0.1"), "leads back into this cluster"),
    ] {
        let mut cluster = TestCluster::new();
        cluster.add_service("bank/ledger", &with(service_spec(), field, value));
        cluster.assert_refused("bank/ledger", reason);
    }
    let (mut cluster, key) = (TestCluster::new(), crate::catalog::testing::key().to_string());
    cluster.add_service(&key, &service_spec());
    assert_eq!(cluster.resolve().0.services.len(), 1);
    cluster.put(crate::catalog::testing::facts(sealane_core::model::service::ServiceKind::ClusterIp));
    cluster.assert_refused(&key, "the name is taken");
}

#[test]
fn no_export_takes_over_a_foreign_service() {
    let mut cluster = TestCluster::new();
    cluster.add_service("bank/ledger", &service_spec());
    cluster.view = held(2, vec![ViewItem::Import(import("bank/ledger", Vec::new()))]);
    let (config, reports) = cluster.resolve();
    assert!(reports[1].health == ForeignHealth::Degraded && reports[1].message.contains("hides the import"));
    let build = |before: &SharedProxyConfig, foreign: ForeignConfig| {
        let (catalog, verdicts, foreign) = (&Arc::default(), &Arc::default(), &Arc::new(foreign));
        let inputs =
            ProxyConfigInputs { own: &cluster.own, cached_view: &cluster.view, catalog, verdicts, foreign };
        before.next(&inputs, &ProxyConfigChanges::since(before, &inputs), |_| Default::default()).unwrap()
    };
    let with_mesh = build(&SharedProxyConfig::default(), config);
    assert!(with_mesh.outbound[&name::<ServiceKey>("bank/ledger")].foreign.is_some());
    assert!(
        with_mesh.peers[&name::<ClusterName>("legacy")].bundle.is_none(),
        "an older proxy would treat the mesh as a member"
    );
    let mut invalid = TestCluster::new();
    invalid.add_service("bank/ledger", &with(service_spec(), "mesh", json!("typo")));
    let refused = build(&with_mesh, invalid.resolve().0);
    assert!(refused.outbound.is_empty(), "the import takes the place of a refused ForeignService");
    let without = build(&refused, ForeignConfig::default());
    assert!(
        without.outbound[&name::<ServiceKey>("bank/ledger")].foreign.is_none()
            && !without.peers.contains_key(&name::<ClusterName>("legacy"))
    );
}

#[test]
fn export_is_reported_for_each_domain_of_its_callers() {
    let mut cluster = TestCluster::new();
    let foreign_callers = [LEDGER, "spiffe://unknown.example/*"].map(str::to_owned).into();
    cluster.catalog.shards =
        catalog(&[("shop/cart", crate::catalog::ExportShard { foreign_callers, ..shard(&[]) })])
            .shards
            .clone();
    let exports = cluster.resolve().1.into_iter().filter(|report| report.kind == ForeignKind::Export);
    let states: Vec<_> = exports.map(|report| (report.mesh, report.health)).collect();
    assert_eq!(states, [(None, ForeignHealth::NotAccepted), (Some(name("legacy")), ForeignHealth::Ready)]);
}

fn followed(first: &Vec<u8>, endpoint_id: &str) -> (ForeignMeshSpec, BundleEndpoint, BundleRecord) {
    let spec = with(mesh_spec("legacy.example", first), "bundle.url", json!("https://spire.example"));
    let spec = ForeignMeshSpec::parse(&with(spec, "bundle.endpointID", json!(endpoint_id))).unwrap();
    let (endpoint, record) = (spec.endpoint.clone().unwrap(), BundleRecord::first(&spec, clock::now()));
    (spec, endpoint, record)
}

#[test]
fn refused_bundle_leaves_the_last_one_and_an_empty_one_ends_trust() {
    let ([first, second], now) = ([root(30), root(30)], clock::now());
    let (spec, endpoint, mut record) = followed(&first, LEDGER);
    record.update(&endpoint, &bundle(&[&second], 5), false, now).unwrap();
    let last = record.clone();
    assert_eq!(record.endpoint_roots(&spec), std::slice::from_ref(&second));
    assert!(
        record
            .update(&endpoint, &bundle(&[&first], 4), false, now)
            .unwrap_err()
            .to_string()
            .contains("fell from 5 to 4")
    );
    assert!(
        record
            .update(&endpoint, &bundle(&[&first], 6), true, now)
            .unwrap_err()
            .to_string()
            .contains("root key")
    );
    assert_eq!(record, last);
    assert!(record.is_of(&spec) && !record.is_of(&followed(&second, LEDGER).0), "editing roots starts anew");
    assert!(
        !record.is_of(&followed(&first, "spiffe://legacy.example/another").0),
        "so does another endpoint"
    );
    record.update(&endpoint, &bundle(&[], 6), false, now).unwrap();
    let trust = record.trust(&spec, &endpoint, None, now);
    assert!(trust.roots.roots.is_empty() && trust.health == ForeignHealth::Untrusted, "{trust:?}");
}

#[test]
fn failing_fetches_warn_after_three_hints_and_end_trust_at_max_age() {
    let ([short, long], now) = ([root(2), root(30)], clock::now());
    let (spec, endpoint, mut record) = followed(&short, LEDGER);
    record.update(&endpoint, &bundle(&[&short, &long], 1), false, now).unwrap();
    let hint_ms = 300_000;
    let failure = FetchFailure {
        message: "refused".to_owned(),
        warn_at: record.warning_time(&endpoint, now.plus(hint_ms)),
    };
    let after = |ms| {
        let trust = record.trust(&spec, &endpoint, Some(&failure), now.plus(ms));
        (trust.roots.roots.len(), trust.health)
    };
    assert_eq!(after(3 * hint_ms - 1), (2, ForeignHealth::Ready));
    assert_eq!(after(3 * hint_ms), (2, ForeignHealth::Degraded));
    assert_eq!(after(3 * DAY_MS), (1, ForeignHealth::Degraded));
    assert_eq!(after(7 * DAY_MS + 1), (0, ForeignHealth::Untrusted));
}

#[test]
fn refresh_hint_is_kept_between_a_minute_and_an_hour() {
    let first = root(30);
    let (_, endpoint, mut record) = followed(&first, LEDGER);
    for (refresh_hint_s, seconds) in [(Some(0), 60), (None, 300), (Some(u64::MAX), 3_600)] {
        record
            .update(&endpoint, &SpiffeBundle { refresh_hint_s, ..bundle(&[&first], 1) }, false, clock::now())
            .unwrap();
        assert_eq!(record.refresh_interval(&endpoint).as_secs(), seconds);
    }
}

#[test]
fn roots_of_an_endpoint_in_another_domain_vouch_for_no_workload() {
    let first = root(30);
    let (spec, endpoint, record) = followed(&first, "spiffe://hub.example/bundle-endpoint");
    assert_eq!(record.endpoint_roots(&spec), [first]);
    assert_eq!(record.trust(&spec, &endpoint, None, clock::now()).health, ForeignHealth::Untrusted);
}

#[test]
fn stored_format_1_is_read_and_written() {
    let stored = r#"{"version":1,"meshes":{"legacy":{"specHash":"00","roots":["AQ=="],"sequence":7,"refreshHintS":60,"fetched":true,"confirmedAtMs":5}}}"#;
    assert_eq!(trust::encode(&trust::decode(stored.as_bytes()).unwrap()).unwrap(), stored.as_bytes());
    assert!(
        trust::decode(stored.replace(":1,", ":2,").as_bytes()).unwrap_err().to_string().contains("version 2")
    );
}
