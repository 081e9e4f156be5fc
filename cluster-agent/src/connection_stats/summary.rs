//! Builds the summary: problems first, then the busiest pairs of service and cluster, then one total for the rest. Pure.

use super::Window;
use prost::Message;
use sealane_core::diagnostics::summary::{
    MAX_SUMMARY, Proxy, ProxyRole, SidecarFault, SidecarFaultKind, Summary, Traffic, Unknown, Unread,
};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;
use sealane_proto::Wire;
use std::cmp::Reverse;

/// Bytes reserved for the totals, the version and the counts.
const SUMS: usize = 1_000;
/// The byte budget of each section. Unused bytes go to later sections.
const UNWELL: usize = 16 * 1024;
const FAILURES: usize = 20 * 1024;
const UNREAD: usize = 8 * 1024;
const UNKNOWN: usize = 4 * 1024;
const SIDECAR_FAULTS: usize = 5 * 1024;
const DISCONNECTED_SIDECARS: usize = 3 * 1024;
/// Bytes that the traffic section leaves for healthy proxies.
const WELL: usize = 6 * 1024;
/// Above this limit the lowest ranges are kept, as in every cluster, so identical ranges are still detected.
const RANGES: usize = 64;
const MOST: usize = 400;
/// The protobuf tag and length before each entry.
const FRAME: usize = 4;

/// The parts of a summary that do not come from proxies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Besides {
    /// The current time on the agent's clock.
    pub clock: Millis,
    /// The source objects that the agent cannot use.
    pub unread: Vec<Unread>,
    /// Queried DNS names that do not exist.
    pub unknown: Vec<Unknown>,
    /// The cluster's pod CIDRs, sorted.
    pub pod_ranges: Vec<Cidr>,
    /// Pods whose sidecar is missing, bypassed or disconnected, the most important first.
    pub sidecar_faults: Vec<SidecarFault>,
}

/// Summarizes a stats window in at most [`MAX_SUMMARY`] bytes.
#[must_use]
pub fn sum_up(window: &mut Window, besides: Besides, now: u64) -> Summary {
    let Besides { clock, unread, mut unknown, mut pod_ranges, sidecar_faults } = besides;
    pod_ranges.truncate(RANGES);
    let is_unwell = |proxy: &Proxy| {
        let has_expired = proxy.not_after != Millis(0) && proxy.not_after < clock;
        proxy.lost_ms.is_some() || proxy.behind || !proxy.error.is_empty() || has_expired
    };
    let (unwell, mut well): (Vec<Proxy>, Vec<Proxy>) = window.proxies(now).into_iter().partition(is_unwell);
    // Gateways first: their health must be visible however many sidecars there are.
    well.sort_by_key(|proxy| proxy.role != ProxyRole::Gateway);
    let mut failures = window.failures.told(now);
    failures.sort_by_key(|failure| Reverse(failure.count));
    unknown.sort_by_key(|asked| Reverse(asked.count));

    let ranges: usize = pod_ranges.iter().map(|range| range.to_string().len() + FRAME).sum();
    let mut left = MAX_SUMMARY - SUMS - ranges;
    let (mut proxies, _) = fill(&mut left, UNWELL, unwell);
    let (failures, _) = fill(&mut left, FAILURES, failures);
    let (unread, _) = fill(&mut left, UNREAD, unread);
    let (unknown, _) = fill(&mut left, UNKNOWN, unknown);
    // With several replicas, most sidecars are disconnected from this one. They must not displace the other faults.
    let (disconnected, others): (Vec<_>, Vec<_>) =
        sidecar_faults.into_iter().partition(|fault| fault.kind == SidecarFaultKind::Disconnected);
    let (mut sidecar_faults, _) = fill(&mut left, SIDECAR_FAULTS, others);
    sidecar_faults.extend(fill(&mut left, DISCONNECTED_SIDECARS, disconnected).0);
    let room = left.saturating_sub(WELL);
    let traffic = busiest(&mut left, room, window.traffic(now).iter().cloned().collect());
    let room = left;
    let (well, more) = fill(&mut left, room, well);
    proxies.extend(well);
    Summary {
        now: clock,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        proxies,
        more_proxies: u32::try_from(more.len()).unwrap_or(u32::MAX),
        failures,
        traffic,
        unread,
        unknown,
        pod_ranges,
        sidecar_faults,
    }
}

/// Keeps the busiest pairs of service and cluster, and sums up all others in one total per side.
fn busiest(left: &mut usize, room: usize, all: Vec<Traffic>) -> Vec<Traffic> {
    let (mut named, mut rest): (Vec<_>, Vec<_>) = all.into_iter().partition(|t| t.service.is_some());
    named.sort_by_key(|t| {
        Reverse((t.connections.saturating_add(t.failures), t.sent.saturating_add(t.received)))
    });
    let (mut named, others) = fill(left, room, named);
    for other in others {
        match rest.iter_mut().find(|sum| sum.side == other.side) {
            Some(sum) => sum.add(&other),
            None => rest.push(Traffic { service: None, cluster: None, ..other }),
        }
    }
    named.extend(rest);
    named
}

/// Splits `all` into the entries that fit the budget and the rest.
fn fill<T: Wire>(left: &mut usize, room: usize, mut all: Vec<T>) -> (Vec<T>, Vec<T>) {
    let room = room.min(*left);
    let (mut used, mut count) = (0, 0);
    for one in all.iter().take(MOST) {
        let length = one.to_wire().encoded_len() + FRAME;
        if used + length > room {
            break;
        }
        (used, count) = (used + length, count + 1);
    }
    *left -= used;
    let rest = all.split_off(count);
    (all, rest)
}
