//! Finds the fields of a TrafficPolicy that older proxies do not get, for its status. `proxy_config::downgrade` removes them.

use sealane_route::object::{ObjectContent, RoutingObject};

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
