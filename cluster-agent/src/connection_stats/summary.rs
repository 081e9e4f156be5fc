//! The summary: what is wrong first, then the busiest pairs of service and cluster, then one sum for the rest. Pure.

use super::Window;
use prost::Message;
use sealane_core::diagnostics::summary::{
    MAX_SUMMARY, Proxy, ProxyRole, SidecarFault, SidecarFaultKind, Summary, Traffic, Unknown, Unread,
};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;
use sealane_proto::Wire;
use std::cmp::Reverse;

/// What is kept free for the sums, the version and the numbers.
const SUMS: usize = 1_000;
/// How many bytes each part may take. What one leaves is there for those after it.
const UNWELL: usize = 16 * 1024;
const FAILURES: usize = 20 * 1024;
const UNREAD: usize = 8 * 1024;
const UNKNOWN: usize = 4 * 1024;
const SIDECAR_FAULTS: usize = 5 * 1024;
const DISCONNECTED_SIDECARS: usize = 3 * 1024;
/// What the pairs leave to the proxies that are well.
const WELL: usize = 6 * 1024;
/// The most ranges of addresses. Of more, the lowest count, as in other clusters: so what is the same there is still seen.
const RANGES: usize = 64;
/// The most entries of a part.
const MOST: usize = 400;
/// What stands before each entry in a message.
const FRAME: usize = 4;

/// What the summary says beside what proxies told.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Besides {
    /// The agent's clock.
    pub clock: Millis,
    /// What the agent can not use.
    pub unread: Vec<Unread>,
    /// Names that programs ask for, and that are not there.
    pub unknown: Vec<Unknown>,
    /// Where the cluster's pods have their addresses, in order.
    pub pod_ranges: Vec<Cidr>,
    /// Pods whose sidecar is missing, bypassed or disconnected, the most important first.
    pub sidecar_faults: Vec<SidecarFault>,
}

/// Sums up a window within [`MAX_SUMMARY`] bytes.
#[must_use]
pub fn sum_up(window: &mut Window, besides: Besides, now: u64) -> Summary {
    let Besides { clock, unread, mut unknown, mut pod_ranges, sidecar_faults } = besides;
    pod_ranges.truncate(RANGES);
    let is_unwell = |proxy: &Proxy| {
        let has_expired = proxy.not_after != Millis(0) && proxy.not_after < clock;
        proxy.lost_ms.is_some() || proxy.behind || !proxy.error.is_empty() || has_expired
    };
    let (unwell, mut well): (Vec<Proxy>, Vec<Proxy>) = window.proxies(now).into_iter().partition(is_unwell);
    // Whoever reads it must know whether a gateway works, however many sidecars there are.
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

/// The busiest pairs, and a sum for each side of all others.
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

/// What there is room for, and the rest.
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
