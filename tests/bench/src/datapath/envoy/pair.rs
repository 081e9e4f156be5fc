//! Runs two Envoy sidecars with mTLS between them, and no gateway.

use super::EnvoyProduct;
use super::config::{self, EnvoyProtocol};
use crate::datapath::identities::{self, SERVER_NAME};
use crate::datapath::peer::{PeerProduct, start_hops};
use anyhow::Result;
use sealane_demo::harness::{ChildProcess, LocalLab};
use std::net::SocketAddr;
use std::path::Path;

/// The running sidecars. Their routes have no timeout, so that a large body may take long.
#[derive(Debug)]
pub(crate) struct EnvoyPair {
    /// The address that clients connect to.
    pub(crate) entry: SocketAddr,
    _processes: Vec<ChildProcess>,
}

impl EnvoyPair {
    /// Starts the sidecars in front of a running backend, and waits until it responds through them.
    pub(crate) async fn start(
        lab: &LocalLab,
        binary: &Path,
        protocol: EnvoyProtocol,
        inbound_port: u16,
        backend: SocketAddr,
    ) -> Result<Self> {
        let product = EnvoyProduct { binary, protocol, workers: 1 };
        let files = lab.directory(product.name())?;
        identities::write(&files)?;
        let entry = lab.socket(product.network(), 1, 18_001);
        let inbound = lab.socket(product.network(), 3, inbound_port);
        let hops = [
            ("out", config::outbound_sidecar(entry, inbound, SERVER_NAME, &files, protocol)),
            ("in", config::inbound_sidecar(inbound, backend, &files, protocol)),
        ];
        let hops = hops.map(|(hop, sidecar)| (hop, config::without_route_timeout(sidecar).to_string()));
        Ok(EnvoyPair { entry, _processes: start_hops(lab, &product, &files, hops, entry).await? })
    }
}
