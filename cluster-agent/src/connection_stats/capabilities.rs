//! Finds the proxies that are too old for drains or identity grants, and the drains that such proxies cannot follow. Pure.

use sealane_agent_model::proxy_config::{ProxyStatus, SharedProxyConfig};
use sealane_core::diagnostics::capabilities::{
    MAX_OUTDATED_EXAMPLES, MAX_PARTIAL_DRAINS, OutdatedProxies, ProxyCapability,
};
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::name::ClusterName;
use sealane_proto::hello::{FEATURE_DRAINS, FEATURE_IDENTITY_GRANTS};
use std::collections::{BTreeMap, BTreeSet};

const FEATURES: [(ProxyCapability, &str); 2] =
    [(ProxyCapability::Drains, FEATURE_DRAINS), (ProxyCapability::IdentityGrants, FEATURE_IDENTITY_GRANTS)];

/// Counts all outdated proxies, also those for which a summary has no room.
pub(super) fn outdated_proxies<'a>(
    proxies: impl IntoIterator<Item = &'a ProxyStatus>,
) -> Vec<OutdatedProxies> {
    let mut groups = BTreeMap::new();
    for proxy in proxies {
        let role = super::window::role_of(proxy);
        for (missing, _) in FEATURES.into_iter().filter(|(_, feature)| proxy.lacks(feature)) {
            let empty = OutdatedProxies { missing, role, count: 0, examples: Vec::new() };
            let group = groups.entry((missing, role)).or_insert(empty);
            group.count += 1;
            if group.examples.len() < MAX_OUTDATED_EXAMPLES {
                group.examples.push(truncate_text(&proxy.name()));
            }
        }
    }
    groups.into_values().collect()
}

/// The drained clusters that lose some calls of an import, but not all.
pub(crate) fn partial_drains(config: &SharedProxyConfig) -> BTreeSet<ClusterName> {
    if config.drains.is_empty() {
        return BTreeSet::new();
    }
    let mut partial = BTreeSet::new();
    for drain in config.outbound.values().filter_map(|service| service.drain.as_deref()) {
        let moved = drain.ports.values().flat_map(|port| &port.clusters).map(|(cluster, _)| cluster);
        partial.extend(moved.filter(|cluster| !drain.complete.contains(*cluster)));
    }
    partial.into_iter().take(MAX_PARTIAL_DRAINS).cloned().collect()
}
