//! Tests of views and reports. They apply real commands and assert whole values.

mod importable;
mod merging;
mod paths;
mod routing;
mod standing;

use crate::command::CatalogChange;
use crate::compute::report::NotImportedReason;
use crate::compute::{compute, compute_item};
use crate::identity::ClusterId;
use crate::model::service::{Export, InvalidExportReason};
use crate::reply::RefusalCode;
use crate::testing::{TestFederation, endpoint, http, interest, key, name, put, put_endpoints};
use crate::view::{ExportStatus, View, ViewItem, ViewKey};
use std::collections::BTreeSet;

fn status(world: &TestFederation, cluster: &str, service: &str) -> ExportStatus {
    match compute_item(&world.state, world.id(cluster), &ViewKey::Export(key(service))) {
        Some(ViewItem::Export(status)) => (*status).clone(),
        other => panic!("{other:?}"),
    }
}

fn names(names: &[&str]) -> BTreeSet<crate::name::ClusterName> {
    names.iter().map(|n| name(n)).collect()
}

/// A federation in which `west` exports `shop/cart` with one endpoint.
fn cart(members: &[&str]) -> TestFederation {
    let mut world = TestFederation::of(members);
    world.put("west", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("west", 1)])]);
    world
}

#[test]
fn an_import_exists_while_one_export_does() {
    let mut world = cart(&["east", "west"]);
    world.put("east", vec![put("shop/cart", http())]);
    for cluster in ["east", "west"] {
        assert_eq!(world.import(cluster, "shop/cart").unwrap().clusters, names(&["east", "west"]));
    }
    world.put("west", vec![CatalogChange::RemoveExport { service: key("shop/cart") }]);
    assert_eq!(world.import("west", "shop/cart").unwrap().clusters, names(&["east"]));
    world.put("east", vec![CatalogChange::RemoveExport { service: key("shop/cart") }]);
    assert_eq!(world.import("east", "shop/cart"), None);
}

#[test]
fn an_invalid_export_imports_nothing_and_says_why() {
    let mut world = TestFederation::of(&["east", "west"]);
    for (invalid, message) in [
        (
            InvalidExportReason::NoService,
            "NoService: there is no Service shop/cart, or the agent cannot read it",
        ),
        (
            InvalidExportReason::InvalidServiceType,
            "InvalidServiceType: Service shop/cart has the type ExternalName, which cannot be exported",
        ),
    ] {
        let export = Export { spec: Err(invalid), ..http() };
        world.put("west", vec![put("shop/cart", export)]);
        assert_eq!(world.import("east", "shop/cart"), None);
        let refusal = status(&world, "west", "shop/cart").ready.unwrap_err();
        assert_eq!((refusal.code, refusal.message.as_str()), (RefusalCode::Invalid, message));
        assert_eq!(status(&world, "west", "shop/cart").importers, names(&[]));
    }
}

#[test]
fn a_cluster_gets_nothing_of_a_namespace_that_it_does_not_have() {
    let mut world = cart(&["east", "west"]);
    let report = |world: &TestFederation| {
        crate::compute::explain(&world.state, world.id("east"), &key("shop/cart")).unwrap()
    };
    assert_eq!(report(&world).not_imported, None);
    world.put("east", vec![interest(&["bank"])]);
    assert_eq!(world.import("east", "shop/cart"), None);
    assert!(!world.peer("east", "west").unwrap().is_partner());
    assert_eq!(report(&world).not_imported, Some(NotImportedReason::NoNamespace));
    assert_eq!(
        report(&world).exports[0].counted,
        Err("cluster east does not import into the namespace shop: if there is no such namespace, create it; if there \
             is one, its labels exclude it (sealane.dev/import is disabled, or the agent's option --interest-selector \
             asks for others)"
            .to_owned())
    );
    assert_eq!(status(&world, "west", "shop/cart").importers, names(&[]));
}

#[test]
fn an_export_may_name_its_importers() {
    let mut world = cart(&["east", "edge", "west"]);
    let export = Export { importers: Some(names(&["edge"])), ..http() };
    world.put("west", vec![put("shop/cart", export)]);
    assert_eq!(world.import("east", "shop/cart"), None);
    assert!(world.import("edge", "shop/cart").is_some());
    assert!(world.import("west", "shop/cart").is_some(), "its own cluster always imports it");
    assert_eq!(status(&world, "west", "shop/cart").importers, names(&["edge"]));
    let report = crate::compute::explain(&world.state, world.id("east"), &key("shop/cart")).unwrap();
    assert_eq!(report.not_imported, Some(NotImportedReason::NoExport));
    let why = "cluster west exports it only to certain clusters, and east is not one of them";
    assert_eq!(report.exports[0].counted, Err(why.to_owned()));
}

#[test]
fn bundles_go_only_to_importers_and_exporters() {
    let mut world = cart(&["east", "west", "idle"]);
    world.put("idle", vec![interest(&[])]);
    let bundles = |cluster: &str| {
        let (view, _) = compute(&world.state, world.id(cluster));
        let peers = view.items.values().filter_map(|item| match item {
            ViewItem::Peer(peer) => Some((peer.name.to_string(), peer.bundle.is_some())),
            _ => None,
        });
        peers.collect::<Vec<_>>()
    };
    let found = |all: [(&str, bool); 2]| all.map(|(name, described)| (name.to_owned(), described)).to_vec();
    assert_eq!(bundles("east"), found([("idle", false), ("west", true)]));
    assert_eq!(bundles("west"), found([("east", true), ("idle", false)]));
    assert_eq!(bundles("idle"), found([("east", false), ("west", false)]));
    let (east, west) = (world.peer("east", "west").unwrap(), world.peer("west", "east").unwrap());
    assert_eq!((east.exports_to_us, east.imports_from_us), (true, false));
    assert_eq!((west.exports_to_us, west.imports_from_us), (false, true));
    assert_eq!(east.bundle.as_deref(), Some(&crate::testing::bundle("west", 1)));
}

#[test]
fn non_member_has_no_view() {
    let world = cart(&["east", "west"]);
    let (view, report) = compute(&world.state, ClusterId(99));
    assert_eq!((view, report.services.len()), (View::default(), 0));
}

#[test]
fn a_removed_cluster_is_in_nobodys_view() {
    let mut world = cart(&["east", "west"]);
    world.remove("west");
    let (view, report) = compute(&world.state, world.id("east"));
    assert_eq!((view, report.services.len()), (View::default(), 0));
}
