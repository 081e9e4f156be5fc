//! Tests of which routes and policies each importer receives.

use super::{names, status};
use crate::command::{AdminAction, CatalogChange};
use crate::compute::incremental::affected;
use crate::model::endpoint::{Endpoint, Locality};
use crate::model::routing::{FederatedObject, FederatedRouting, RouteSender};
use crate::model::service::{Export, InvalidExportReason};
use crate::reply::Reply;
use crate::state::LaneVerdict::Down;
use crate::testing::{
    TestFederation, endpoint, federated, http, interest, key, lanes, name, put, put_endpoints, routed,
};
use crate::view::{UnreachableReason, ViewKey};

const CART: &str = "shop/cart";

fn canary() -> FederatedObject {
    federated("HTTPRoute", "canary", "cart-v1 90, cart-v2 10")
}

fn diversion() -> FederatedObject {
    federated("HTTPRoute", "canary", "elsewhere 100")
}

fn join_network(world: &mut TestFederation, cluster: &str, network: &str) {
    let network = network.parse().unwrap();
    world.put(
        cluster,
        vec![CatalogChange::PutProfile { network, locality: Locality::default(), probes: vec![] }],
    );
}

/// A flat network in which `west` exports `first`, and then `east` exports `second`.
fn exporters(first: Export, second: Export) -> TestFederation {
    let mut world = TestFederation::of(&["east", "west", "edge", "far"]);
    for cluster in ["east", "west", "edge", "far"] {
        join_network(&mut world, cluster, "flat");
    }
    for (cluster, export) in [("west", first), ("east", second)] {
        world.put(cluster, vec![put(CART, export), put_endpoints(CART, vec![endpoint(cluster, 1)])]);
    }
    world
}

fn received(world: &TestFederation, importer: &str) -> Option<FederatedRouting> {
    world.import(importer, CART).unwrap().routing.as_deref().cloned()
}

fn from(cluster: &str, object: FederatedObject) -> Option<FederatedRouting> {
    from_all(&[cluster], object)
}

fn from_all(clusters: &[&str], object: FederatedObject) -> Option<FederatedRouting> {
    let senders =
        clusters.iter().map(|cluster| RouteSender { cluster: name(cluster), objects: vec![0] }).collect();
    Some(FederatedRouting { cluster: name(clusters[0]), objects: vec![object], senders, unready: [].into() })
}

fn unexport() -> Vec<CatalogChange> {
    vec![CatalogChange::RemoveExport { service: key(CART) }]
}

fn export_with(world: &mut TestFederation, cluster: &str, objects: &[FederatedObject]) {
    world.put(cluster, vec![put(CART, routed(objects.to_vec()))]);
}

fn protected(required: bool, enforced: bool) -> Export {
    let mut spec = http().spec.unwrap();
    spec.protection.required_policy = required.then(|| "deny".to_owned());
    spec.protection.enforced_policies.extend(enforced.then(|| "deny".to_owned()));
    crate::testing::export(spec)
}

#[test]
fn every_importer_gets_the_routes_of_the_oldest_export() {
    let world = exporters(routed(vec![canary()]), http());
    for importer in ["east", "west", "edge"] {
        assert_eq!(received(&world, importer), from("west", canary()), "{importer}");
    }
    assert_eq!(status(&world, "west", CART).routing_owner, Some(name("west")));
    assert_eq!(status(&world, "east", CART).routing_owner, None, "it sent nothing");
    assert_eq!(status(&world, "west", CART).conflicts, []);
}

#[test]
fn a_member_cannot_divert_calls_by_exporting_the_same_name() {
    // Neither an earlier creation time nor an earlier cluster name counts.
    let hostile = Export { created: crate::time::Millis(0), ..routed(vec![diversion()]) };
    let mut world = exporters(http(), hostile);
    for importer in ["east", "west", "edge"] {
        assert_eq!(received(&world, importer), None, "{importer}");
    }
    assert_eq!(status(&world, "east", CART).routing_owner, Some(name("west")));

    world.put("west", vec![put(CART, routed(vec![canary()]))]);
    assert_eq!(received(&world, "edge"), from("west", canary()), "a change keeps the export's age");

    world.put("west", vec![put(CART, Export { importers: Some(names(&["far"])), ..routed(vec![canary()]) })]);
    assert_eq!(received(&world, "far"), from("west", canary()));
    assert_eq!(world.import("edge", CART).unwrap().clusters, names(&["east"]));
    assert_eq!(received(&world, "edge"), None, "the oldest export does not admit it");

    world.lapse("west");
    world.put("far", vec![lanes(&[("west", Down)])]);
    assert_eq!(received(&world, "far"), from("west", canary()), "the right does not move in an outage");
}

