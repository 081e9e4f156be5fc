//! The health of this cluster's gateways, by address.

use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The state of a gateway, or of an address. An address has the best state of the gateways behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GatewayState {
    /// The gateway is not running.
    Down,
    /// The gateway is shutting down, but may still accept connections.
    Draining,
    /// The gateway accepts connections.
    Ready,
}

/// The state of each gateway, keyed by the address that it reports; the key is `None` for gateways that do not know their
/// address.
pub type GatewayStates = BTreeMap<Option<SocketAddr>, GatewayState>;

/// The gateways that are alive. By default nothing is known, and every address counts as ready.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GatewayLiveness {
    /// The recently seen gateways.
    pub gateways: GatewayStates,
    /// Whether `gateways` lists every live gateway, so that an address without a gateway is down.
    pub complete: bool,
}

impl GatewayLiveness {
    /// The state of one gateway address. `all` lists all gateway addresses of this cluster.
    #[must_use]
    pub fn state_at(&self, address: &GatewayAddress, all: &[GatewayAddress]) -> GatewayState {
        let is_at = |address: &GatewayAddress, at: &SocketAddr| {
            address.host == GatewayHost::Ip(at.ip()) && address.port == at.port()
        };
        let behind = self.gateways.iter().filter(|(gateway, _)| match gateway {
            Some(at) if is_at(address, at) => true,
            // Count a gateway that reports another address as possibly reachable through `address`. Exclude it only if it
            // reports another configured gateway address, or the same IP with a different port.
            Some(at) => address.host != GatewayHost::Ip(at.ip()) && !all.iter().any(|other| is_at(other, at)),
            None => true,
        });
        let unseen = if self.complete { GatewayState::Down } else { GatewayState::Ready };
        behind.map(|(_, state)| *state).max().unwrap_or(unseen)
    }

    /// Reports draining gateways as ready. This is for federation servers that would otherwise stop sending these gateways
    /// to other clusters while they still accept connections.
    #[must_use]
    pub fn with_draining_as_ready(&self) -> Self {
        let gateways = self.gateways.keys().map(|address| (*address, GatewayState::Ready)).collect();
        GatewayLiveness { gateways, complete: self.complete }
    }
}
