//! The share of recent events that have some property.

/// The number of events over which the share is averaged.
const WINDOW: u32 = 128;

/// The plain mean of the first events, and then an EWMA.
#[derive(Debug, Default)]
pub(crate) struct Rate {
    pub(crate) value: f64,
    pub(crate) events: u32,
}

impl Rate {
    pub(crate) fn record(&mut self, has_property: bool) {
        self.events = WINDOW.min(self.events + 1);
        // Arithmetic on subnormal numbers is slow.
        if has_property || self.value > 1e-9 {
            self.value += (f64::from(has_property) - self.value) / f64::from(self.events);
        }
    }
}
