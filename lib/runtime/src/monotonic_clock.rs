//! The monotonic clock.

use std::sync::OnceLock;
use std::time::Instant;

/// The monotonic time in milliseconds, starting at 1.
pub fn now_ms() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    let elapsed = START.get_or_init(Instant::now).elapsed().as_millis();
    u64::try_from(elapsed).unwrap_or(u64::MAX).saturating_add(1)
}
