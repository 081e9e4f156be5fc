//! The imports of a snapshot. An import stays encoded until its first use, which builds its runtime state without any I/O.
//!
//! Invariant: snapshots share an entry only if each of them would build the same state from it.

use super::{OutboundConfig, OutboundPort};
use bytes::Bytes;
use imbl::OrdMap;
use sealane_core::name::ServiceKey;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// Plaintext routes to endpoints of imports, by the application's address.
pub(crate) type FormerEndpoints = OrdMap<SocketAddr, (ServiceKey, Arc<OutboundPort>)>;

/// Builds the runtime state of encoded imports, with the peers and settings of one snapshot.
pub(crate) trait BuildImport: fmt::Debug + Send + Sync {
    /// Builds an import for connections.
    fn build(&self, encoded: &[u8]) -> OutboundConfig;
    /// Builds an import for display. It leaves nothing in any cache.
    fn preview(&self, encoded: &[u8]) -> OutboundConfig;
}

/// One import. At least one of the fields is set.
#[derive(Debug)]
pub(in crate::config) struct ImportEntry {
    pub(in crate::config) encoded: Option<Bytes>,
    pub(in crate::config) built: OnceLock<Arc<OutboundConfig>>,
}

/// The imported services.
#[derive(Debug, Default, Clone)]
pub(crate) struct ImportTable {
    pub(in crate::config) entries: OrdMap<ServiceKey, Arc<ImportEntry>>,
    /// `None` only in the empty table.
    pub(in crate::config) builder: Option<Arc<dyn BuildImport>>,
}

impl ImportTable {
    /// The runtime state of an import. The first call builds it.
    pub(crate) fn get(&self, service: &ServiceKey) -> Option<&Arc<OutboundConfig>> {
        let entry = self.entries.get(service)?;
        entry.built.get().or_else(|| {
            let (builder, encoded) = (self.builder.as_ref()?, entry.encoded.as_ref()?);
            Some(entry.built.get_or_init(|| Arc::new(builder.build(encoded))))
        })
    }

    pub(crate) fn contains_key(&self, service: &ServiceKey) -> bool {
        self.entries.contains_key(service)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// All imports, for display. Unused imports are built one at a time, and the table does not keep them.
    pub(crate) fn previews(&self) -> impl Iterator<Item = Arc<OutboundConfig>> {
        self.entries.values().filter_map(|entry| match entry.built.get() {
            Some(built) => Some(Arc::clone(built)),
            None => Some(Arc::new(self.builder.as_ref()?.preview(entry.encoded.as_ref()?))),
        })
    }
}

#[cfg(test)]
impl std::ops::Index<&ServiceKey> for ImportTable {
    type Output = Arc<OutboundConfig>;

    fn index(&self, service: &ServiceKey) -> &Self::Output {
        self.get(service).expect("the service is imported")
    }
}
