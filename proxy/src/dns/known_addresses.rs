//! The names that DNS answers gave each address: an LRU cache.
//!
//! It ignores the TTLs of the answers, because clients do. An address stays for as long as the pod connects to it.

use sealane_route::egress::{AnsweredName, HostName, answered_names};
use sealane_runtime::dns::{DnsResponse, ResponseObserver};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of pairs of an address and a name.
pub(super) const MAX_PAIRS: usize = 8192;
pub(super) const MAX_NAMES_PER_ADDRESS: usize = 32;
/// The maximum number of addresses that replace a failed lookup.
const MAX_ADDRESSES_PER_NAME: usize = 64;
/// How long an address is kept after its last answer or use.
pub(super) const IDLE_TTL: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Default)]
pub(super) struct KnownAddresses {
    /// The pod's search domains.
    search: Vec<String>,
    lru: Mutex<AddressLru>,
}

#[derive(Debug, Default)]
struct AddressLru {
    /// The last use of each address, and its names, the most recently answered first.
    entries: BTreeMap<IpAddr, (Instant, Vec<Arc<AnsweredName>>)>,
    by_use: BTreeSet<(Instant, IpAddr)>,
    pairs: usize,
}

impl ResponseObserver for KnownAddresses {
    fn observe(&self, response: &DnsResponse) {
        let ([question], addresses) = (&response.queries[..], response.addresses()) else { return };
        // An error response may echo the records that a client has put into its query.
        if addresses.is_empty() || !response.is_success() {
            return;
        }
        let Some(question) = HostName::parse(&question.name.to_ascii()) else { return };
        let cnames: Vec<_> = response.cnames().map_while(|name| HostName::parse(&name.to_ascii())).collect();
        for name in answered_names(&question, &cnames, &self.search) {
            self.insert(name, &addresses);
        }
    }
}

impl KnownAddresses {
    pub(super) fn new(search: Vec<String>) -> Self {
        KnownAddresses { search, lru: Mutex::default() }
    }

    pub(super) fn insert(&self, name: AnsweredName, addresses: &[IpAddr]) {
        let name = Arc::new(name);
        let mut lru = self.lock();
        for &address in addresses {
            let mut names = lru.take(address).unwrap_or_default();
            names.retain(|known| known.name != name.name);
            names.truncate(MAX_NAMES_PER_ADDRESS - 1);
            names.insert(0, Arc::clone(&name));
            lru.put(address, names);
        }
    }

    /// Counts as a use of the address.
    pub(super) fn names_of(&self, address: IpAddr) -> Vec<Arc<AnsweredName>> {
        let mut lru = self.lock();
        lru.take(address).inspect(|names| lru.put(address, names.clone())).unwrap_or_default()
    }

    /// The addresses of a name, the most recently used first. It scans the cache, so it is only for a failed lookup.
    pub(super) fn addresses_of(&self, name: &HostName) -> Vec<IpAddr> {
        let lru = self.lock();
        let recent = lru.by_use.iter().rev().take_while(|(used, _)| used.elapsed() < IDLE_TTL);
        let has_name = |address: &IpAddr| {
            lru.entries.get(address).is_some_and(|(_, names)| names.iter().any(|known| known.name == *name))
        };
        recent.map(|(_, address)| *address).filter(has_name).take(MAX_ADDRESSES_PER_NAME).collect()
    }

    fn lock(&self) -> MutexGuard<'_, AddressLru> {
        self.lru.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AddressLru {
    /// Removes an address. Returns its names, unless they have expired.
    fn take(&mut self, address: IpAddr) -> Option<Vec<Arc<AnsweredName>>> {
        let (used, names) = self.entries.remove(&address)?;
        self.by_use.remove(&(used, address));
        self.pairs -= names.len();
        (used.elapsed() < IDLE_TTL).then_some(names)
    }

    fn put(&mut self, address: IpAddr, names: Vec<Arc<AnsweredName>>) {
        self.pairs += names.len();
        while self.pairs > MAX_PAIRS
            && let Some(&(_, oldest)) = self.by_use.first()
        {
            self.take(oldest);
        }
        let now = Instant::now();
        self.by_use.insert((now, address));
        self.entries.insert(address, (now, names));
    }
}