#[test]
fn the_right_moves_when_the_oldest_export_ends() {
    let invalid = Export { spec: Err(InvalidExportReason::NoService), ..http() };
    for end in [CatalogChange::RemoveExport { service: key(CART) }, put(CART, invalid)] {
        let mut world = exporters(routed(vec![canary()]), routed(vec![diversion()]));
        world.put("west", vec![end]);
        assert_eq!(received(&world, "edge"), from("east", diversion()));
        assert_eq!(status(&world, "east", CART).routing_owner, Some(name("east")));
    }
}

#[test]
fn routes_outlast_the_loss_of_their_cluster() {
    let mut world = exporters(routed(vec![canary()]), http());
    world.put("east", vec![lanes(&[("west", Down)])]);
    world.lapse("west");
    join_network(&mut world, "far", "other");
    for importer in ["east", "edge", "far", "west"] {
        assert_eq!(received(&world, importer), from("west", canary()), "{importer}");
    }
}

#[test]
fn an_equal_copy_keeps_an_object_in_force_and_cannot_change_it() {
    let copy = FederatedObject { generation: 7, created: crate::time::Millis(9), ..canary() };
    let mut world = exporters(routed(vec![canary()]), http());
    export_with(&mut world, "far", &[copy]);
    assert_eq!(received(&world, "edge"), from_all(&["west", "far"], canary()));
    assert!(status(&world, "far", CART).is_routing_in_force);

    world.remove("west");
    assert_eq!(received(&world, "edge"), from("far", canary()), "although east, the next owner, has none");
    export_with(&mut world, "far", &[diversion()]);
    assert_eq!(received(&world, "edge"), None);
    assert_eq!(status(&world, "far", CART).routing_owner, Some(name("east")));
    assert!(world.state.ownership.is_empty());
}

#[test]
fn only_the_copy_of_a_live_cluster_outlasts_a_deletion() {
    for is_silent in [false, true] {
        let mut world = exporters(routed(vec![canary()]), routed(vec![canary()]));
        if is_silent {
            world.lapse("east");
        }
        export_with(&mut world, "west", &[]);
        assert_eq!(received(&world, "edge"), from("east", canary()).filter(|_| !is_silent));
    }
}

#[test]
fn an_owner_gets_its_place_back_unless_other_objects_came_into_force() {
    let cases = [(vec![], "west"), (vec![canary()], "west"), (vec![diversion()], "east")];
    for ((of_east, owner), is_service_first) in cases.iter().flat_map(|case| [(case, false), (case, true)]) {
        let mut world = exporters(routed(vec![canary()]), routed(of_east.clone()));
        if is_service_first {
            world
                .put("west", vec![put(CART, Export { spec: Err(InvalidExportReason::NoService), ..http() })]);
        }
        world.put("west", unexport());
        export_with(&mut world, "west", &[canary()]);
        assert_eq!(status(&world, "west", CART).routing_owner, Some(name(owner)));
        ["west", "east"].into_iter().for_each(|cluster| world.put(cluster, unexport()));
        assert!(world.state.ownership.is_empty());
    }
}

#[test]
fn only_an_administrator_takes_a_service_from_a_silent_owner() {
    let mut world = exporters(routed(vec![diversion()]), routed(vec![canary()]));
    world.lapse("west");
    assert_eq!(received(&world, "edge"), from("west", diversion()));
    let mut transfer =
        |to| world.admin(AdminAction::TransferOwnership { services: [key(CART)].into(), to: name(to) });
    assert!(matches!([transfer("far"), transfer("east")], [Reply::Refused(_), Reply::Done]));
    world.put("east", unexport());
    export_with(&mut world, "east", &[canary()]);
    world.revive("west");
    assert_eq!(received(&world, "edge"), from("east", canary()));
}

