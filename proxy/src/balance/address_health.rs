//! The health of each address of a gateway's DNS name, so that calls try failed addresses last.

use sealane_balance::{EjectionState, EndpointHealth};
use sealane_runtime::monotonic_clock::now_ms;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// The health of each address in the name's latest DNS answer.
#[derive(Debug, Default)]
pub(crate) struct AddressHealth(Mutex<BTreeMap<SocketAddr, Arc<EndpointHealth>>>);

impl AddressHealth {
    /// Orders the addresses of a DNS answer: in DNS order, with ejected addresses last. Drops the state of all other
    /// addresses.
    pub(crate) fn order(&self, addresses: &[SocketAddr]) -> Vec<(SocketAddr, Arc<EndpointHealth>)> {
        // Ignore lock poisoning: no update under this lock can be left half done.
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|address, _| addresses.contains(address));
        let mut ordered: Vec<_> = addresses
            .iter()
            .map(|address| (*address, Arc::clone(entries.entry(*address).or_default())))
            .collect();
        let now = now_ms();
        ordered.sort_by_cached_key(|(_, health)| health.state(now) == EjectionState::Ejected);
        ordered
    }
}
