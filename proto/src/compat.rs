//! Downgrades messages for version 1 peers, which reject a whole message if a cluster name has more than 40 characters.
//! Peers that accept long names announce it in their hello ([`crate::hello::FEATURE_LONG_NAMES`]). This file covers agents and
//! servers. The agent's `proxy_config::downgrade` covers proxies.
//!
//! Invariant: the downgraded message is what the peer would receive if the clusters with long names did not exist.
//!
//! A version 1 peer also ignores draining candidates. If an import has no other candidates, the peer gets the draining
//! gateways as ordinary ones.

use crate::federation::v1::{ViewDelta, Write};
use crate::types::v1 as wire;
use prost::Message;
use sealane_core::name::ClusterName;

/// Downgrades a view delta for a legacy agent.
pub fn downgrade_view(delta: &mut ViewDelta) {
    use wire::view_item::Kind;
    let mut removed_imports = Vec::new();
    delta.upserts.retain_mut(|bytes| {
        // Pass on a view item unchanged if it cannot be decoded.
        let Ok(mut item) = wire::ViewItem::decode(bytes.clone()) else { return true };
        let stays = match &mut item.kind {
            Some(Kind::Import(import)) => {
                let is_kept = downgrade_import(import);
                if !is_kept {
                    removed_imports.extend(import.service.clone());
                }
                is_kept
            }
            Some(Kind::Export(status)) => {
                status.importers.retain(|name| is_short(name));
                true
            }
            Some(Kind::Peer(peer)) => is_short(&peer.name),
            None => true,
        };
        *bytes = item.encode_to_vec().into();
        stays
    });
    delta.deletes.retain(|key| match &key.kind {
        Some(wire::view_key::Kind::Peer(name)) => is_short(name),
        _ => true,
    });
    let deleted = |service| wire::ViewKey { kind: Some(wire::view_key::Kind::Import(service)) };
    delta.deletes.extend(removed_imports.into_iter().map(deleted));
}

/// Removes long cluster names from a catalog write, for a legacy server that rejects them.
pub fn downgrade_catalog_write(write: &mut Write) {
    use wire::catalog_change::Kind;
    for change in &mut write.changes {
        match &mut change.kind {
            Some(Kind::PutExport(put)) => {
                let importers = put.export.as_mut().and_then(|export| export.importers.as_mut());
                if let Some(importers) = importers {
                    importers.names.retain(|name| is_short(name));
                }
            }
            Some(Kind::PutLanes(put)) => put.lanes.retain(|lane| is_short(&lane.cluster)),
            Some(Kind::RemoveLanes(targets)) => targets.names.retain(|name| is_short(name)),
            _ => {}
        }
    }
}

/// Removes clusters with long names from an import. Returns false if that removes its last exporter, so that it must be deleted.
pub fn downgrade_import(import: &mut wire::Import) -> bool {
    // An import whose exporters all lack the required policy lists none, and keeps its name and address.
    let was_empty = import.clusters.is_empty();
    import.clusters.retain(|name| is_short(name));
    import.candidates.retain(|candidate| is_short(&candidate.cluster));
    import.draining.retain(|candidate| is_short(&candidate.cluster));
    if import.candidates.is_empty() {
        let is_gateway =
            |candidate: &wire::Candidate| matches!(candidate.path, Some(wire::candidate::Path::Gateway(_)));
        (import.candidates, import.draining) =
            std::mem::take(&mut import.draining).into_iter().partition(is_gateway);
    }
    import.unreached.retain(|unreached| is_short(&unreached.cluster));
    was_empty || !import.clusters.is_empty()
}

