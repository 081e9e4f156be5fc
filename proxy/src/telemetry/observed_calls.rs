//! Collects who calls whom, and counts outside connections, until they are reported to the agent.
//!
//! Invariant: memory is bounded, and neither outside hosts nor plaintext clients can displace the calls of the mesh.

use sealane_core::diagnostics::observed::{
    CallRecord, CallReport, MAX_REPORTED_CALLS, ObservedCall, ObservedCaller,
};
use sealane_core::diagnostics::outside::{
    EgressVerdict, MAX_OUTSIDE_EDGES, OutsideCounts, OutsideDestination, OutsideEdge, OutsideHost,
    OutsideProtocol, OutsideTraffic,
};
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use sealane_route::egress::{
    AddressVerdict, ClaimLookup, ClaimSource, EgressDestination, HostName, ObservedHost,
};
use std::collections::BTreeMap;
use std::mem::take;
use std::net::{IpAddr, SocketAddr};

/// How often a call that continues is reported again. The agent saves its list as often.
const REPEAT_INTERVAL_MS: u64 = 60_000;
/// The limit on unreported mTLS calls. A gateway has one for each caller of each pod.
const MAX_MESH_CALLS: usize = 8_192;
/// The limit on unreported plaintext clients, and that on unreported outside destinations.
const MAX_OTHER_CALLS: usize = 1_024;

/// A connection to a destination outside the cluster.
#[derive(Debug, Clone)]
pub(crate) struct OutsideCall<'a> {
    /// The dialled address.
    pub(crate) to: SocketAddr,
    /// The TLS server name or the `Host`.
    pub(crate) claimed_name: Option<&'a HostName>,
    /// The names that DNS has resolved to the address. Without a claimed name, the first one is reported.
    pub(crate) dns_names: &'a [HostName],
    pub(crate) source: ClaimSource,
    /// See [`ClaimSource::Opaque`]. The counts keep the protocol of `source`.
    pub(crate) is_opaque: bool,
    pub(crate) lookup: ClaimLookup,
    pub(crate) verdict: EgressVerdict,
    /// What refuses or would refuse the connection. Empty if it is allowed.
    pub(crate) denied_by: String,
    /// The exit that carries the connection.
    pub(crate) via: Option<&'a ServiceKey>,
}

impl OutsideCall<'_> {
    /// The report of an endpoint or a datagram, which have no name.
    pub(crate) fn unnamed(to: SocketAddr, source: ClaimSource, verdict: AddressVerdict<'_>) -> Self {
        let (verdict, denied_by) = match verdict {
            AddressVerdict::Allowed => (EgressVerdict::Allowed, String::new()),
            AddressVerdict::Audited(denial) => (EgressVerdict::Audited, denial.to_string()),
            AddressVerdict::Refused(denial) => (EgressVerdict::Refused, denial.to_string()),
        };
        OutsideCall {
            to,
            claimed_name: None,
            dns_names: &[],
            source,
            is_opaque: false,
            lookup: ClaimLookup::Skipped,
            verdict,
            denied_by,
            via: None,
        }
    }
}

/// What an open connection keeps of its [`OutsideCall`].
#[derive(Debug, Clone)]
pub(crate) struct OutsideTarget {
    edge: OutsideEdge,
    /// It differs from the edge if no rule for the claimed name would allow the connection.
    observed: ObservedCall,
    address: IpAddr,
}

