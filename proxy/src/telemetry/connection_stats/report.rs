//! What the agent is told, and when there is nothing to tell.

use crate::telemetry::connections::Connections;
use sealane_core::diagnostics::summary::Experience;
use sealane_core::time::Millis;
use sealane_trust::tls::Identity;
use std::sync::Arc;

/// Tells an agent what connections experience.
#[derive(Debug)]
pub(crate) struct Teller {
    connections: Arc<Connections>,
    identity: Identity,
    /// The end of the certificate that the agent knows of.
    told: Option<Millis>,
}

impl Teller {
    /// One that has told nothing yet.
    pub(crate) fn new(connections: Arc<Connections>, identity: Identity) -> Self {
        Teller { connections, identity, told: None }
    }

    /// Begins anew with an agent. It is not told what was counted before it listened.
    pub(crate) fn begin(&mut self) {
        drop(self.connections.experienced());
        self.told = None;
    }

    /// What it is told now; `None` where that is nothing new.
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
