//! Finds the pods behind this cluster's endpoints.

use sealane_agent_model::catalog::LocalCatalog;
use sealane_agent_model::index::ClusterIndex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// The pod of each endpoint that has one. An endpoint is an id, an IP address, or an IP address with a port.
pub(super) fn pod_names(
    catalog: &LocalCatalog,
    index: &ClusterIndex,
    endpoints: &[String],
) -> BTreeMap<String, String> {
    let wanted: BTreeSet<&str> = endpoints.iter().map(String::as_str).collect();
    let exported = catalog.shards.values().flat_map(|shard| &shard.backends);
    let by_id = exported
        .filter(|(id, _)| wanted.contains(id.as_str()))
        .filter_map(|(id, backend)| Some((id.as_str(), backend.pod.as_ref()?)));
    let by_address = wanted.iter().filter_map(|text| {
        let address = text.parse().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip())).ok()?;
        Some((*text, index.newest_pod_at(address)?.0))
    });
    by_id.chain(by_address).map(|(endpoint, pod)| (endpoint.to_owned(), pod.to_string())).collect()
}
