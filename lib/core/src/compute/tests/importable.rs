//! Tests that import counts match the views.

use super::names;
use crate::compute::import_relation::{importers_of, imports_from};
use crate::compute::{ImportCounter, ViewComputation};
use crate::model::service::{Export, InvalidExportReason};
use crate::testing::{TestFederation, http, interest, put};
use crate::view::ViewKey;

#[test]
fn imports_are_counted_as_the_views_have_them() {
    let mut world = TestFederation::of(&["east", "edge", "west"]);
    world.put("west", vec![interest(&["shop", "bank"])]);
    world.put("edge", vec![interest(&["bank", "shop"])]);
    let only = |importers: &[&str]| Export { importers: Some(names(importers)), ..http() };
    world.put(
        "west",
        vec![
            put("bank/vault", http()),
            put("shop/cart", http()),
            put("shop/desk", only(&["edge"])),
            put("shop/none", Export { spec: Err(InvalidExportReason::NoService), ..http() }),
        ],
    );
    world.put("east", vec![put("shop/cart", only(&[])), put("shop/own", only(&[]))]);
    let (computation, importable) = (ViewComputation::new(&world.state), ImportCounter::of(&world.state));
    let counts = ["east", "edge", "west"].map(|name| {
        let id = world.id(name);
        let view = computation.view(id);
        for service in world.state.services() {
            let key = ViewKey::Import(service.clone());
            assert_eq!(computation.imports(id, service), view.items.contains_key(&key), "{name}: {service}");
        }
        let importers = world.state.clusters.values().filter(|other| imports_from(&world.state, other, id));
        assert!(
            importers.map(|other| other.id).eq(importers_of(&world.state, id).map(|other| other.id)),
            "{name}"
        );
        let imports = view.items.keys().filter(|key| matches!(key, ViewKey::Import(_))).count();
        assert_eq!(importable.count(&world.state.clusters[&id]), imports, "{name}");
        imports
    });
    assert_eq!(counts, [2, 3, 3]);
}
