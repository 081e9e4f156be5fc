//! Estimates the size of each cluster's exports, to limit one member's share of server memory.

use super::Shard;
use crate::model::endpoint::Endpoint;
use crate::model::service::Export;

/// The number of a cluster's exports, and their approximate size in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// The number of exported services.
    pub services: u64,
    /// The estimated size of the exports and their endpoints.
    pub bytes: u64,
}

/// The size of a record without its strings.
const EXPORT: u64 = 512;
const ENDPOINT: u64 = 384;
/// The size of a port or a list entry, including its text.
const ENTRY: u64 = 96;

impl Tally {
    /// Returns the tally after replacing one shard with another.
    #[must_use]
    pub(crate) fn with(self, before: Option<&Shard>, after: Option<&Shard>) -> Tally {
        let one = |shard: Option<&Shard>| u64::from(shard.is_some());
        let export = |shard: Option<&Shard>| shard.map_or(0, |shard| of_export(&shard.export));
        let (mut more, mut less) = (export(after), export(before));
        let none = imbl::OrdMap::new();
        let endpoints =
            |shard: Option<&'_ Shard>| shard.map_or_else(|| none.clone(), |s| s.endpoints.clone());
        // The diff skips structure that both maps share.
        for change in endpoints(before).diff(&endpoints(after)) {
            use imbl::ordmap::DiffItem::{Add, Remove, Update};
            match change {
                Add(_, new) => more += of_endpoint(new),
                Remove(_, old) => less += of_endpoint(old),
                Update { old, new } => {
                    more += of_endpoint(new.1);
                    less += of_endpoint(old.1);
                }
            }
        }
        Tally {
            services: (self.services + one(after)).saturating_sub(one(before)),
            bytes: (self.bytes + more).saturating_sub(less),
        }
    }
}

fn of_export(export: &Export) -> u64 {
    let importers = export.importers.as_ref().map_or(0, |names| names.len() as u64 * ENTRY);
    let Ok(spec) = &export.spec else { return EXPORT + importers };
    let texts = spec.labels.iter().chain(&spec.annotations);
    let texts: u64 = texts.map(|(key, value)| ENTRY + (key.len() + value.len()) as u64).sum();
    EXPORT + importers + texts + spec.ports.len() as u64 * ENTRY
}

fn of_endpoint(endpoint: &Endpoint) -> u64 {
    ENDPOINT + endpoint.ports.len() as u64 * ENTRY
}
