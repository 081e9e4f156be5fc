//! The DNS zone. It is updated per import and shares unchanged entries.

use super::entry::Entry;
use sealane_agent_model::proxy_config::Common;
use sealane_agent_model::shared_map::{self, Shared};
use sealane_core::name::{Namespace, ServiceKey};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The records under `clusterset.local`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Zone {
    common: Arc<Common>,
    entries: Shared<ServiceKey, Entry>,
    nameservers: Arc<[IpAddr]>,
}

impl Zone {
    /// Builds a zone from scratch.
    #[must_use]
    pub fn new(common: Arc<Common>, nameservers: &[IpAddr]) -> Self {
        let empty = Zone { common: Arc::default(), entries: Shared::new(), nameservers: nameservers.into() };
        empty.next(common)
    }

    /// The zone for `common`. Unchanged entries are shared with this one.
    #[must_use]
    pub fn next(&self, common: Arc<Common>) -> Self {
        let mut entries = self.entries.clone();
        for service in self.changed(&common) {
            shared_map::set(&mut entries, &service, entry(&common, &service));
        }
        Zone { common, entries, nameservers: self.nameservers.clone() }
    }

    fn changed(&self, now: &Common) -> BTreeSet<ServiceKey> {
        let mut changed: BTreeSet<ServiceKey> =
            shared_map::changed(&self.common.outbound, &now.outbound).cloned().collect();
        if self.common.catalog.interest != now.catalog.interest {
            // An added or removed namespace may affect any import.
            changed.extend(now.outbound.keys().cloned());
        }
        changed
    }

    /// The DNS data of an import; `None` if it has no names.
    #[must_use]
    pub fn entry(&self, service: &ServiceKey) -> Option<&Arc<Entry>> {
        self.entries.get(service)
    }

    /// Whether any import in the namespace has DNS records.
    #[must_use]
    pub fn has(&self, namespace: &Namespace) -> bool {
        let first = self.entries.range(ServiceKey::first_of(namespace)..).next();
        first.is_some_and(|(service, _)| service.namespace == *namespace)
    }

    /// The addresses of the zone's name servers.
    #[must_use]
    pub fn nameservers(&self) -> &[IpAddr] {
        &self.nameservers
    }

    /// The SOA serial, derived from the view's revision.
    #[must_use]
    pub fn serial(&self) -> u32 {
        // Serials wrap around (RFC 1982), so the low 32 bits suffice.
        u32::try_from(self.common.revision.index & u64::from(u32::MAX)).unwrap_or_default()
    }

    /// The number of imports with DNS records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether no import has DNS records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

fn entry(common: &Common, service: &ServiceKey) -> Option<Entry> {
    // As with ServiceImports, a namespace that does not exist here has no names.
    let here = common.catalog.interest.contains(&service.namespace);
    Entry::of(common.outbound.get(service).filter(|_| here)?)
}
