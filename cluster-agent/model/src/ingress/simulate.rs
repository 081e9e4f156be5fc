//! Translates the Gateways with assumed routes, for `sealane what-if`. Nothing here changes what proxies get.

use super::facts::IndexFacts;
use crate::index::ClusterIndex;
use crate::ingress_state::IngressState;
use crate::proxy_config::SharedProxyConfig;
use sealane_agent_ingress::Translator;
use sealane_agent_ingress::output::Translation;
use sealane_route::kind::ObjectKind;
use sealane_route::object::RoutingObject;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The translations before and after the routes among `objects` are applied. An existing route keeps its age.
#[must_use]
pub fn translate_with_routes(
    state: &IngressState,
    index: &ClusterIndex,
    config: &SharedProxyConfig,
    objects: &[RoutingObject],
) -> [Translation; 2] {
    let mut assumed = BTreeMap::new();
    for object in objects.iter().filter(|object| object.meta.key.kind != ObjectKind::TrafficPolicy) {
        let existing = index.ingress.routes.get(&object.meta.key);
        if existing.is_some() || !object.gateway_parents.is_empty() {
            let mut route = object.clone();
            route.meta.created = existing.map_or(route.meta.created, |old| old.object.meta.created);
            assumed.insert(&object.meta.key, Arc::new(route));
        }
    }
    if assumed.is_empty() {
        return [state.translation.clone(), state.translation.clone()];
    }
    // The published translation may be older than the index. Translating twice leaves only the routes as the difference.
    let mut translator = Translator::default();
    [Vec::new(), Vec::from_iter(assumed.into_values())].map(|assumed| {
        let facts = IndexFacts { index, imports: &config.outbound, assumed: &assumed };
        translator.translate(&index.ingress.objects, &facts, &state.options)
    })
}
