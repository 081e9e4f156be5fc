use super::*;
use sealane_agent_model::catalog::ExportShard;
use sealane_agent_model::desired::ExportVersion;
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_model::proxy_config::testing::{
    ConfigTestState, catalog, exported, gateway_candidate, held, import, name, peer, shard,
};
use sealane_core::model::service::{InvalidExportReason, Tier};
use sealane_core::reply::{Refusal, RefusalCode};
use sealane_core::view::{Conflict, ConflictField, ExportStatus, ViewItem, ViewKey};
use std::sync::Arc;

/// The fixed test time, 2026-01-02T03:04:05Z.
const NOW: Millis = Millis(1_767_323_045_000);

fn sources(world: &mut ConfigTestState, refused: &BTreeMap<ServiceKey, Refusal>) -> DesiredInputs {
    let common = Arc::new(world.build(&SharedProxyConfig::default()));
    DesiredInputs {
        common,
        exports: world.held.items.clone(),
        refused: Arc::new(refused.clone()),
        confirmed: ExportVersion::all(&world.catalog.shards),
    }
}

fn make(
    world: &mut ConfigTestState,
    refused: &BTreeMap<ServiceKey, Refusal>,
    transitions: &ConditionHistory,
    now: Millis,
) -> OutputFiles {
    let mut desired = DesiredFiles::default();
    let touched = desired.update(sources(world, refused), transitions, now).unwrap();
    assert!(touched.iter().eq(desired.output().keys()), "all of it is new");
    desired.output
}

fn world() -> ConfigTestState {
    let web = ViewItem::Import(import("shop/web", vec![gateway_candidate("west", Tier::Remote)]));
    let elsewhere = ViewItem::Import(import("other/web", vec![]));
    ConfigTestState::new(
        held(1, vec![web, elsewhere, exported("shop/cart", &["west"]), peer("west")]),
        catalog(&[("shop/cart", shard(&["cart-0"]))]),
    )
}

const IMPORT: &str = "\
# Written by sealane-agent. Changes are lost.
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceImport
metadata:
  name: web
  namespace: shop
  labels:
    app.kubernetes.io/managed-by: sealane-agent
spec:
  type: ClusterSetIP
  ports:
  - name: http
    protocol: TCP
    port: 80
  ips:
  - \"127.9.0.X\"
  ipFamilies:
  - IPv4
  sessionAffinity: None
  internalTrafficPolicy: Cluster
status:
  clusters:
  - cluster: west
  conditions:
  - type: Ready
    status: \"True\"
    lastTransitionTime: \"2026-01-02T03:04:05Z\"
    reason: Ready
    message: \"endpoints and gateways that lead to it: 1; clusters that export it: 1\"
";

const SLICE: &str = "\
# Written by sealane-agent. Changes are lost.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
endpoints:
- addresses:
  - \"10.9.0.1\"
  conditions:
    ready: true
metadata:
  annotations:
    sealane.dev/path: gateway
  labels:
    endpointslice.kubernetes.io/managed-by: sealane-agent
    multicluster.kubernetes.io/service-name: web
    multicluster.kubernetes.io/source-cluster: west
  name: NAME
  namespace: shop
ports:
- name: http
  port: 15443
  protocol: TCP
";

const EXPORT: &str = "\
# Written by sealane-agent. Changes are lost.
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata:
  name: cart
  namespace: shop
status:
  conditions:
  - type: Valid
    status: \"True\"
    observedGeneration: 3
    lastTransitionTime: \"2026-01-02T03:04:05Z\"
    reason: Valid
    message: Service shop/cart can be exported
  - type: Ready
    status: \"True\"
    observedGeneration: 3
    lastTransitionTime: \"2026-01-02T03:04:05Z\"
    reason: Exported
    message: \"other clusters that import it: 1\"
  - type: Conflict
    status: \"False\"
    observedGeneration: 3
    lastTransitionTime: \"2026-01-02T03:04:05Z\"
    reason: NoConflicts
    message: all exports of this service agree
";

#[test]
fn output_matches_expected_files() {
    let out = make(&mut world(), &BTreeMap::new(), &ConditionHistory::default(), NOW);
    let paths: Vec<&String> = out.keys().collect();
    assert_eq!(paths.len(), 3, "nothing for a namespace that does not exist: {paths:?}");
    let slice = paths[0].strip_prefix("endpointslices/shop.").unwrap().strip_suffix(".yaml").unwrap();
    assert_eq!(out[paths[0]], SLICE.replace("NAME", slice));
    assert_eq!(out["serviceexports/shop.cart.yaml"], EXPORT);
    let text = &out["serviceimports/shop.web.yaml"];
    let ip = text.lines().find(|l| l.contains("127.9.0.")).unwrap();
    assert_eq!(text.replace(ip, "  - \"127.9.0.X\""), IMPORT);
}

