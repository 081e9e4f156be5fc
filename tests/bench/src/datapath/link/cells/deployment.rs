//! Starts a product and the backend of a cell. The first process behind the link listens on the link's port.

use super::catalog::{Cell, Protocol};
use crate::datapath::backend::BenchBackend;
use crate::datapath::binary;
use crate::datapath::envoy::config::EnvoyProtocol;
use crate::datapath::envoy::pair::EnvoyPair;
use crate::datapath::grpc::GrpcBackend;
use crate::datapath::link::{GATEWAY_PORT, LinkArgs};
use crate::datapath::sealane::{self, ChainOptions, SealaneChain};
use anyhow::Result;
use sealane_demo::harness::LocalLab;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The worker threads of each Sealane proxy: the default on two cores or more.
const WORKERS: u16 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Product {
    /// No proxy.
    Direct,
    /// A sidecar, the link, a gateway, and the called pod's sidecar if it has one.
    Sealane,
    /// Two proxies with mTLS, and the link between them.
    Envoy,
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Product::Direct => "direct",
            Product::Sealane => "Sealane",
            Product::Envoy => "Envoy",
        })
    }
}

/// A product with the path of its proxy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum ProductPrograms {
    Direct,
    Sealane(PathBuf),
    Envoy(PathBuf),
}

impl ProductPrograms {
    pub(super) async fn find(product: Product, args: &LinkArgs) -> Result<Self> {
        // The lab of every product needs `sealane`.
        binary()?;
        Ok(match product {
            Product::Direct => ProductPrograms::Direct,
            Product::Sealane => ProductPrograms::Sealane(args.proxy()?),
            Product::Envoy => ProductPrograms::Envoy(sealane_tests::third_party::envoy::fetch().await?),
        })
    }

    pub(super) fn product(&self) -> Product {
        match self {
            ProductPrograms::Direct => Product::Direct,
            ProductPrograms::Sealane(_) => Product::Sealane,
            ProductPrograms::Envoy(_) => Product::Envoy,
        }
    }
}

/// The running proxies and the backend. Dropping it stops them.
#[derive(Debug, Default)]
pub(super) struct Deployment {
    sealane: Option<SealaneChain>,
    envoy: Option<EnvoyPair>,
    http_backend: Option<BenchBackend>,
    grpc_backend: Option<GrpcBackend>,
}

impl Deployment {
    /// Returns the deployment and the address for clients, as soon as a request succeeds.
    pub(super) async fn start(
        lab: &LocalLab,
        programs: &ProductPrograms,
        cell: &Cell,
    ) -> Result<(Self, SocketAddr)> {
        let is_grpc = cell.protocol == Protocol::Grpc;
        let mut backend = if is_grpc { sealane::grpc_backend(lab) } else { sealane::backend(lab) };
        let mut deployment = Deployment::default();
        let entry = match programs {
            ProductPrograms::Direct => {
                backend.set_port(GATEWAY_PORT);
                deployment.start_backend(cell.protocol, backend)?;
                backend
            }
            ProductPrograms::Sealane(proxy) => {
                let options =
                    ChainOptions::through_gateway(Some(proxy), cell.protocol != Protocol::Tcp, WORKERS);
                let options = ChainOptions { called_sidecar: cell.called_sidecar, ..options };
                let chain = SealaneChain::start(lab, &options).await?;
                deployment.start_backend(cell.protocol, backend)?;
                let chain = deployment.sealane.insert(chain);
                if is_grpc { chain.export_grpc(lab).await? } else { chain.wait_until_reachable().await? }
            }
            ProductPrograms::Envoy(envoy) => {
                let protocol = match cell.protocol {
                    Protocol::Http1 => EnvoyProtocol::Http1,
                    Protocol::Grpc => EnvoyProtocol::Grpc,
                    Protocol::Tcp => EnvoyProtocol::Tcp,
                };
                deployment.start_backend(cell.protocol, backend)?;
                let pair = EnvoyPair::start(lab, envoy, protocol, GATEWAY_PORT, backend).await?;
                deployment.envoy.insert(pair).entry
            }
        };
        Ok((deployment, entry))
    }

    fn start_backend(&mut self, protocol: Protocol, address: SocketAddr) -> Result<()> {
        match protocol {
            Protocol::Http1 | Protocol::Tcp => self.http_backend = Some(BenchBackend::start(address)?),
            Protocol::Grpc => self.grpc_backend = Some(GrpcBackend::start(address)?),
        }
        Ok(())
    }
}
