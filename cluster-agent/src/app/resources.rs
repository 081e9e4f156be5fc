//! The ports and directories that the agent acquires before it joins, so that a mistake does not consume the join token.

use super::platform::AgentPlatform;
use crate::args::{RunArgs, SourceConfig};
use crate::dns::DnsSockets;
use anyhow::{Context, bail};
use sealane_runtime::acceptor;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// The host resources that the agent acquires at startup: its ports and its output directory.
pub(super) struct StartupResources {
    pub(super) listener: TcpListener,
    pub(super) dns: Vec<DnsSockets>,
    /// Where proxies dial the agent, as HOST:PORT.
    pub(super) advertised: String,
    pub(super) platform: AgentPlatform,
}

impl StartupResources {
    pub(super) async fn acquire(args: &RunArgs, source: SourceConfig) -> anyhow::Result<Self> {
        let listener = bind("--listen", args.listen)?;
        let dns = bind_dns(&args.dns_listen).await?;
        let local = listener.local_addr()?;
        let advertised = match &args.advertise {
            Some(address) => address.clone(),
            None if local.ip().is_unspecified() => {
                bail!(
                    "proxies cannot dial {local} (--listen): set --advertise HOST:PORT to an address where \
                     they reach the agent"
                )
            }
            None => local.to_string(),
        };
        Ok(StartupResources {
            listener,
            dns,
            advertised,
            platform: AgentPlatform::open(source, &args.dir).await?,
        })
    }
}

pub(super) fn bind(flag: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    acceptor::bind(address).with_context(|| format!("{flag}: cannot listen on {address}"))
}

/// Binds the DNS sockets on each address.
async fn bind_dns(addresses: &[SocketAddr]) -> anyhow::Result<Vec<DnsSockets>> {
    let mut all = Vec::new();
    for address in addresses {
        let sockets = DnsSockets::bind(*address).await;
        all.push(sockets.with_context(|| format!("cannot listen on {address} (--dns-listen)"))?);
    }
    Ok(all)
}