#[test]
fn transition_time_changes_only_with_status() {
    let path = "serviceexports/shop.cart.yaml";
    let mut world = world();
    let mut transitions = ConditionHistory::default();
    let first = make(&mut world, &BTreeMap::new(), &transitions, NOW);
    first.iter().for_each(|(path, text)| transitions.record(path, text));
    let later = NOW.plus(3_600_000);
    assert_eq!(make(&mut world, &BTreeMap::new(), &transitions, later), first);
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "the grant says no".to_owned() };
    let refused = BTreeMap::from([(name("shop/cart"), refusal)]);
    let text = make(&mut world, &refused, &transitions, later)[path].clone();
    assert!(text.contains("reason: Failed\n    message: the grant says no\n"), "{text}");
    assert_eq!((text.matches("T03:04:05Z").count(), text.matches("T04:04:05Z").count()), (2, 1), "{text}");
}

#[test]
fn errors_are_reported_for_valid_and_invalid_exports() {
    let status_with = |change: fn(&mut ExportShard), refused: &[(&str, &str)]| {
        let mut shard = ExportShard { notes: vec!["a port is none".to_owned()], ..shard(&["cart-0"]) };
        change(&mut shard);
        let mut world = world();
        world.catalog = catalog(&[("shop/cart", shard)]);
        let refused = refused.iter().map(|(service, message)| {
            (name(service), Refusal { code: RefusalCode::Forbidden, message: (*message).to_owned() })
        });
        let out = make(&mut world, &refused.collect(), &ConditionHistory::default(), NOW);
        let text = &out["serviceexports/shop.cart.yaml"];
        text.lines()
            .filter(|line| line.contains("a port is none"))
            .map(|line| line.trim().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(status_with(|_| (), &[]), ["message: \"other clusters that import it: 1; a port is none\""]);
    let invalid: fn(&mut ExportShard) = |shard| shard.export.spec = Err(InvalidExportReason::NoService);
    assert_eq!(status_with(invalid, &[]), ["message: the export is not valid; a port is none"]);
    assert_eq!(status_with(|_| (), &[("shop/cart", "no")]), ["message: no; a port is none"]);
}

#[test]
fn conflicts_name_their_reasons_and_an_unconfirmed_export_waits() {
    let mut world = world();
    let conflict = |field, message: &str| Conflict { field, message: message.to_owned() };
    let conflicts = vec![conflict(ConflictField::Port, "Ports."), conflict(ConflictField::Type, "Type.")];
    let (service, importers) = (name("shop/cart"), [].into());
    let status = ExportStatus {
        service,
        ready: Ok(()),
        conflicts,
        importers,
        strict: true,
        routing_owner: None,
        is_routing_in_force: false,
        required_policy: None,
    };
    world.held = held(2, vec![ViewItem::Export(Arc::new(status))]);
    let path = "serviceexports/shop.cart.yaml";
    let text = make(&mut world, &BTreeMap::new(), &ConditionHistory::default(), NOW)[path].clone();
    assert!(text.contains("reason: PortConflict,TypeConflict\n    message: Ports. Type.\n"), "{text}");
    world.held = held(3, vec![]);
    let text = make(&mut world, &BTreeMap::new(), &ConditionHistory::default(), NOW)[path].clone();
    assert!(text.contains("status: Unknown") && text.contains("reason: Pending"), "{text}");
    assert!(!text.contains("Conflict"), "{text}");
}

#[test]
fn incremental_output_equals_full_build_and_touches_only_changes() {
    let mut world = world();
    let transitions = ConditionHistory::default();
    let mut desired = DesiredFiles::default();
    let none = BTreeMap::new();
    let follow =
        |desired: &mut DesiredFiles, world: &mut ConfigTestState, refused: &BTreeMap<ServiceKey, Refusal>| {
            let common = Arc::new(world.build(&desired.sources.common));
            let sources = DesiredInputs {
                common,
                exports: world.held.items.clone(),
                refused: Arc::new(refused.clone()),
                confirmed: ExportVersion::all(&world.catalog.shards),
            };
            let touched = desired.update(sources, &transitions, NOW).unwrap();
            assert_eq!(*desired.output(), make(world, refused, &transitions, NOW));
            touched.into_iter().collect::<Vec<_>>()
        };
    assert_eq!(follow(&mut desired, &mut world, &none).len(), 3);
    world.held.revision.index += 1;
    assert!(follow(&mut desired, &mut world, &none).is_empty(), "a revision alone changes no file");
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "no".to_owned() };
    let refused = BTreeMap::from([(name("shop/cart"), refusal)]);
    assert_eq!(follow(&mut desired, &mut world, &refused), ["serviceexports/shop.cart.yaml"]);
    assert_eq!(follow(&mut desired, &mut world, &none), ["serviceexports/shop.cart.yaml"]);
    let web = import("shop/web", vec![]);
    world.held.items.insert(ViewKey::Import(name("shop/web")), ViewItem::Import(web));
    assert_eq!(follow(&mut desired, &mut world, &none).len(), 2, "its slice goes, and its status changes");
    let catalog = Arc::make_mut(&mut world.catalog);
    catalog.interest = Arc::new(BTreeSet::from([name("shop"), name("other")]));
    let touched = follow(&mut desired, &mut world, &none);
    assert!(touched.contains(&"serviceimports/other.web.yaml".to_owned()), "{touched:?}");
    catalog_without_exports(&mut world);
    assert_eq!(follow(&mut desired, &mut world, &none), ["serviceexports/shop.cart.yaml"]);
}

fn catalog_without_exports(world: &mut ConfigTestState) {
    Arc::make_mut(&mut world.catalog).shards.clear();
}
