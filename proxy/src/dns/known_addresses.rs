//! The names that DNS answers gave each address: an LRU cache.
//!
//! It ignores the TTLs of the answers, because clients do. An address stays for as long as the pod connects to it.

use sealane_route::egress::HostName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of pairs of an address and a name.
pub(super) const MAX_PAIRS: usize = 8192;
pub(super) const MAX_NAMES_PER_ADDRESS: usize = 32;
/// How long an address is kept after its last answer or use.
pub(super) const IDLE_TTL: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Default)]
pub(super) struct KnownAddresses(Mutex<AddressLru>);

#[derive(Debug, Default)]
struct AddressLru {
    /// The last use of each address, and its names, the most recently answered first.
    entries: BTreeMap<IpAddr, (Instant, Vec<HostName>)>,
    by_use: BTreeSet<(Instant, IpAddr)>,
    pairs: usize,
}

impl KnownAddresses {
    pub(super) fn insert(&self, name: &str, addresses: &[IpAddr]) {
        let Some(name) = HostName::parse(name) else { return };
        let mut lru = self.lock();
        for &address in addresses {
            let mut names = lru.take(address).unwrap_or_default();
            names.retain(|known| *known != name);
            names.truncate(MAX_NAMES_PER_ADDRESS - 1);
            names.insert(0, name.clone());
            lru.put(address, names);
        }
    }

    /// Counts as a use of the address.
    pub(super) fn names_of(&self, address: IpAddr) -> Vec<HostName> {
        let mut lru = self.lock();
        lru.take(address).inspect(|names| lru.put(address, names.clone())).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, AddressLru> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AddressLru {
    /// Removes an address. Returns its names, unless they have expired.
    fn take(&mut self, address: IpAddr) -> Option<Vec<HostName>> {
        let (used, names) = self.entries.remove(&address)?;
        self.by_use.remove(&(used, address));
        self.pairs -= names.len();
        (used.elapsed() < IDLE_TTL).then_some(names)
    }

    fn put(&mut self, address: IpAddr, names: Vec<HostName>) {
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
