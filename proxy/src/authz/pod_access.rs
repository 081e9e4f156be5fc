//! The current access policies of one pod.

use sealane_route::access::AccessTable;
use std::sync::{PoisonError, RwLock};

/// The policies of a pod, shared by its backends and by its open connections.
///
/// A connection keeps this handle, and never looks its policies up by export or by address. So it follows the policies of its own
/// pod after the export is deleted, and not those of the next pod at the same address.
#[derive(Debug, Default)]
pub(crate) struct PodAccess(RwLock<AccessTable>);

impl PodAccess {
    /// The latest policies that the agent has sent for the pod.
    pub(crate) fn table(&self) -> AccessTable {
        // Ignore poisoning: no update under this lock can be left half done.
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the policies. Returns whether they changed.
    pub(crate) fn set(&self, table: &AccessTable) -> bool {
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *current, table.clone()) != *table
    }
}
