//! Estimates the size of each cluster's exports, to limit one member's share of server memory.

use super::Shard;
use crate::model::endpoint::Endpoint;
use crate::model::service::Export;

/// The number of a cluster's exports, and their approximate size in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExportTally {
    /// The number of exported services.
    pub services: u64,
    /// The estimated size of the exports and their endpoints.
    pub bytes: u64,
}

/// The estimated size of an export or endpoint record without its strings.
const EXPORT_OVERHEAD_BYTES: u64 = 512;
const ENDPOINT_OVERHEAD_BYTES: u64 = 384;
/// The estimated memory size of one port or other list entry of an export, including its text.
const LIST_ENTRY_BYTES: u64 = 96;

impl ExportTally {
    /// Returns a cluster's export count and size after replacing one shard (an export with its endpoints) with another.
    #[must_use]
    pub(crate) fn with(self, before: Option<&Shard>, after: Option<&Shard>) -> ExportTally {
        let one = |shard: Option<&Shard>| u64::from(shard.is_some());
        let export = |shard: Option<&Shard>| shard.map_or(0, |shard| export_bytes(&shard.export));
        let (mut more, mut less) = (export(after), export(before));
        let none = imbl::OrdMap::new();
        let endpoints =
            |shard: Option<&'_ Shard>| shard.map_or_else(|| none.clone(), |s| s.endpoints.clone());
        // Comparing the endpoint maps is cheap: the `imbl` diff skips structure that both maps share.
        for change in endpoints(before).diff(&endpoints(after)) {
            use imbl::ordmap::DiffItem::{Add, Remove, Update};
            match change {
                Add(_, new) => more += endpoint_bytes(new),
                Remove(_, old) => less += endpoint_bytes(old),
                Update { old, new } => {
                    more += endpoint_bytes(new.1);
                    less += endpoint_bytes(old.1);
                }
            }
        }
        ExportTally {
            services: (self.services + one(after)).saturating_sub(one(before)),
            bytes: (self.bytes + more).saturating_sub(less),
        }
    }
}

fn export_bytes(export: &Export) -> u64 {
    let importers = export.importers.as_ref().map_or(0, |names| names.len() as u64 * LIST_ENTRY_BYTES);
    let Ok(spec) = &export.spec else { return EXPORT_OVERHEAD_BYTES + importers };
    let texts = spec.labels.iter().chain(&spec.annotations);
    let texts: u64 = texts.map(|(key, value)| LIST_ENTRY_BYTES + (key.len() + value.len()) as u64).sum();
    let routes: u64 = spec.routing.iter().map(|object| 2 * LIST_ENTRY_BYTES + object.size() as u64).sum();
    EXPORT_OVERHEAD_BYTES + importers + texts + routes + spec.ports.len() as u64 * LIST_ENTRY_BYTES
}

fn endpoint_bytes(endpoint: &Endpoint) -> u64 {
    ENDPOINT_OVERHEAD_BYTES + endpoint.ports.len() as u64 * LIST_ENTRY_BYTES
}
