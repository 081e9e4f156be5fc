//! Removes `failoverOnErrors` and `affinity.sessionCookie` from the route tables of proxies that do not support them.
//!
//! A proxy refuses a table with an unknown field, and with it the whole service.

use sealane_proto::agent::v1::{ProxyDelta, Routing, local_destination, proxy_item};
use sealane_proto::federation::v1::Hello;
use sealane_proto::hello::{FEATURE_TRAFFIC_POLICY_V2, has_feature};
use sealane_route::object::{ObjectContent, RoutingObject};
use serde_json::Value;

/// Whether the proxy with this hello supports both fields.
fn supports_traffic_policy_v2(proxy: &Hello) -> bool {
    has_feature(proxy, FEATURE_TRAFFIC_POLICY_V2)
}

/// The fields of a TrafficPolicy that an older proxy would not obey. `failoverOnErrors: true` is the default, and does not count.
#[must_use]
pub fn traffic_policy_v2_fields(object: &RoutingObject) -> Vec<&'static str> {
    let Ok(ObjectContent::Policy(spec)) = &object.content else { return Vec::new() };
    let has_cookie = spec.affinity.as_ref().is_some_and(|affinity| affinity.session_cookie.is_some());
    let fields = [
        (spec.failover_on_errors == Some(false), "failoverOnErrors"),
        (has_cookie, "affinity.sessionCookie"),
    ];
    fields.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).collect()
}

/// Rewrites a delta for the proxy with this hello. The routes and all other fields of the policies stay.
pub fn downgrade_traffic_policies(delta: &mut ProxyDelta, proxy: &Hello) {
    if supports_traffic_policy_v2(proxy) {
        return;
    }
    for routing in delta.upserts.iter_mut().filter_map(|item| routing_of(item.kind.as_mut()?)) {
        if let Some(table) = without_v2_fields(&routing.table) {
            routing.table = table;
        }
    }
}

fn routing_of(item: &mut proxy_item::Kind) -> Option<&mut Routing> {
    match item {
        proxy_item::Kind::Outbound(outbound) => outbound.routing.as_mut(),
        proxy_item::Kind::Local(destination) => match destination.kind.as_mut()? {
            local_destination::Kind::Service(service) => service.routing.as_mut(),
            _ => None,
        },
        proxy_item::Kind::Inbound(_) | proxy_item::Kind::Peer(_) => None,
    }
}

/// The encoded table without the fields; `None` if it needs no change.
fn without_v2_fields(table: &[u8]) -> Option<Vec<u8>> {
    // This runs for each proxy. So most tables are not parsed, and the others only as JSON, which compiles no regular expression.
    let text = str::from_utf8(table).ok()?;
    if !text.contains("failoverOnErrors") && !text.contains("sessionCookie") {
        return None;
    }
    let mut table: Value = serde_json::from_str(text).ok()?;
    let spec = table.pointer_mut("/policy/spec")?.as_object_mut()?;
    spec.remove("failoverOnErrors");
    if spec.get("affinity").is_some_and(|affinity| affinity.get("sessionCookie").is_some()) {
        spec.remove("affinity");
    }
    Some(table.to_string().into_bytes())
}
