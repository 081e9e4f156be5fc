//! Conversions of connection stats, which proxies report to their agent and agents to the servers.
//!
//! Receivers keep the stats in memory, so the message, each list and each text have a size limit.

use super::field::{check_max_len, list, name, optional, required, texts, to_list};
use super::{InvalidMessage, Wire, WireEnum, wire_enum};
use crate::summary::v1 as wire;
use prost::Message;
use sealane_core::diagnostics::dependencies::{ConnectionDependency, MAX_CONNECTION_DEPENDENCIES};
use sealane_core::diagnostics::open_connections::{
    MAX_OPEN_CONNECTION_ENTRIES, OpenConnectionKey, OpenConnections, OpenCounts,
};
use sealane_core::diagnostics::requests::RequestSummary;
use sealane_core::diagnostics::route_coverage::{ImporterCoverage, RouteCoverage, RouteGap};
use sealane_core::diagnostics::summary::{
    AgentDisk, CONNECT_LATENCY_BUCKETS_US, CallFailure, CallFailureReason, ClusterHealthSummary,
    ConnectionSide, MAX_SUMMARY_BYTES, MAX_SUMMARY_TEXT_BYTES, ProxyFault, ProxyFaultKind, ProxyRole,
    ProxyStatsReport, ProxySummary, SidecarFault, SidecarFaultKind, TrafficStats, UndeclaredHttpPort,
    UnknownServiceLookup,
};
use sealane_core::name::ClusterName;
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;

/// The maximum size of one proxy's report.
const MAX_PROXY_STATS_BYTES: usize = 512 * 1024;
/// The maximum number of entries in each list of a summary or a proxy's stats report.
const MAX_LIST_ENTRIES: usize = 1_000;

wire_enum!(ProxyRole, wire::ProxyRole, [Sidecar, Gateway, Node, Ingress]);
wire_enum!(
    SidecarFaultKind,
    wire::SidecarFaultKind,
    [
        Missing,
        Bypassed,
        Disconnected,
        WorkerMissing,
        WorkerDisconnected,
        StartsUncaptured,
        InvalidAnnotation,
        WorkerDegraded
    ]
);
wire_enum!(
    RouteGap,
    wire::RouteGap,
    [CallersWithoutProxy, Overridden, NotReported, NotApplied, OutdatedProxies, OutdatedAgent]
);
wire_enum!(ProxyFaultKind, wire::ProxyFaultKind, [Unresponsive, Limit, Restarting, WrongPort, Bypassed]);
wire_enum!(ConnectionSide, wire::Side, [Calling, Called]);
wire_enum!(
    CallFailureReason,
    wire::Reason,
    [
        ApplicationRefused = ApplicationRefused,
        ApplicationHangs = ApplicationHangs,
        NoHealthyUpstream = NowhereToGo,
        UpstreamUnreachable = PlaceUnreachable,
        PeerRefused = FarEnd,
        NotAllowed = NotAllowed,
        Certificate = Certificate,
        Broken = Broken,
        OwnLimit = OwnLimit,
    ]
);

impl Wire for ClusterHealthSummary {
    type Message = wire::Summary;

    fn to_wire(&self) -> wire::Summary {
        wire::Summary {
            now_ms: self.now.0,
            version: self.version.clone(),
            proxies: to_list(&self.proxies),
            more_proxies: self.more_proxies,
            more_foreign: self.more_foreign,
            failures: to_list(&self.failures),
            traffic: to_list(&self.traffic),
            unread: to_list(&self.invalid_objects),
            config_findings: to_list(&self.config_findings),
            more_config_findings: self.more_config_findings,
            unknown: to_list(&self.unknown_services),
            pod_ranges: texts(&self.pod_ranges),
            sidecar_faults: to_list(&self.sidecar_faults),
            undeclared_http: to_list(&self.undeclared_http),
            requests: to_optional(&self.requests),
            recent_requests: self.recent_requests.as_ref().map(Wire::to_wire),
            connection_dependencies: to_list(&self.connection_dependencies),
            outside: self.outside.as_ref().map(Wire::to_wire),
            open_connections: self.open_connections.as_ref().map(Wire::to_wire),
            data_path: self.data_path.as_ref().map(Wire::to_wire),
            agent_errors: self.agent_errors.clone(),
            agent_disks: to_list(&self.agent_disks),
            dns_zone_error: self.dns_zone_error.clone(),
            foreign: to_list(&self.foreign),
            access: self.access.as_ref().map(Wire::to_wire),
            capabilities: self.capabilities.as_ref().map(Wire::to_wire),
            route_coverage: self
                .route_coverage
                .as_ref()
                .map(|all| wire::RouteCoverageList { services: to_list(all) }),
        }
    }

