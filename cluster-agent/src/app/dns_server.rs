//! Starts the DNS server, if enabled.

use super::Agent;
use super::tasks::TaskSupervisor;
use crate::dns;
use anyhow::Context;
use sealane_agent_sink::kubernetes::ImportAddresses;
use std::net::SocketAddr;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Binds the DNS sockets on each address.
pub(super) async fn bind(addresses: &[SocketAddr]) -> anyhow::Result<Vec<dns::DnsSockets>> {
    let mut all = Vec::new();
    for address in addresses {
        let sockets = dns::DnsSockets::bind(*address).await;
        all.push(sockets.with_context(|| format!("cannot listen on {address} (--dns-listen)"))?);
    }
    Ok(all)
}

impl Agent {
    /// Serves DNS from the shared proxy configuration.
    pub(super) fn spawn_dns(
        &self,
        tasks: &TaskSupervisor,
        stop: &CancellationToken,
        sockets: Vec<dns::DnsSockets>,
        published: watch::Receiver<ImportAddresses>,
    ) {
        if sockets.is_empty() {
            return;
        }
        let addresses: Vec<SocketAddr> = sockets.iter().map(dns::DnsSockets::address).collect();
        let listen: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        tracing::info!(addresses = %listen.join(","), "serving DNS for clusterset.local");
        self.channels.dns.send_replace(Some(dns::DnsReport { listen, known: false, imports: 0 }));
        let zone = watch::Sender::new(None);
        let server = dns::DnsServer { zone: zone.subscribe(), metrics: self.metrics.dns.clone() };
        for sockets in sockets {
            tasks.spawn(dns::serve(sockets, server.clone(), stop.clone()));
        }
        let inputs = dns::ZoneInputs {
            common: self.channels.common.subscribe(),
            proxies_reconnected: self.channels.proxies_reconnected.clone(),
            published,
            nameservers: addresses.iter().map(SocketAddr::ip).filter(|ip| !ip.is_unspecified()).collect(),
        };
        tasks.spawn(dns::run_zone_updater(inputs, zone, self.channels.dns.clone(), stop.clone()));
    }
}
