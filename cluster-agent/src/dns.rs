//! The agent's DNS server for `clusterset.local`, as the Multi-Cluster Services API specifies it (schema 1.0.0).
//!
//! [`DnsZone`] holds the records: a pure value, updated incrementally from the agent's state. [`respond`] turns a query
//! packet into a response, and [`serve`] does the I/O.
//!
//! Invariant: a negative answer is given exactly when the record is known not to exist. Before the view is loaded, and for
//! an import whose address is pending, the answer is SERVFAIL, which resolvers retry elsewhere and do not cache. An IP
//! family that the import will never have gets NODATA. Names outside the zone get REFUSED. No client can make the server
//! exceed the limits in [`server`].

mod answer;
#[cfg(any(test, fuzzing))]
pub(crate) mod check;
mod entry;
mod message;
mod metrics;
mod nxdomain_stats;
pub mod server;
mod zone;

pub use answer::DnsAnswer;
pub use entry::{DnsTargets, HeadlessInstance, NamedPort, ZoneEntry};
pub use message::{DnsReply, DnsTransport, respond};
pub use metrics::DnsMetrics;
pub use nxdomain_stats::NxdomainTracker;
pub use server::{DnsServer, DnsSockets, serve};
pub use zone::DnsZone;

use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_sink::kubernetes::ImportAddresses;
use serde::Serialize;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The inputs from which the DNS zone `clusterset.local` is built.
#[derive(Debug)]
pub struct ZoneInputs {
    /// The shared proxy configuration, with the addresses of imports; `None` until the agent has loaded its view of the
    /// federation.
    pub common: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    /// The known addresses of the name servers.
    pub nameservers: Vec<IpAddr>,
    /// Cancelled once the proxies have reconnected after the agent's start. Until then, only the `published` imports resolve.
    pub proxies_reconnected: CancellationToken,
    /// The imports that have a ServiceImport.
    pub published: watch::Receiver<ImportAddresses>,
}

/// DNS for `clusterset.local`, as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DnsReport {
    /// The listen addresses, for UDP and TCP.
    pub listen: Vec<String>,
    /// Whether the DNS zone is loaded; until then every response is SERVFAIL.
    pub known: bool,
    /// The number of imports with DNS records.
    pub imports: usize,
}

impl DnsReport {
    /// Records the number of imports in the zone. Returns whether the report changed.
    fn set_imports(&mut self, imports: usize) -> bool {
        let changed = !self.known || self.imports != imports;
        (self.known, self.imports) = (true, imports);
        changed
    }
}

/// Keeps the zone up to date until stopped. `report` receives the DNS state for `/status`.
pub async fn run_zone_updater(
    mut inputs: ZoneInputs,
    zone: watch::Sender<Option<Arc<DnsZone>>>,
    report: watch::Sender<Option<DnsReport>>,
    stop: CancellationToken,
) {
    loop {
        let common = inputs.common.borrow_and_update().clone();
        let awaits_proxies = !inputs.proxies_reconnected.is_cancelled();
        let published = inputs.published.borrow_and_update().clone();
        if let Some(common) = common {
            let before = zone.borrow().clone();
            let next = match before {
                Some(before) => before.next(common),
                None => DnsZone::new(common, &inputs.nameservers),
            };
            let next = next.only_published(awaits_proxies.then_some(published));
            report.send_if_modified(|dns| dns.as_mut().is_some_and(|dns| dns.set_imports(next.len())));
            zone.send_replace(Some(Arc::new(next)));
        }
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            changed = inputs.common.changed() => changed,
            () = inputs.proxies_reconnected.cancelled(), if awaits_proxies => Ok(()),
            Ok(()) = inputs.published.changed(), if awaits_proxies => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
