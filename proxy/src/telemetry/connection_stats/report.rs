//! Builds the periodic report of connection stats for the agent.

use crate::telemetry::connections::Connections;
use sealane_core::diagnostics::summary::Experience;
use sealane_core::time::Millis;
use sealane_trust::tls::Identity;
use std::sync::Arc;

/// Reports connection stats to the agent.
#[derive(Debug)]
pub(crate) struct Teller {
    connections: Arc<Connections>,
    identity: Identity,
    /// The certificate expiry that was last reported.
    told: Option<Millis>,
}

impl Teller {
    /// Creates a reporter that has reported nothing yet.
    pub(crate) fn new(connections: Arc<Connections>, identity: Identity) -> Self {
        Teller { connections, identity, told: None }
    }

    /// Resets for a new stream to the agent, and discards the stats counted before it.
    pub(crate) fn begin(&mut self) {
        drop(self.connections.experienced());
        self.told = None;
    }

    /// The next report; `None` if there is nothing new.
    pub(crate) fn say(&mut self) -> Option<Experience> {
        let (failures, traffic) = self.connections.experienced();
        let not_after = self.identity.current().not_after;
        let is_known = self.told.replace(not_after) == Some(not_after);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        (!is_known || !failures.is_empty() || !traffic.is_empty()).then_some(Experience {
            failures,
            traffic,
            not_after,
            version,
        })
    }
}
