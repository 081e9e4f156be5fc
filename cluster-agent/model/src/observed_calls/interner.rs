//! Stores each identity once. One client appears in the lists of all the workloads that it calls.

use super::{ObservedCall, ObservedCaller};
use sealane_core::identity::SpiffeId;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The memory of an interned identity beyond the length of its path.
const IDENTITY_OVERHEAD_BYTES: usize = 72;

/// The identities of the listed calls. An identity is removed with the last call that has it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct IdentityInterner {
    reference_counts: BTreeMap<SpiffeId, u32>,
    bytes: usize,
}

impl IdentityInterner {
    /// An estimate of the memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Replaces the identity of a new call with the shared copy.
    pub(super) fn intern(&mut self, call: &mut ObservedCall) {
        let bytes = identity_bytes(call);
        let (ObservedCall::Inbound { caller: ObservedCaller::Mtls { identity, .. }, .. }
        | ObservedCall::Import { identity, .. }) = call
        else {
            return;
        };
        match self.reference_counts.entry(identity.clone()) {
            Entry::Occupied(mut known) => {
                identity.clone_from(known.key());
                *known.get_mut() += 1;
            }
            Entry::Vacant(new) => {
                new.insert(1);
                self.bytes += bytes;
            }
        }
    }

    /// Releases the identity of a removed call.
    pub(super) fn release(&mut self, call: &ObservedCall) {
        let Some(identity) = identity_of(call) else { return };
        let Some(count) = self.reference_counts.get_mut(identity) else { return };
        *count -= 1;
        if *count == 0 {
            self.reference_counts.remove(identity);
            self.bytes -= identity_bytes(call);
        }
    }
}

/// An estimate of the memory of a call's identity, which other calls may share.
pub(super) fn identity_bytes(call: &ObservedCall) -> usize {
    identity_of(call).map_or(0, |identity| IDENTITY_OVERHEAD_BYTES + identity.path().len())
}

pub(super) fn identity_of(call: &ObservedCall) -> Option<&SpiffeId> {
    match call {
        ObservedCall::Inbound { caller: ObservedCaller::Mtls { identity, .. }, .. }
        | ObservedCall::Import { identity, .. } => Some(identity),
        ObservedCall::Inbound { .. } | ObservedCall::Outside(..) | ObservedCall::Local(_) => None,
    }
}
