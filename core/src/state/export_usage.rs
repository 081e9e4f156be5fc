//! How much each cluster's exports weigh: what bounds a single member's part in every server's memory.

use super::Shard;
use crate::model::endpoint::Endpoint;
use crate::model::service::Export;

/// A cluster's exports: how many, and about how many bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// The exported services.
    pub services: u64,
    /// What they and their endpoints weigh.
    pub bytes: u64,
}

/// What a record takes beside its texts.
const EXPORT: u64 = 512;
const ENDPOINT: u64 = 384;
/// What a port, or a name in a list, takes with its text.
const ENTRY: u64 = 96;

impl Tally {
    /// With one shard in place of another.
    #[must_use]
    pub(crate) fn with(self, before: Option<&Shard>, after: Option<&Shard>) -> Tally {
        let one = |shard: Option<&Shard>| u64::from(shard.is_some());
        let export = |shard: Option<&Shard>| shard.map_or(0, |shard| of_export(&shard.export));
        let (mut more, mut less) = (export(after), export(before));
        let none = imbl::OrdMap::new();
        let endpoints =
            |shard: Option<&'_ Shard>| shard.map_or_else(|| none.clone(), |s| s.endpoints.clone());
        // What both share is not looked at.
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