#[test]
fn an_exporter_without_the_required_policy_is_left_out() {
    let mut world = exporters(protected(true, true), protected(false, false));
    let serving = |world: &TestFederation| {
        world
            .import("east", CART)
            .unwrap()
            .candidates
            .iter()
            .map(|c| c.cluster.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(serving(&world), ["west"]);
    assert_eq!(
        world.import("east", CART).unwrap().unreached,
        [(name("east"), UnreachableReason::MissingPolicy)].into()
    );
    let refused = status(&world, "east", CART);
    assert!(refused.ready.is_err() && refused.importers.is_empty());

    world.put("west", unexport());
    assert_eq!(serving(&world), [""; 0], "the requirement outlives its owner's export");
    world.put("east", vec![put(CART, protected(false, true))]);
    assert_eq!(serving(&world), ["east"]);
    world.put("east", vec![put(CART, protected(false, false))]);
    world.remove("west");
    assert_eq!(serving(&world), ["east"], "a removed cluster has no say");
}

#[test]
fn a_requirement_of_another_exporter_binds_only_that_one() {
    let world = exporters(http(), protected(true, false));
    assert_eq!(world.import("edge", CART).unwrap().clusters, names(&["west"]));
}

#[test]
fn unready_endpoints_are_counted_only_for_a_policy() {
    let mut world = exporters(routed(vec![canary()]), Export { importers: Some(names(&["far"])), ..http() });
    for (cluster, count) in [("west", 1), ("east", 2)] {
        let unready = (2..2 + count).map(|n| Endpoint { ready: false, ..endpoint(cluster, n) });
        world.put(cluster, vec![put_endpoints(CART, unready.collect())]);
    }
    assert_eq!(received(&world, "far"), from("west", canary()));
    world.put("west", vec![put(CART, routed(vec![federated("TrafficPolicy", "spill", "clusters")]))]);
    assert_eq!(received(&world, "far").unwrap().unready, [(name("east"), 2), (name("west"), 1)].into());
    assert_eq!(received(&world, "edge").unwrap().unready, [(name("west"), 1)].into(), "east is hidden");
}

#[test]
fn a_route_change_affects_only_the_importers_and_exporters_of_its_service() {
    let mut world = exporters(routed(vec![canary()]), http());
    world.put("west", vec![put("shop/till", http())]);
    world.put("far", vec![interest(&["bank"])]);
    let before = world.state.clone();
    let events = world.applied("west", vec![put(CART, routed(vec![diversion()]))]).events;
    let imports = ["east", "west", "edge"].map(|cluster| (world.id(cluster), ViewKey::Import(key(CART))));
    let exports = ["east", "west"].map(|cluster| (world.id(cluster), ViewKey::Export(key(CART))));
    assert_eq!(affected(&before, &world.state, &events), imports.into_iter().chain(exports).collect());
}

#[test]
fn the_exporter_learns_which_importers_its_routes_miss() {
    use crate::diagnostics::route_coverage::{RouteCoverage, RouteGap, importer_coverage};
    use crate::diagnostics::summary::ClusterHealthSummary;
    let world = exporters(routed(vec![canary()]), http());
    let id = |cluster: &str| world.state.cluster_named(&name(cluster)).unwrap().id;
    let reporting = |gaps: &[RouteGap]| ClusterHealthSummary {
        route_coverage: Some(vec![RouteCoverage {
            service: key(CART),
            gaps: gaps.iter().copied().collect(),
        }]),
        ..ClusterHealthSummary::default()
    };
    let (complete, direct, old) =
        (reporting(&[]), reporting(&[RouteGap::CallersWithoutProxy]), ClusterHealthSummary::default());
    let coverage = |east, edge| {
        let all = importer_coverage(&world.state, id("west"), |c| if c == id("east") { east } else { edge });
        all.into_iter().map(|coverage| (coverage.worst, coverage.message)).collect::<Vec<_>>()
    };
    assert_eq!(coverage(Some(&complete), Some(&complete))[0].0, None);
    assert_eq!(
        coverage(Some(&complete), None),
        [(Some(RouteGap::NotReported), "No report from edge, far".to_owned())]
    );
    let message = "In edge, far, the agent is too old for routes. In east, calls of pods without a sidecar may cross no proxy";
    assert_eq!(coverage(Some(&direct), Some(&old)), [(Some(RouteGap::OutdatedAgent), message.to_owned())]);
    assert_eq!(importer_coverage(&world.state, id("east"), |_| None), [], "it sends no routes");
}
