//! The health of this cluster's gateways, by address.

use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The state of a gateway, or of an address. An address has the best state of the gateways behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GatewayState {
    /// It does not run.
    Down,
    /// It was told to stop, and may still accept connections.
    Draining,
    /// It accepts connections.
    Ready,
}

/// Gateways by the address that each reports; `None` for those that do not know their address.
pub type GatewayStates = BTreeMap<Option<SocketAddr>, GatewayState>;

/// The gateways that live now. By default nothing is known, and every address counts as ready.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Living {
    /// Those that were seen lately.
    pub gateways: GatewayStates,
    /// Whether these are all, so that an address without any of them is down.
    pub complete: bool,
}

impl Living {
    /// The state of one of this cluster's gateway addresses, which are `all`.
    #[must_use]
    pub fn state_at(&self, address: &GatewayAddress, all: &[GatewayAddress]) -> GatewayState {
        let is_at = |address: &GatewayAddress, at: &SocketAddr| {
            address.host == GatewayHost::Ip(at.ip()) && address.port == at.port()
        };
        let behind = self.gateways.iter().filter(|(gateway, _)| match gateway {
            Some(at) if is_at(address, at) => true,
            // One that is elsewhere may still be behind this address, unless it is another's, or its port is a wrong one.
            Some(at) => address.host != GatewayHost::Ip(at.ip()) && !all.iter().any(|other| is_at(other, at)),
            None => true,
        });
        let unseen = if self.complete { GatewayState::Down } else { GatewayState::Ready };
        behind.map(|(_, state)| *state).max().unwrap_or(unseen)
    }

    /// The same for servers that would drop a draining gateway from views while it still accepts connections.
    #[must_use]
    pub fn with_draining_as_ready(&self) -> Self {
        let gateways = self.gateways.keys().map(|address| (*address, GatewayState::Ready)).collect();
        Living { gateways, complete: self.complete }
    }
}
