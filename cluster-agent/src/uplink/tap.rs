//! Passes one poll of a tap to this replica's proxies, and merges their events.
//!
//! Invariant: no proxy gets a tap unless the cluster allows it. The agent keeps no state: a tap ends when the polls do.

use super::diagnostics::next_part;
use crate::connection_stats::ProxyStatsCollector;
use crate::proxy_api::registry::ProxyRegistry;
use futures::future::join_all;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ServiceKey;
use sealane_proto::convert::field;
use sealane_proto::summary::v1::{Ask, Side, Tap, TapEvent, TapEvents, answer, ask};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The most proxies of one poll. Those that had requests of the service come first.
const MAX_TAPPED_PROXIES: usize = 64;
const MAX_EVENTS: usize = 200;
const PROXY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn poll(
    registry: &ProxyRegistry,
    stats: Option<&ProxyStatsCollector>,
    by: &str,
    filter: &Tap,
) -> Result<TapEvents, String> {
    let stats = stats.ok_or("the cluster does not allow taps: set the chart's value telemetry.allowTap, or the agent's --allow-tap")?;
    let service: ServiceKey =
        field::required(filter.service.clone(), "service").map_err(|error| error.to_string())?;
    if filter.first {
        tracing::info!(by, %service, "the requests of a service are tapped");
    }
    let (mut proxies, active) = (registry.queryable(), stats.proxies_of(&service));
    proxies.sort_by_key(|(id, _)| (!active.contains(id), *id));
    proxies.truncate(MAX_TAPPED_PROXIES);
    let identities: BTreeMap<u64, String> =
        registry.subscribe().borrow().iter().map(|(id, proxy)| (*id, proxy.spiffe_id.clone())).collect();
    let deadline = Instant::now() + PROXY_TIMEOUT;
    let mut polls = Vec::new();
    for (id, _) in &proxies {
        let kind = Some(ask::Kind::Tap(filter.clone()));
        let answers = registry.query_connection(*id, Ask { number: 0, by: by.to_owned(), kind });
        polls.push(async move { next_part(&mut answers.ok()?, deadline).await.ok()?.kind });
    }
    let mut merged = TapEvents::default();
    for ((id, name), answer) in proxies.iter().zip(join_all(polls).await) {
        let Some(answer::Kind::Tap(seen)) = answer else { continue };
        let identity = identities.get(id).and_then(|text| SpiffeId::parse(text).ok());
        let workload = identity.as_ref().and_then(SpiffeId::workload_name);
        let named =
            seen.events.into_iter().map(|event| match workload.filter(|_| event.side() == Side::Calling) {
                Some((namespace, account)) => {
                    TapEvent { from_workload: format!("{namespace}/{account}"), ..event }
                }
                None => event,
            });
        let is_wanted = |event: &TapEvent| {
            filter.from_workload.is_empty()
                || event.method.is_empty()
                || event.from_workload == filter.from_workload
        };
        merged.events.extend(named.filter(is_wanted).map(|event| TapEvent { proxy: name.clone(), ..event }));
        merged.dropped = merged.dropped.saturating_add(seen.dropped);
        merged.proxies += 1;
    }
    merged.events.sort_by_key(|event| event.at_ms);
    merged.dropped = merged.dropped.saturating_add(merged.events.len().saturating_sub(MAX_EVENTS) as u64);
    merged.events.truncate(MAX_EVENTS);
    merged.untapped = u32::try_from(identities.len()).unwrap_or(u32::MAX).saturating_sub(merged.proxies);
    Ok(merged)
}
