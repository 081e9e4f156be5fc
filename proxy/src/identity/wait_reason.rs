//! Why the proxy has no identity yet, for the readiness endpoint.

use std::sync::{Arc, Mutex, PoisonError};

/// What a proxy without an identity waits for. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Awaited(Arc<Mutex<Option<String>>>);

impl Awaited {
    /// Says what it is now.
    pub(crate) fn tell(&self, why: String) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(why);
    }

    pub(crate) fn told(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