    fn from_wire(mut m: wire::Summary) -> Result<Self, InvalidMessage> {
        let requests = optional(m.requests.take(), "requests")?.unwrap_or_default();
        let recent_requests = optional(m.recent_requests.take(), "recent_requests")?;
        let outside = optional(m.outside.take(), "outside")?;
        let access = optional(m.access.take(), "access")?;
        let capabilities = optional(m.capabilities.take(), "capabilities")?;
        let open_connections = optional(m.open_connections.take(), "open_connections")?;
        let data_path = optional(m.data_path.take(), "data_path")?;
        let dependencies = std::mem::take(&mut m.connection_dependencies);
        check_max_len(&dependencies, MAX_CONNECTION_DEPENDENCIES, "connection_dependencies")?;
        check_encoded_size(&m, MAX_SUMMARY_BYTES)?;
        m.proxies.retain(|proxy| wire::ProxyRole::try_from(proxy.role).is_ok());
        m.failures.retain(is_known);
        m.traffic.retain(|traffic| has_side(traffic.side));
        m.sidecar_faults.retain(|fault| wire::SidecarFaultKind::try_from(fault.kind).is_ok());
        m.foreign.retain(|report| {
            wire::ForeignKind::try_from(report.kind).is_ok()
                && wire::ForeignHealth::try_from(report.health).is_ok()
        });
        check_max_len(&m.agent_disks, MAX_LIST_ENTRIES, "agent_disks")?;
        check_max_len(&m.foreign, MAX_LIST_ENTRIES, "foreign")?;
        check_max_len(&m.proxies, MAX_LIST_ENTRIES, "proxies")?;
        check_max_len(&m.failures, MAX_LIST_ENTRIES, "failures")?;
        check_max_len(&m.traffic, MAX_LIST_ENTRIES, "traffic")?;
        check_max_len(&m.unread, MAX_LIST_ENTRIES, "unread")?;
        check_max_len(&m.config_findings, MAX_LIST_ENTRIES, "config_findings")?;
        check_max_len(&m.unknown, MAX_LIST_ENTRIES, "unknown")?;
        check_max_len(&m.pod_ranges, MAX_LIST_ENTRIES, "pod_ranges")?;
        check_max_len(&m.sidecar_faults, MAX_LIST_ENTRIES, "sidecar_faults")?;
        check_max_len(&m.undeclared_http, MAX_LIST_ENTRIES, "undeclared_http")?;
        Ok(ClusterHealthSummary {
            now: Millis(m.now_ms),
            version: text(m.version, "version")?,
            proxies: list(m.proxies, "proxies")?,
            more_proxies: m.more_proxies,
            more_foreign: m.more_foreign,
            failures: list(m.failures, "failures")?,
            traffic: list(m.traffic, "traffic")?,
            invalid_objects: list(m.unread, "unread")?,
            config_findings: list(m.config_findings, "config_findings")?,
            more_config_findings: m.more_config_findings,
            unknown_services: list(m.unknown, "unknown")?,
            pod_ranges: ranges(m.pod_ranges, "pod_ranges")?,
            sidecar_faults: list(m.sidecar_faults, "sidecar_faults")?,
            undeclared_http: list(m.undeclared_http, "undeclared_http")?,
            foreign: list(m.foreign, "foreign")?,
            requests,
            recent_requests,
            outside,
            access,
            capabilities,
            open_connections,
            data_path,
            connection_dependencies: list(dependencies, "connection_dependencies")?,
            agent_disks: list(m.agent_disks, "agent_disks")?,
            dns_zone_error: m.dns_zone_error.map(|error| text(error, "dns_zone_error")).transpose()?,
            agent_errors: m
                .agent_errors
                .into_iter()
                .map(|error| text(error, "agent_errors"))
                .collect::<Result<_, _>>()?,
            route_coverage: m.route_coverage.map(|all| list(all.services, "route_coverage")).transpose()?,
        })
    }
}

impl Wire for OpenConnections {
    type Message = wire::OpenConnections;