impl From<OutsideCall<'_>> for OutsideTarget {
    fn from(call: OutsideCall<'_>) -> Self {
        let address = call.to.ip().to_canonical();
        let OutsideCall { claimed_name, dns_names, .. } = call;
        let to = EgressDestination { address: Some(address), port: call.to.port(), claimed_name, dns_names };
        let describe = |name: Option<&HostName>, is_tcp: bool| OutsideDestination {
            host: name.map_or(OutsideHost::Address(address), |name| OutsideHost::Name(name.as_str().into())),
            port: to.port,
            protocol: match call.source {
                ClaimSource::Tls | ClaimSource::TlsWithEch if !is_tcp => OutsideProtocol::Tls,
                ClaimSource::Http if !is_tcp => OutsideProtocol::Http,
                ClaimSource::Datagram => OutsideProtocol::Udp,
                _ => OutsideProtocol::Tcp,
            },
        };
        let source = if call.is_opaque { ClaimSource::Opaque } else { call.source };
        let host = ObservedHost::of(&to, source, call.lookup);
        let observed = ObservedCall::Outside(describe(host.name.as_ref(), host.is_tcp), host.caveat);
        let destination = describe(claimed_name.or(dns_names.first()), claimed_name.is_none());
        let edge = OutsideEdge {
            workload: String::new(),
            caller_service: None,
            destination,
            verdict: call.verdict,
            denied_by: truncate_text(&call.denied_by),
            via: call.via.cloned(),
        };
        OutsideTarget { edge, observed, address }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallKey {
    pub(crate) call: ObservedCall,
    /// The address that the agent resolves to a pod. See [`CallRecord::address`].
    pub(crate) pod_address: Option<IpAddr>,
}

/// Distinct calls, each with the dialled address if it is an outside call. Each map has at most `LIMIT`.
#[derive(Debug, Default)]
struct CallQueue<const LIMIT: usize> {
    pending: BTreeMap<CallKey, Option<IpAddr>>,
    /// The calls that were reported in the current repeat interval.
    reported: BTreeMap<CallKey, Option<IpAddr>>,
    has_overflowed: bool,
}

impl<const LIMIT: usize> CallQueue<LIMIT> {
    fn push(&mut self, key: CallKey, dialled: Option<IpAddr>) {
        if self.reported.contains_key(&key) || self.pending.contains_key(&key) {
            return;
        }
        if self.pending.len() < LIMIT {
            self.pending.insert(key, dialled);
        } else {
            self.has_overflowed = true;
        }
    }

    /// Moves as many pending calls into the report as fit.
    fn drain_into(&mut self, report: &mut CallReport, ends_interval: bool) {
        report.has_overflowed |= take(&mut self.has_overflowed);
        if ends_interval {
            self.reported.clear();
        }
        while report.calls.len() < MAX_REPORTED_CALLS
            && let Some((key, dialled)) = self.pending.pop_first()
        {
            report.calls.push(CallRecord::new(key.call.clone(), key.pod_address.or(dialled), Millis(0)));
            if self.reported.len() < LIMIT {
                self.reported.insert(key, dialled);
            }
        }
    }

    fn requeue(&mut self) {
        let room = LIMIT - self.pending.len();
        self.pending.extend(take(&mut self.reported).into_iter().take(room));
    }
}

/// The calls and the counts that await a report. Pure: time is in monotonic milliseconds.
#[derive(Debug, Default)]
pub(crate) struct CallBuffer {
    mesh: CallQueue<MAX_MESH_CALLS>,
    outside: CallQueue<MAX_OTHER_CALLS>,
    plaintext: CallQueue<MAX_OTHER_CALLS>,
    traffic: OutsideTraffic,
    interval_start: u64,
}

impl CallBuffer {
    /// Records an inbound call, or a call to an import or a local Service.
    pub(crate) fn record(&mut self, key: CallKey) {
        match key.call {
            ObservedCall::Inbound { caller: ObservedCaller::Plaintext, .. } => self.plaintext.push(key, None),
            _ => self.mesh.push(key, None),
        }
    }

    /// Records an outside call, and adds to its counts. A connection without a claimed name is observed only once it has carried
    /// data: until then it may be TLS or HTTP, and a suggestion would allow its whole address. UDP is only counted, so that a 0.4 agent
    /// can read the saved calls.
    pub(crate) fn record_outside(
        &mut self,
        target: &OutsideTarget,
        mut counts: OutsideCounts,
        has_data: bool,
    ) {
        let OutsideTarget { edge, observed, address } = target;
        let sum = self.traffic.edges.get_mut(edge);
        if edge.verdict == EgressVerdict::Refused {
            counts = OutsideCounts { connections: counts.connections, ..OutsideCounts::default() };
        } else if has_data
            || matches!(edge.destination.protocol, OutsideProtocol::Tls | OutsideProtocol::Http)
        {
            self.outside.push(CallKey { call: observed.clone(), pod_address: None }, Some(*address));
        }
        // Half of the room is reserved for the destinations that violate a policy.
        let limit = MAX_OUTSIDE_EDGES / if edge.verdict == EgressVerdict::Allowed { 2 } else { 1 };
        if let Some(sum) = sum {
            sum.add(&counts);
        } else if self.traffic.edges.len() < limit {
            self.traffic.edges.insert(edge.clone(), counts);
        } else {
            self.traffic.omitted += counts.connections;
        }
    }

    /// The next report; `None` if there is nothing new.
    pub(crate) fn take_report(&mut self, now: u64) -> Option<CallReport> {
        let ends_interval = now.saturating_sub(self.interval_start) >= REPEAT_INTERVAL_MS;
        if ends_interval {
            self.interval_start = now;
        }
        let mut report = CallReport { outside: self.take_traffic(), ..CallReport::default() };
        self.mesh.drain_into(&mut report, ends_interval);
        self.outside.drain_into(&mut report, ends_interval);
        self.plaintext.drain_into(&mut report, ends_interval);
        (report != CallReport::default()).then_some(report)
    }

    /// Takes the counts, and leaves the calls.
    pub(crate) fn take_traffic(&mut self) -> OutsideTraffic {
        take(&mut self.traffic)
    }

    /// Reports the latest calls again, because the agent may have stopped before it saved them.
    pub(crate) fn requeue(&mut self) {
        self.mesh.requeue();
        self.outside.requeue();
        self.plaintext.requeue();
    }
}
