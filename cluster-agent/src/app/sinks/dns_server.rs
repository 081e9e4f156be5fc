//! Starts the DNS server, if enabled.

use super::Sinks;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::dns;
use std::net::SocketAddr;
use tokio::sync::watch;

impl Sinks {
    /// Serves DNS from the shared proxy configuration.
    pub(in crate::app) fn start_dns(&self, agent: &Agent, handles: &Handles, sockets: Vec<dns::DnsSockets>) {
        let Agent { tasks, stop, .. } = agent;
        if sockets.is_empty() {
            return;
        }
        let addresses: Vec<SocketAddr> = sockets.iter().map(dns::DnsSockets::address).collect();
        let listen: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        tracing::info!(addresses = %listen.join(","), "serving DNS for clusterset.local");
        self.dns.send_replace(Some(dns::DnsReport { listen, known: false, imports: 0 }));
        let zone = watch::Sender::new(None);
        let server = dns::DnsServer { zone: zone.subscribe(), metrics: handles.metrics.dns.clone() };
        for sockets in sockets {
            tasks.spawn(dns::serve(sockets, server.clone(), stop.clone()));
        }
        let inputs = dns::ZoneInputs {
            common: handles.config.common.clone(),
            proxies_reconnected: handles.proxies.reconnected.clone(),
            published: self.assigned.subscribe(),
            nameservers: addresses.iter().map(SocketAddr::ip).filter(|ip| !ip.is_unspecified()).collect(),
        };
        tasks.spawn(dns::run_zone_updater(inputs, zone, self.dns.clone(), stop.clone()));
    }
}