    fn to_wire(&self) -> wire::OpenConnections {
        let entries = self.entries.iter().map(|(key, counts)| wire::OpenConnectionCount {
            service: Some(key.service.to_wire()),
            side: key.side.to_number(),
            cluster: key.cluster.to_string(),
            open: counts.open,
            recent_requests: counts.recent_requests,
        });
        wire::OpenConnections {
            entries: entries.collect(),
            omitted: self.omitted,
            unreported_proxies: self.unreported_proxies,
        }
    }

    fn from_wire(m: wire::OpenConnections) -> Result<Self, InvalidMessage> {
        let wire::OpenConnections { entries, omitted, unreported_proxies } = m;
        check_max_len(&entries, MAX_OPEN_CONNECTION_ENTRIES, "entries")?;
        let mut all = OpenConnections { omitted, unreported_proxies, ..OpenConnections::default() };
        for entry in entries.into_iter().filter(|entry| has_side(entry.side)) {
            let key = OpenConnectionKey {
                service: required(entry.service, "entries.service")?,
                side: ConnectionSide::from_number(entry.side, "entries.side")?,
                cluster: name(&entry.cluster, "entries.cluster")?,
            };
            all.record(key, OpenCounts { open: entry.open, recent_requests: entry.recent_requests });
        }
        Ok(all)
    }
}

impl Wire for AgentDisk {
    type Message = wire::AgentDisk;

    fn to_wire(&self) -> wire::AgentDisk {
        let AgentDisk { replica, free_bytes, size_bytes, write_error } = self.clone();
        wire::AgentDisk { replica, free_bytes, size_bytes, write_error }
    }

    fn from_wire(m: wire::AgentDisk) -> Result<Self, InvalidMessage> {
        Ok(AgentDisk {
            replica: text(m.replica, "replica")?,
            free_bytes: m.free_bytes,
            size_bytes: m.size_bytes,
            write_error: m.write_error.map(|error| text(error, "write_error")).transpose()?,
        })
    }
}

impl Wire for RouteCoverage {
    type Message = wire::RouteCoverage;

    fn to_wire(&self) -> wire::RouteCoverage {
        let gaps = self.gaps.iter().map(|gap| gap.to_number()).collect();
        wire::RouteCoverage { service: Some(self.service.to_wire()), gaps }
    }

    fn from_wire(m: wire::RouteCoverage) -> Result<Self, InvalidMessage> {
        Ok(RouteCoverage {
            service: required(m.service, "service")?,
            gaps: m.gaps.into_iter().map(route_gap).collect(),
        })
    }
}

impl Wire for ConnectionDependency {
    type Message = wire::ConnectionDependency;

    fn to_wire(&self) -> wire::ConnectionDependency {
        wire::ConnectionDependency {
            caller: Some(self.caller.to_wire()),
            service: Some(self.service.to_wire()),
            failures: self.failures,
        }
    }

    fn from_wire(m: wire::ConnectionDependency) -> Result<Self, InvalidMessage> {
        Ok(ConnectionDependency {
            caller: required(m.caller, "caller")?,
            service: required(m.service, "service")?,
            failures: m.failures,
        })
    }
}

impl Wire for ImporterCoverage {
    type Message = wire::ImporterCoverage;

    fn to_wire(&self) -> wire::ImporterCoverage {
        wire::ImporterCoverage {
            service: Some(self.service.to_wire()),
            worst: self.worst.map(WireEnum::to_number),
            message: self.message.clone(),
        }
    }

    fn from_wire(m: wire::ImporterCoverage) -> Result<Self, InvalidMessage> {
        let service = required(m.service, "service")?;
        Ok(ImporterCoverage { service, worst: m.worst.map(route_gap), message: m.message })
    }
}

/// A gap that only a newer version knows still means that the objects do not fully apply.
fn route_gap(number: i32) -> RouteGap {
    RouteGap::from_number(number, "gap").unwrap_or(RouteGap::NotApplied)
}

impl Wire for ProxyStatsReport {
    type Message = wire::Experience;

    fn to_wire(&self) -> wire::Experience {
        wire::Experience {
            failures: to_list(&self.failures),
            traffic: to_list(&self.traffic),
            not_after_ms: self.not_after.0,
            version: self.version.clone(),
            requests: to_optional(&self.requests),
            limit: self.limit.clone(),
            open_connections: self.open_connections.as_ref().map(Wire::to_wire),
            data_path: self.data_path.as_ref().map(Wire::to_wire),
            refusal: self.refusal.clone(),
        }
    }

