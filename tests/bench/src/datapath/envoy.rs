//! Envoy as a [`PeerProduct`] to compare with.

pub(crate) mod config;
pub(crate) mod pair;

use super::identities::SERVER_NAME;
use super::peer::{ChainAddresses, PeerProduct};
use config::{EnvoyProtocol, SniRoute};
use std::path::Path;

/// Envoy with a given protocol between its sidecars.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EnvoyProduct<'a> {
    /// The path of the Envoy binary.
    pub(crate) binary: &'a Path,
    /// The protocol between the sidecars.
    pub(crate) protocol: EnvoyProtocol,
    pub(crate) workers: u16,
}

impl PeerProduct for EnvoyProduct<'_> {
    fn name(&self) -> &'static str {
        match self.protocol {
            EnvoyProtocol::Tcp => "envoy-tcp",
            EnvoyProtocol::Http1 => "envoy-http1",
            EnvoyProtocol::Http2 => "envoy-http2",
            EnvoyProtocol::Grpc => "envoy-grpc",
        }
    }

    fn is_grpc(&self) -> bool {
        self.protocol == EnvoyProtocol::Grpc
    }

    fn network(&self) -> u8 {
        11 + self.protocol as u8
    }

    fn configurations(&self, plan: &ChainAddresses) -> [String; 3] {
        let passage = SniRoute { name: SERVER_NAME, to: plan.inbound, terminate_with: None };
        [
            config::outbound_sidecar(plan.entry, plan.gateway, SERVER_NAME, &plan.files, self.protocol),
            config::gateway(plan.gateway, &[passage]),
            config::inbound_sidecar(plan.inbound, plan.backend, &plan.files, self.protocol),
        ]
        .map(|configuration| configuration.to_string())
    }

    fn command(&self, configuration: &Path) -> Vec<String> {
        command(self.binary, configuration, self.workers)
    }
}

/// The command that starts Envoy with this many worker threads.
pub(crate) fn command(binary: &Path, configuration: &Path, workers: u16) -> Vec<String> {
    let (binary, file, workers) =
        (binary.to_string_lossy(), configuration.to_string_lossy(), workers.to_string());
    let args = [&binary, "-c", &file, "--concurrency", &workers, "--disable-hot-restart", "-l", "warning"];
    args.map(String::from).into()
}
