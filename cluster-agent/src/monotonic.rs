//! A monotonic clock for sliding windows.

use std::sync::OnceLock;
use std::time::Instant;

/// Monotonic milliseconds since the first call.
pub(crate) fn now_ms() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    u64::try_from(START.get_or_init(Instant::now).elapsed().as_millis()).unwrap_or(u64::MAX)
}