    fn from_wire(mut m: wire::Experience) -> Result<Self, InvalidMessage> {
        let requests = optional(m.requests.take(), "requests")?.unwrap_or_default();
        let open_connections = optional(m.open_connections.take(), "open_connections")?;
        let data_path = optional(m.data_path.take(), "data_path")?;
        check_encoded_size(&m, MAX_PROXY_STATS_BYTES)?;
        m.failures.retain(is_known);
        m.traffic.retain(|traffic| has_side(traffic.side));
        check_max_len(&m.failures, MAX_LIST_ENTRIES, "failures")?;
        check_max_len(&m.traffic, MAX_LIST_ENTRIES, "traffic")?;
        Ok(ProxyStatsReport {
            failures: list(m.failures, "failures")?,
            traffic: list(m.traffic, "traffic")?,
            not_after: Millis(m.not_after_ms),
            version: text(m.version, "version")?,
            requests,
            limit: text(m.limit, "limit")?,
            open_connections,
            data_path,
            refusal: text(m.refusal, "refusal")?,
        })
    }
}

impl Wire for ProxyFault {
    type Message = wire::ProxyFault;

    fn to_wire(&self) -> wire::ProxyFault {
        wire::ProxyFault {
            kind: self.kind.to_number(),
            message: self.message.clone(),
            address: self.address.clone(),
        }
    }

    fn from_wire(m: wire::ProxyFault) -> Result<Self, InvalidMessage> {
        Ok(ProxyFault {
            kind: ProxyFaultKind::from_number(m.kind, "kind")?,
            message: text(m.message, "message")?,
            address: text(m.address, "address")?,
        })
    }
}

fn to_optional(requests: &RequestSummary) -> Option<wire::Requests> {
    (*requests != RequestSummary::default()).then(|| requests.to_wire())
}

impl Wire for ProxySummary {
    type Message = wire::Proxy;

    fn to_wire(&self) -> wire::Proxy {
        wire::Proxy {
            role: self.role.to_number(),
            pod: self.pod.clone(),
            version: self.version.clone(),
            lost_ms: self.disconnected_ms,
            revision: Some(self.revision.to_wire()),
            behind: self.behind,
            not_after_ms: self.not_after.0,
            error: self.error.clone(),
            fault: self.fault.as_ref().map(Wire::to_wire),
            listen_port: self.listen_port.into(),
            refusal: self.refusal.clone(),
        }
    }

    fn from_wire(m: wire::Proxy) -> Result<Self, InvalidMessage> {
        Ok(ProxySummary {
            role: ProxyRole::from_number(m.role, "role")?,
            pod: text(m.pod, "pod")?,
            version: text(m.version, "version")?,
            disconnected_ms: m.lost_ms,
            fault: optional(
                m.fault.filter(|fault| wire::ProxyFaultKind::try_from(fault.kind).is_ok()),
                "fault",
            )?,
            revision: required(m.revision, "revision")?,
            behind: m.behind,
            not_after: Millis(m.not_after_ms),
            error: text(m.error, "error")?,
            listen_port: m
                .listen_port
                .try_into()
                .map_err(|_| InvalidMessage::new("listen_port", "is no port"))?,
            refusal: text(m.refusal, "refusal")?,
        })
    }
}

impl Wire for CallFailure {
    type Message = wire::Failure;

    fn to_wire(&self) -> wire::Failure {
        wire::Failure {
            service: Some(self.service.to_wire()),
            side: self.side.to_number(),
            cluster: to_cluster(self.cluster.as_ref()),
            reason: self.reason.to_number(),
            place: self.address.clone(),
            said: self.message.clone(),
            count: self.count,
            last_ms: self.last_ms,
            first_ms: self.first_ms,
        }
    }

    fn from_wire(m: wire::Failure) -> Result<Self, InvalidMessage> {
        Ok(CallFailure {
            service: required(m.service, "service")?,
            side: ConnectionSide::from_number(m.side, "side")?,
            cluster: cluster(&m.cluster)?,
            reason: CallFailureReason::from_number(m.reason, "reason")?,
            address: text(m.place, "place")?,
            message: text(m.said, "said")?,
            count: m.count,
            last_ms: m.last_ms,
            first_ms: m.first_ms,
        })
    }
}

impl Wire for TrafficStats {
    type Message = wire::Traffic;

    fn to_wire(&self) -> wire::Traffic {
        wire::Traffic {
            service: self.service.as_ref().map(Wire::to_wire),
            side: self.side.to_number(),
            cluster: to_cluster(self.cluster.as_ref()),
            connections: self.connections,
            failures: self.failures,
            sent: self.sent,
            received: self.received,
            waited: self.connect_latency.to_vec(),
        }
    }

