//! Asks the cluster's DNS server about `clusterset.local`, as an application does. That needs an agent that runs in a pod.

use crate::connection_stats::ProxyStatsCollector;
use crate::dns::{DnsTargets, ZoneEntry};
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::name::ServiceKey;
use sealane_core::net::sni::{CLUSTERSET_SUFFIX, CLUSTERSET_ZONE};
use sealane_proto::summary::v1::Hop;
use sealane_runtime::dns;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How many probes in a row must fail. The zone is also missing while a DNS server or an agent starts.
const FAILURE_THRESHOLD: u32 = 3;
/// Shorter than the timeout of the test call, which runs at the same time.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(12);
/// The name of the step of a test call.
const NAME_STEP: &str = "name";

/// Reports in the summaries whether the DNS server lacks the zone. It never returns.
pub(crate) async fn monitor_zone(summaries: ProxyStatsCollector) {
    let mut failures = 0;
    loop {
        if let Some(result) = dns::probe_zone(CLUSTERSET_ZONE).await {
            failures = if result.is_ok() { 0 } else { FAILURE_THRESHOLD.min(failures + 1) };
            let error = result.err().filter(|_| failures == FAILURE_THRESHOLD);
            summaries.set_dns_zone_error(error.map(|error| error.to_string()));
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Why an import's name leads no application to the import.
#[derive(Debug, thiserror::Error)]
enum NameError {
    #[error("the import has no address in this cluster")]
    NoAddress,
    #[error("the cluster's DNS server does not resolve it: {0}")]
    Unresolved(#[from] std::io::Error),
    #[error("the cluster's DNS server did not respond within {RESOLVE_TIMEOUT:?}")]
    Timeout,
    #[error("the cluster's DNS server answers {found}, but the import has the address {expected}")]
    WrongAddress { found: IpAddr, expected: IpAddr },
}

/// The first step of a test call. `None` for an import without endpoints, for which the later steps have the reason.
pub(crate) async fn resolve_step(outbound: &OutboundService) -> Option<Hop> {
    if outbound.foreign.is_some() || outbound.import.candidates.is_empty() {
        return None;
    }
    let ServiceKey { namespace, name } = &outbound.import.service;
    let (name, start) = (format!("{name}.{namespace}{CLUSTERSET_SUFFIX}"), Instant::now());
    let (at, failed) = match resolve(&name, outbound).await {
        Ok(address) => (format!("{name} at {address}"), String::new()),
        Err(error) => (name, truncate_text(&error.to_string())),
    };
    let took_us = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
    Some(Hop { name: NAME_STEP.to_owned(), at, took_us, failed })
}

/// Returns the preferred address of an import's name.
async fn resolve(name: &str, outbound: &OutboundService) -> Result<IpAddr, NameError> {
    let expected = match ZoneEntry::of(outbound).map(|entry| entry.targets) {
        Some(DnsTargets::ClusterSet { addresses, .. }) if !addresses.is_empty() => addresses,
        // An answer may be a sample of the endpoints, and they change often.
        Some(DnsTargets::Headless(_)) => Vec::new(),
        _ => return Err(NameError::NoAddress),
    };
    let lookup = timeout(RESOLVE_TIMEOUT, dns::resolve(&format!("{name}."), 0)).await;
    let found = lookup.map_err(|_| NameError::Timeout)??[0].ip();
    match expected.first() {
        Some(&first) if !expected.contains(&found) => Err(NameError::WrongAddress { found, expected: first }),
        _ => Ok(found),
    }
}
