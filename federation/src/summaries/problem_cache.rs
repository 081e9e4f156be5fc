//! Caches the problems found in the latest summaries, and when each was first seen.

mod first_seen;

use super::Collected;
use first_seen::Since;
use sealane_core::diagnostics::problem::Problem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Caches the latest diagnosis, so that concurrent requests share it.
#[derive(Debug, Default)]
pub(crate) struct Found {
    since: Mutex<Since>,
    pub(crate) latest: tokio::sync::Mutex<Latest>,
}

/// The problems common to all callers, and the observations they came from.
#[derive(Debug, Default)]
pub(crate) struct Latest {
    pub(crate) from: Arc<Collected>,
    pub(crate) problems: Vec<Problem>,
}

impl Found {
    pub(crate) fn since(&self) -> MutexGuard<'_, Since> {
        self.since.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