    fn from_wire(m: wire::Traffic) -> Result<Self, InvalidMessage> {
        let counts = m.waited.len();
        let rule = || format!("must have {} counts, not {counts}", CONNECT_LATENCY_BUCKETS_US.len() + 1);
        Ok(TrafficStats {
            service: optional(m.service, "service")?,
            side: ConnectionSide::from_number(m.side, "side")?,
            cluster: cluster(&m.cluster)?,
            connections: m.connections,
            failures: m.failures,
            sent: m.sent,
            received: m.received,
            connect_latency: m.waited.try_into().map_err(|_| InvalidMessage::new("waited", rule()))?,
        })
    }
}

impl Wire for SidecarFault {
    type Message = wire::SidecarFault;

    fn to_wire(&self) -> wire::SidecarFault {
        wire::SidecarFault { pod: self.pod.clone(), kind: self.kind.to_number(), reason: self.reason.clone() }
    }

    fn from_wire(m: wire::SidecarFault) -> Result<Self, InvalidMessage> {
        Ok(SidecarFault {
            pod: text(m.pod, "pod")?,
            kind: SidecarFaultKind::from_number(m.kind, "kind")?,
            reason: text(m.reason, "reason")?,
        })
    }
}

impl Wire for UndeclaredHttpPort {
    type Message = wire::UndeclaredHttp;

    fn to_wire(&self) -> wire::UndeclaredHttp {
        let service = Some(self.service.to_wire());
        wire::UndeclaredHttp { service, port: self.port.into(), http2: self.http2, local: self.local }
    }

    fn from_wire(m: wire::UndeclaredHttp) -> Result<Self, InvalidMessage> {
        Ok(UndeclaredHttpPort {
            service: required(m.service, "service")?,
            port: super::field::port(m.port, "port")?,
            http2: m.http2,
            local: m.local,
        })
    }
}

impl Wire for UnknownServiceLookup {
    type Message = wire::Unknown;

    fn to_wire(&self) -> wire::Unknown {
        wire::Unknown { service: Some(self.service.to_wire()), count: self.count, last_ms: self.last_ms }
    }

    fn from_wire(m: wire::Unknown) -> Result<Self, InvalidMessage> {
        Ok(UnknownServiceLookup {
            service: required(m.service, "service")?,
            count: m.count,
            last_ms: m.last_ms,
        })
    }
}

/// Whether this version knows the failure's reason and side. Unknown entries from a newer version are skipped, and the rest
/// of the report is used.
fn is_known(failure: &wire::Failure) -> bool {
    wire::Reason::try_from(failure.reason).is_ok() && has_side(failure.side)
}

fn has_side(side: i32) -> bool {
    wire::Side::try_from(side).is_ok()
}

fn to_cluster(cluster: Option<&ClusterName>) -> String {
    cluster.map(ToString::to_string).unwrap_or_default()
}

fn cluster(text: &str) -> Result<Option<ClusterName>, InvalidMessage> {
    (!text.is_empty()).then(|| name(text, "cluster")).transpose()
}

fn ranges(raw: Vec<String>, field: &str) -> Result<Vec<Cidr>, InvalidMessage> {
    let range = |(at, range): (usize, String)| {
        let field = format!("{field}[{at}]");
        text(range, &field)?.parse::<Cidr>().map_err(|rule| InvalidMessage::new(&field, rule))
    };
    raw.into_iter().enumerate().map(range).collect()
}

fn check_encoded_size(message: &impl Message, max_bytes: usize) -> Result<(), InvalidMessage> {
    match message.encoded_len() {
        length if length > max_bytes => {
            Err(InvalidMessage::new("", format!("has {length} bytes, more than {max_bytes}")))
        }
        _ => Ok(()),
    }
}

