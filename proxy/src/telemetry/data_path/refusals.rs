//! Counts and logs the connections that listeners refuse from peers that they should trust.

use crate::telemetry::reject_reason::RejectReason;
use sealane_core::diagnostics::data_path::{PeerRefusal, PeerRefusalReason};
use sealane_core::diagnostics::summary::ProxyRole;
use sealane_core::net::udp::is_private;
use sealane_runtime::monotonic_clock::now_ms;
use sealane_runtime::mutex::lock;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;

/// The minimum interval between the warnings for one reason.
const WARN_INTERVAL_MS: u64 = 60_000;

#[derive(Debug, Default)]
struct Refusals {
    /// The latest peer, if there was one since the last report.
    peer: Option<IpAddr>,
    count: u64,
    next_warning_ms: u64,
}

/// The refusals since the last report, by reason.
#[derive(Debug, Default)]
pub(crate) struct PeerRefusalTable(Mutex<BTreeMap<PeerRefusalReason, Refusals>>);

impl PeerRefusalTable {
    /// Counts a rejected connection if a load balancer and the listener disagree about the PROXY protocol. Anyone on the internet
    /// can send a header, so an unexpected one counts only from a private address.
    pub(crate) fn record_rejection(&self, reason: RejectReason, peer: IpAddr) {
        let peer = peer.to_canonical();
        match reason {
            RejectReason::InvalidProxyHeader => self.record(PeerRefusalReason::MissingProxyHeader, peer),
            RejectReason::UnexpectedProxyHeader if peer.is_loopback() || is_private(peer) => {
                self.record(PeerRefusalReason::UnexpectedProxyHeader, peer);
            }
            _ => {}
        }
    }

    pub(crate) fn record(&self, reason: PeerRefusalReason, peer: IpAddr) {
        let (mut table, now) = (lock(&self.0), now_ms());
        let refusals = table.entry(reason).or_default();
        (refusals.peer, refusals.count) = (Some(peer), refusals.count + 1);
        if now < refusals.next_warning_ms {
            return;
        }
        refusals.next_warning_ms = now + WARN_INTERVAL_MS;
        drop(table);
        let why = match reason {
            PeerRefusalReason::MissingProxyHeader => "it sends no valid PROXY protocol header, but must",
            PeerRefusalReason::UnexpectedProxyHeader => {
                "it sends a PROXY protocol header, which the listener does not expect from it"
            }
            PeerRefusalReason::SourceNotAllowed => "it is a member's gateway, but is not in --allow-from",
            // Every public listener has such clients. The servers compare their number with the requests.
            PeerRefusalReason::CertificateRejected => return,
        };
        tracing::warn!(%peer, why, "refused a connection, because the peer and the listener's settings disagree");
    }

    pub(super) fn take_report(&self) -> Vec<PeerRefusal> {
        let take = |(reason, refusals): (&PeerRefusalReason, &mut Refusals)| {
            Some(PeerRefusal {
                reason: *reason,
                peer: refusals.peer.take()?,
                count: std::mem::take(&mut refusals.count),
                proxy: String::new(),
                role: ProxyRole::default(),
                gateway: String::new(),
                first_ms: 0,
                last_ms: 0,
            })
        };
        lock(&self.0).iter_mut().filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unexpected_header_counts_only_from_a_private_address() {
        let table = PeerRefusalTable::default();
        for peer in ["10.0.0.1", "::ffff:10.0.0.2", "203.0.113.1"] {
            table.record_rejection(RejectReason::UnexpectedProxyHeader, peer.parse().unwrap());
        }
        let [refusal] = &table.take_report()[..] else { panic!("not one refusal") };
        assert_eq!((refusal.peer.to_string().as_str(), refusal.count), ("10.0.0.2", 2));
        assert!(table.take_report().is_empty());
    }
}
