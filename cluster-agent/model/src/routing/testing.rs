//! Fixtures for the tests of other crates.

use super::{RouteStatuses, RouteTables, RoutingInputs};
use crate::index::{IndexedRoute, StoredStatus};
use sealane_route::kind::ObjectKind;
use serde_json::{from_value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The statuses of a cluster with only the HTTPRoute `shop/canary`, whose parent does not exist.
///
/// # Panics
/// Panics if the fixture is invalid.
#[must_use]
pub fn route_statuses(stored: Option<StoredStatus>) -> RouteStatuses {
    let metadata = from_value(json!({"namespace": "shop", "name": "canary"})).expect("valid metadata");
    let spec = json!({"parentRefs": [{"group": "", "kind": "Service", "name": "cart"}]});
    let route = IndexedRoute::reduce(ObjectKind::HttpRoute, &metadata, &spec, stored);
    let route = route.ok().flatten().expect("a route with a Service as parent");
    let mut inputs = RoutingInputs::default();
    inputs.objects.set_route(&route.object.meta.key.clone(), Some(route), &BTreeMap::new());
    RouteStatuses { tables: Arc::new(RouteTables::default().recompile(inputs)), ..RouteStatuses::default() }
}
