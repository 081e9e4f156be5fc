//! The DNS zone. It is updated per import and shares unchanged entries.

use super::entry::ZoneEntry;
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_model::shared_map::{self, SharedMap};
use sealane_agent_sink::kubernetes::ImportAddresses;
use sealane_core::name::{Namespace, ServiceKey};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The records under `clusterset.local`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DnsZone {
    common: Arc<SharedProxyConfig>,
    entries: SharedMap<ServiceKey, ZoneEntry>,
    nameservers: Arc<[IpAddr]>,
    published: Option<ImportAddresses>,
}

impl DnsZone {
    /// Builds a zone from scratch.
    #[must_use]
    pub fn new(common: Arc<SharedProxyConfig>, nameservers: &[IpAddr]) -> Self {
        let empty = DnsZone {
            common: Arc::default(),
            entries: SharedMap::new(),
            nameservers: nameservers.into(),
            published: None,
        };
        empty.next(common)
    }

    /// Builds the DNS zone for the new proxy configuration `common`. It shares unchanged entries with this zone.
    #[must_use]
    pub fn next(&self, common: Arc<SharedProxyConfig>) -> Self {
        let mut entries = self.entries.clone();
        for service in self.changed(&common) {
            shared_map::set(&mut entries, &service, entry(&common, &service));
        }
        DnsZone { common, entries, ..self.clone() }
    }

    /// Limits the answers to these imports; `None` lifts the limit.
    #[must_use]
    pub fn only_published(self, published: Option<ImportAddresses>) -> Self {
        DnsZone { published, ..self }
    }

    /// Whether an import's records are withheld, because proxies may not know its addresses yet.
    #[must_use]
    pub fn is_withheld(&self, service: &ServiceKey) -> bool {
        self.published.as_ref().is_some_and(|published| !published.contains_key(service))
            && self.entry(service).is_some()
    }

    fn changed(&self, now: &SharedProxyConfig) -> BTreeSet<ServiceKey> {
        let mut changed: BTreeSet<ServiceKey> =
            shared_map::changed(&self.common.outbound, &now.outbound).cloned().collect();
        if self.common.catalog.interest != now.catalog.interest {
            // A namespace was added or removed, which may affect any import's DNS names, so rebuild all entries.
            changed.extend(now.outbound.keys().cloned());
        }
        changed
    }

    /// The DNS data of an import; `None` if it has no names.
    #[must_use]
    pub fn entry(&self, service: &ServiceKey) -> Option<&Arc<ZoneEntry>> {
        self.entries.get(service)
    }

    /// Whether any import in the namespace has DNS records.
    #[must_use]
    pub fn has_namespace(&self, namespace: &Namespace) -> bool {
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

fn entry(common: &SharedProxyConfig, service: &ServiceKey) -> Option<ZoneEntry> {
    // As with ServiceImports, a service whose namespace does not exist in this cluster has no DNS names.
    let here = common.catalog.interest.contains(&service.namespace);
    ZoneEntry::of(common.outbound.get(service).filter(|outbound| here && outbound.foreign.is_none())?)
}