pub(super) fn text(text: String, field: &str) -> Result<String, InvalidMessage> {
    match text.len() {
        length if length > MAX_SUMMARY_TEXT_BYTES => {
            Err(InvalidMessage::new(field, format!("has {length} bytes, more than {MAX_SUMMARY_TEXT_BYTES}")))
        }
        _ => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::report::{ObjectReport, ReportText};
    use sealane_core::diagnostics::summary::truncate_text;
    use sealane_core::name::ServiceKey;

    fn refused(summary: &ClusterHealthSummary) -> String {
        ClusterHealthSummary::decode(&summary.encode()).unwrap_err().to_string()
    }

    fn unread(length: usize) -> ObjectReport {
        ObjectReport::from_text(ReportText {
            is_superseded: false,
            subject: "web.yaml".to_owned(),
            why: "x".repeat(length),
        })
    }

    #[test]
    fn oversized_summary_is_rejected_with_the_reason() {
        let mut long =
            ClusterHealthSummary { invalid_objects: vec![unread(500); 2], ..Default::default() }.to_wire();
        long.unread[1].why.push('x');
        let error = ClusterHealthSummary::from_wire(long).unwrap_err();
        assert_eq!(error.to_string(), "unread[1].why: has 501 bytes, more than 500");
        let whole = ClusterHealthSummary {
            invalid_objects: vec![unread(500); 200],
            ..ClusterHealthSummary::default()
        };
        assert!(refused(&whole).ends_with(" bytes, more than 65536"), "{}", refused(&whole));
        let many = ClusterHealthSummary {
            invalid_objects: vec![unread(1); 1_001],
            ..ClusterHealthSummary::default()
        };
        assert_eq!(refused(&many), "unread: has 1001 entries, more than 1000");
        let cut = truncate_text(&"é".repeat(300));
        assert_eq!((cut.len(), cut.chars().count()), (500, 250));
        assert_eq!(truncate_text(&format!("x{}", "é".repeat(300))).len(), 499, "no character is halved");
    }

    #[test]
    fn unknown_enum_values_skip_only_their_entry() {
        let (reason, side) = (wire::Reason::Broken as i32, 99);
        let failures = vec![
            wire::Failure { reason: 99, ..wire::Failure::default() },
            wire::Failure { reason, side, ..wire::Failure::default() },
        ];
        let traffic = vec![wire::Traffic { side, ..wire::Traffic::default() }];
        let experience = wire::Experience {
            failures: failures.clone(),
            traffic: traffic.clone(),
            not_after_ms: 7,
            ..wire::Experience::default()
        };
        let report = ProxyStatsReport::from_wire(experience).unwrap();
        assert_eq!((report.failures.len(), report.traffic.len(), report.not_after), (0, 0, Millis(7)));
        let proxies = vec![wire::Proxy { role: 99, ..wire::Proxy::default() }];
        let message =
            wire::Summary { proxies, failures, traffic, more_proxies: 3, ..wire::Summary::default() };
        assert_eq!(
            ClusterHealthSummary::from_wire(message),
            Ok(ClusterHealthSummary { more_proxies: 3, ..ClusterHealthSummary::default() })
        );
    }

    #[test]
    fn pod_ranges_round_trip_and_are_optional() {
        let pod_ranges = ["10.244.0.0/16", "fd00:1::/64"].map(|range| range.parse().unwrap()).to_vec();
        let summary = ClusterHealthSummary { pod_ranges, ..ClusterHealthSummary::default() };
        assert_eq!(summary.to_wire().pod_ranges, ["10.244.0.0/16", "fd00:1::/64"]);
        assert_eq!(ClusterHealthSummary::decode(&summary.encode()).as_ref(), Ok(&summary));
        let older = wire::Summary { version: "0.1.0".to_owned(), ..wire::Summary::default() };
        assert!(ClusterHealthSummary::from_wire(older).unwrap().pod_ranges.is_empty());
        let pod_ranges = vec!["10.0.0.0/8".to_owned(), "10.0.0.0/33".to_owned()];
        let wrong = wire::Summary { pod_ranges, ..wire::Summary::default() };
        let error = ClusterHealthSummary::from_wire(wrong).unwrap_err().to_string();
        assert_eq!(error, "pod_ranges[1]: \"10.0.0.0/33\" is not an address range such as 10.0.0.0/8");
    }

    #[test]
    fn latency_histogram_has_all_buckets_and_overflow() {
        let service = ServiceKey::parse("shop/cart").unwrap();
        let traffic = TrafficStats {
            service: Some(service),
            side: ConnectionSide::Calling,
            cluster: None,
            connections: 1,
            failures: 0,
            sent: 2,
            received: 3,
            connect_latency: [0; CONNECT_LATENCY_BUCKETS_US.len() + 1],
        };
        let short = wire::Traffic { waited: vec![0; 3], ..traffic.to_wire() };
        assert_eq!(
            TrafficStats::from_wire(short).unwrap_err().to_string(),
            "waited: must have 18 counts, not 3"
        );
        assert_eq!(TrafficStats::decode(&traffic.encode()), Ok(traffic));
    }
}
