//! The source ports of a client's DNS queries, and when each was last used.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long conntrack keeps sending packets from one source port to the same backend: `nf_conntrack_udp_timeout_stream`, the
/// longest UDP timeout.
const CONNTRACK_TIMEOUT: Duration = Duration::from_secs(120);

/// The source ports that this client has used.
#[derive(Debug, Clone, Default)]
pub struct SourcePorts(Arc<Mutex<HashMap<u16, Instant>>>);

impl SourcePorts {
    /// Records a use of the port. Returns the time since its previous use, if conntrack may still have that entry.
    pub(super) fn record_use(&self, port: u16) -> Option<Duration> {
        let now = Instant::now();
        // The map needs no eviction, because it has at most one entry per port number.
        let before = self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(port, now);
        before.map(|then| now.duration_since(then)).filter(|ago| *ago <= CONNTRACK_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_known_once_it_was_used() {
        let ports = SourcePorts::default();
        assert_eq!(ports.record_use(1), None);
        assert_eq!(ports.clone().record_use(2), None);
        assert!(ports.record_use(1).is_some_and(|ago| ago < CONNTRACK_TIMEOUT));
    }
}
