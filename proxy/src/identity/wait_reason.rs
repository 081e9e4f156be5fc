//! Why the proxy has no identity yet, for the readiness endpoint.

use std::sync::{Arc, Mutex, PoisonError};

/// Why the proxy has no identity yet. Clones share the value.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdentityWaitReason(Arc<Mutex<Option<String>>>);

impl IdentityWaitReason {
    /// Sets the reason why the proxy has no identity yet.
    pub(crate) fn set(&self, why: String) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(why);
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
