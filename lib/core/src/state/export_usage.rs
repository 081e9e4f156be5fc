//! Estimates the size of each cluster's exports, to limit one member's share of server memory.

use super::{EndpointAttributes, Shard};
use crate::model::service::Export;

/// The number of a cluster's exports, and their approximate size in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExportTally {
    /// The number of exported services.
    pub services: u64,
    /// The estimated size of the exports and their endpoints.
    pub bytes: u64,
}

/// The estimated sizes of an export without its lists, an endpoint without its attributes, and attributes without their
/// ports. They decide which writes are refused, so a change needs a new command version.
const EXPORT_OVERHEAD_BYTES: u64 = 512;
const ENDPOINT_OVERHEAD_BYTES: u64 = 96;
const ATTRIBUTES_OVERHEAD_BYTES: u64 = 288;
/// The estimated memory size of one port or other list entry of an export, including its text.
const LIST_ENTRY_BYTES: u64 = 96;

impl ExportTally {
    /// Returns a cluster's export count and size after replacing one shard (an export with its endpoints) with another.
    #[must_use]
    pub(crate) fn with(self, before: Option<&Shard>, after: Option<&Shard>) -> ExportTally {
        let one = |shard: Option<&Shard>| u64::from(shard.is_some());
        let bytes = |shard: Option<&Shard>| shard.map_or(0, |s| export_bytes(&s.export) + endpoints_bytes(s));
        ExportTally {
            services: (self.services + one(after)).saturating_sub(one(before)),
            bytes: (self.bytes + bytes(after)).saturating_sub(bytes(before)),
        }
    }
}

fn export_bytes(export: &Export) -> u64 {
    let importers = export.importers.as_ref().map_or(0, |names| names.len() as u64 * LIST_ENTRY_BYTES);
    let Ok(spec) = &export.spec else { return EXPORT_OVERHEAD_BYTES + importers };
    let texts = spec.labels.iter().chain(&spec.annotations);
    let texts: u64 = texts.map(|(key, value)| LIST_ENTRY_BYTES + (key.len() + value.len()) as u64).sum();
    let routes: u64 = spec.routing.iter().map(|object| 2 * LIST_ENTRY_BYTES + object.size() as u64).sum();
    let subsets: usize = spec.routing.iter().map(|object| object.parent_subsets.len()).sum();
    let policies: u64 = spec.protection.names().map(|name| LIST_ENTRY_BYTES + name.len() as u64).sum();
    let lists = importers + policies + subsets as u64 * LIST_ENTRY_BYTES;
    EXPORT_OVERHEAD_BYTES + lists + texts + routes + spec.ports.len() as u64 * LIST_ENTRY_BYTES
}

fn endpoints_bytes(Shard { endpoints, grouped, .. }: &Shard) -> u64 {
    let bytes =
        |of: &EndpointAttributes| ATTRIBUTES_OVERHEAD_BYTES + of.ports.len() as u64 * LIST_ENTRY_BYTES;
    let attributes: u64 = match grouped {
        true => endpoints.attributes().map(bytes).sum(),
        false => endpoints.iter().map(|endpoint| bytes(endpoint)).sum(),
    };
    endpoints.len() as u64 * ENDPOINT_OVERHEAD_BYTES + attributes
}