/// Whether a version 1 peer accepts this cluster name.
#[must_use]
pub fn is_short(name: &str) -> bool {
    name.len() <= ClusterName::MAX_SHORT_LEN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draining_gateway_becomes_a_candidate_only_if_there_is_no_other() {
        let path = Some(wire::candidate::Path::Gateway(wire::GatewayPath::default()));
        let gateway = wire::Candidate { path, ..wire::Candidate::default() };
        for (ready, draining_after) in [(0, 0), (1, 1)] {
            let (candidates, draining) = (vec![gateway.clone(); ready], vec![gateway.clone()]);
            let mut import = wire::Import { candidates, draining, ..wire::Import::default() };
            downgrade_import(&mut import);
            assert_eq!((import.candidates.len(), import.draining.len()), (1, draining_after));
        }
    }

    fn long() -> String {
        "w".repeat(41)
    }

    fn import(name: &str, clusters: &[&str]) -> wire::Import {
        let candidate =
            |cluster: &&str| wire::Candidate { cluster: (*cluster).to_owned(), ..Default::default() };
        let unreached =
            |cluster: &&str| wire::UnreachedCluster { cluster: (*cluster).to_owned(), why: 1, exactly: 0 };
        wire::Import {
            service: Some(service(name)),
            clusters: clusters.iter().map(ToString::to_string).collect(),
            candidates: clusters.iter().map(candidate).collect(),
            draining: clusters.iter().map(candidate).collect(),
            unreached: clusters.iter().map(unreached).collect(),
            ..Default::default()
        }
    }

    fn service(name: &str) -> wire::ServiceKey {
        wire::ServiceKey { namespace: "shop".to_owned(), name: name.to_owned() }
    }

    fn encoded(items: &[wire::ViewItem]) -> Vec<prost::bytes::Bytes> {
        items.iter().map(|item| item.encode_to_vec().into()).collect()
    }

    #[test]
    fn legacy_agent_sees_no_long_cluster_names() {
        use wire::view_item::Kind;
        use wire::view_key::Kind as Key;
        let long = long();
        let item = |kind| wire::ViewItem { kind: Some(kind) };
        let key = |kind| wire::ViewKey { kind: Some(kind) };
        let peer = |name: &str| Kind::Peer(wire::Peer { name: name.to_owned(), ..Default::default() });
        let export = |importers: &[&str]| {
            let importers = importers.iter().map(ToString::to_string).collect();
            Kind::Export(wire::ExportStatus { importers, ..Default::default() })
        };
        let mut delta = ViewDelta {
            upserts: encoded(&[
                item(Kind::Import(import("both", &["west", &long]))),
                item(Kind::Import(import("one", &[&long]))),
                item(export(&["west", &long])),
                item(peer("west")),
                item(peer(&long)),
            ]),
            deletes: vec![key(Key::Peer("east".to_owned())), key(Key::Peer(long.clone()))],
            ..Default::default()
        };
        downgrade_view(&mut delta);
        let expected = ViewDelta {
            upserts: encoded(&[
                item(Kind::Import(import("both", &["west"]))),
                item(export(&["west"])),
                item(peer("west")),
            ]),
            // An import whose exporters all have long names is sent to a legacy agent as a delete, because the agent may
            // still hold the import from other clusters' earlier exports.
            deletes: vec![key(Key::Peer("east".to_owned())), key(Key::Import(service("one")))],
            ..Default::default()
        };
        assert_eq!(delta, expected);
    }

    #[test]
    fn legacy_agent_keeps_an_import_that_lists_no_exporter() {
        let item = wire::ViewItem { kind: Some(wire::view_item::Kind::Import(import("cart", &[]))) };
        let sent = ViewDelta { upserts: encoded(&[item]), ..Default::default() };
        let mut delta = sent.clone();
        downgrade_view(&mut delta);
        assert_eq!(delta, sent);
    }

    #[test]
    fn legacy_server_sees_no_long_cluster_names() {
        use wire::catalog_change::Kind;
        let long = long();
        let names =
            |names: &[&str]| wire::ClusterNames { names: names.iter().map(ToString::to_string).collect() };
        let lane = |cluster: &str| wire::LaneReport { cluster: cluster.to_owned(), ..Default::default() };
        let sent = |clusters: &[&str]| {
            let export = wire::Export { importers: Some(names(clusters)), ..Default::default() };
            let put = wire::PutExport { service: None, export: Some(export) };
            let lanes = wire::Lanes { lanes: clusters.iter().map(|c| lane(c)).collect() };
            let kinds = [Kind::PutExport(put), Kind::PutLanes(lanes), Kind::RemoveLanes(names(clusters))];
            let changes = kinds.into_iter().map(|kind| wire::CatalogChange { kind: Some(kind) }).collect();
            Write { sequence: 1, changes }
        };
        let mut message = sent(&["west", &long]);
        downgrade_catalog_write(&mut message);
        assert_eq!(message, sent(&["west"]));
    }
}
