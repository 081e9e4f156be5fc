//! Proptest strategies for connection stats.

use super::{label, millis, revision, service, text};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use sealane_core::diagnostics::access_digest::{AccessDigest, AccessSummary, ExportAccess, RuleDigests};
use sealane_core::diagnostics::capabilities::{CapabilityReport, OutdatedProxies, ProxyCapability};
use sealane_core::diagnostics::data_path::{
    AddressFaults, ConnectionCounts, ConnectionEdge, ContainerExit, ContainerRestarts, DataPathReport,
    Displacement, DisplacementReason, EdgeProtocol, ErrorReply, FaultsByAddress, LinkStats, LoadLimit,
    PeerRefusal, PeerRefusalReason, ProxyLag,
};
use sealane_core::diagnostics::dependencies::ConnectionDependency;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
use sealane_core::diagnostics::open_connections::{OpenConnectionKey, OpenConnections, OpenCounts};
use sealane_core::diagnostics::outside::{
    EgressVerdict, OutsideCounts, OutsideDestination, OutsideEdge, OutsideHost, OutsideProtocol,
    OutsideTraffic,
};
use sealane_core::diagnostics::report::{ObjectReport, ReportText};
use sealane_core::diagnostics::requests::{
    EjectedTarget, Ejection, FailureOnset, PodRequests, ProxyErrorCause, ProxyErrorCount, ReportedDenial,
    RequestCounts, RequestEdge, RequestOutcome, RequestSummary, ResponseStatus,
};
use sealane_core::diagnostics::route_coverage::{RouteCoverage, RouteGap};
use sealane_core::diagnostics::summary::{AgentDisk, ProxyFault, ProxyFaultKind};
use sealane_core::diagnostics::summary::{
    CONNECT_LATENCY_BUCKETS_US, CallFailure, CallFailureReason, ClusterHealthSummary, ConnectionSide,
    ProxyRole, ProxyStatsReport, ProxySummary, SidecarFault, SidecarFaultKind, TrafficStats,
    UndeclaredHttpPort, UnknownServiceLookup,
};
use sealane_core::net::cidr::Cidr;
use std::net::IpAddr;

fn side() -> impl Strategy<Value = ConnectionSide> {
    select(vec![ConnectionSide::Calling, ConnectionSide::Called])
}

fn proxy() -> impl Strategy<Value = ProxySummary> {
    let role = select(vec![ProxyRole::Sidecar, ProxyRole::Gateway, ProxyRole::Node, ProxyRole::Ingress]);
    let lost = option::of(any::<u64>());
    let kind = select(vec![
        ProxyFaultKind::Unresponsive,
        ProxyFaultKind::Limit,
        ProxyFaultKind::Restarting,
        ProxyFaultKind::WrongPort,
        ProxyFaultKind::Bypassed,
    ]);
    let fault =
        (kind, text(), text()).prop_map(|(kind, message, address)| ProxyFault { kind, message, address });
    (
        role,
        (text(), text(), text(), text()),
        any::<u16>(),
        lost,
        revision(),
        any::<bool>(),
        millis(),
        option::of(fault),
    )
        .prop_map(
            |(
                role,
                (pod, version, error, refusal),
                listen_port,
                disconnected_ms,
                revision,
                behind,
                not_after,
                fault,
            )| ProxySummary {
                fault,
                listen_port,
                refusal,
                role,
                pod,
                version,
                disconnected_ms,
                revision,
                behind,
                not_after,
                error,
            },
        )
}

fn failure() -> impl Strategy<Value = CallFailure> {
    let reasons = vec![
        CallFailureReason::ApplicationRefused,
        CallFailureReason::ApplicationHangs,
        CallFailureReason::NoHealthyUpstream,
        CallFailureReason::UpstreamUnreachable,
        CallFailureReason::PeerRefused,
        CallFailureReason::NotAllowed,
        CallFailureReason::Certificate,
        CallFailureReason::Broken,
        CallFailureReason::OwnLimit,
    ];
    let times = any::<(u64, u64, u64)>();
    (service(), side(), option::of(label()), select(reasons), (text(), text()), times).prop_map(
        |(service, side, cluster, reason, (address, message), (count, last_ms, first_ms))| CallFailure {
            service,
            side,
            cluster,
            reason,
            address,
            message,
            count,
            last_ms,
            first_ms,
        },
    )
}

fn traffic() -> impl Strategy<Value = TrafficStats> {
    let counts = (any::<(u64, u64, u64, u64)>(), any::<[u64; CONNECT_LATENCY_BUCKETS_US.len() + 1]>());
    (option::of(service()), side(), option::of(label()), counts).prop_map(
        |(service, side, cluster, ((connections, failures, sent, received), connect_latency))| TrafficStats {
            service,
            side,
            cluster,
            connections,
            failures,
            sent,
            received,
            connect_latency,
        },
    )
}

fn unread() -> impl Strategy<Value = ObjectReport> {
    (any::<bool>(), text(), text()).prop_map(|(is_superseded, subject, why)| {
        ObjectReport::from_text(ReportText { is_superseded, subject, why })
    })
}

fn unknown() -> impl Strategy<Value = UnknownServiceLookup> {
    let counts = any::<(u64, u64)>();
    (service(), counts).prop_map(|(service, (count, last_ms))| UnknownServiceLookup {
        service,
        count,
        last_ms,
    })
}

fn foreign_report() -> impl Strategy<Value = ForeignReport> {
    use ForeignHealth::{Degraded, NotAccepted, Ready, Untrusted};
    let kind = select(vec![ForeignKind::Mesh, ForeignKind::Service, ForeignKind::Export]);
    (kind, service(), option::of(label()), select(vec![Ready, Degraded, Untrusted, NotAccepted]), text())
        .prop_map(|(kind, object, mesh, health, message)| ForeignReport {
            kind,
            object,
            mesh,
            health,
            message,
        })
}

fn sidecar_fault() -> impl Strategy<Value = SidecarFault> {
    let kinds = vec![
        SidecarFaultKind::Missing,
        SidecarFaultKind::Bypassed,
        SidecarFaultKind::Disconnected,
        SidecarFaultKind::WorkerMissing,
        SidecarFaultKind::WorkerDisconnected,
        SidecarFaultKind::StartsUncaptured,
        SidecarFaultKind::InvalidAnnotation,
        SidecarFaultKind::WorkerDegraded,
    ];
    (text(), select(kinds), text()).prop_map(|(pod, kind, reason)| SidecarFault { pod, kind, reason })
}

fn agent_disk() -> impl Strategy<Value = AgentDisk> {
    (text(), any::<u64>(), any::<u64>(), proptest::option::of(text())).prop_map(
        |(replica, free_bytes, size_bytes, write_error)| AgentDisk {
            replica,
            free_bytes,
            size_bytes,
            write_error,
        },
    )
}

fn undeclared_http() -> impl Strategy<Value = UndeclaredHttpPort> {
    (service(), 1..=u16::MAX, any::<(bool, bool)>())
        .prop_map(|(service, port, (http2, local))| UndeclaredHttpPort { service, port, http2, local })
}

fn config_finding() -> impl Strategy<Value = ConfigFinding> {
    let kind = select(vec![FindingKind::Shadowed, FindingKind::UnknownCluster, FindingKind::Other]);
    let texts = (text(), text(), text(), text(), text());
    (kind, texts, option::of(service()), option::of(label())).prop_map(
        |(kind, (object, field, cause, effect, name), service, owner)| ConfigFinding {
            kind,
            object,
            field,
            cause,
            effect,
            name,
            service,
            owner,
        },
    )
}

fn route_coverage() -> impl Strategy<Value = RouteCoverage> {
    let gaps = vec![RouteGap::CallersWithoutProxy, RouteGap::Overridden, RouteGap::OutdatedProxies];
    (service(), vec(select(gaps), 0..3))
        .prop_map(|(service, gaps)| RouteCoverage { service, gaps: gaps.into_iter().collect() })
}

fn request_edge() -> impl Strategy<Value = RequestEdge> {
    (side(), (service(), service(), proptest::option::of(service())), (text(), text(), text()), any::<bool>())
        .prop_map(
            |(side, (service, backend, caller_service), (route, workload, peer_workload), is_encrypted)| {
                let peer_cluster = "west".parse().ok().filter(|_| is_encrypted);
                RequestEdge {
                    side,
                    service,
                    backend,
                    route,
                    workload,
                    caller_service,
                    peer_cluster,
                    peer_workload,
                    is_encrypted,
                }
            },
        )
}

fn request_counts() -> impl Strategy<Value = RequestCounts> {
    use RequestOutcome::{Cancelled, Failure, Refused, Success};
    let status = (
        select(vec![0u16, 200, 404, 999]),
        any::<Option<u8>>(),
        select(vec![Success, Failure, Refused, Cancelled]),
    )
        .prop_map(|(http, grpc, outcome)| ResponseStatus { http, grpc, outcome });
    (vec((status, any::<u64>()), 0..4), any::<(u64, [u64; 16])>()).prop_map(
        |(statuses, (retries, latency))| {
            let mut counts = RequestCounts { retries, latency, ..RequestCounts::default() };
            statuses.into_iter().for_each(|(status, count)| counts.record_many(status, count));
            counts
        },
    )
}

fn requests() -> impl Strategy<Value = RequestSummary> {
    let pod = (service(), text(), any::<Option<IpAddr>>(), request_counts()).prop_map(
        |(service, pod, address, counts)| PodRequests {
            onset: address.map(|_| FailureOnset {
                age_ms: counts.retries,
                finished: counts.requests,
                failures: counts.failures,
            }),
            service,
            pod,
            address,
            counts,
        },
    );
    let cause = select(vec![ProxyErrorCause::Denied, ProxyErrorCause::Timeout]);
    let denial =
        (text(), option::of(service())).prop_map(|(code, authorizer)| ReportedDenial { code, authorizer });
    let error = (request_edge(), cause, (text(), text(), text()), any::<u64>(), option::of(denial)).prop_map(
        |(edge, cause, (object, message, request), count, denial)| ProxyErrorCount {
            edge,
            cause,
            object,
            message,
            request,
            count,
            denial,
        },
    );
    let ejection =
        (service(), any::<(Option<IpAddr>, u32)>()).prop_map(|(service, (address, proxies))| Ejection {
            service,
            cluster: "west".parse().expect("the name is valid"),
            target: address.map_or(EjectedTarget::Cluster, EjectedTarget::Address),
            proxies,
        });
    let edges = vec((request_edge(), request_counts()), 0..3);
    (any::<(u64, u64)>(), edges, vec(pod, 0..3), vec(error, 0..3), vec(ejection, 0..3)).prop_map(
        |((period_ms, omitted), edges, pods, proxy_errors, ejections)| RequestSummary {
            period_ms,
            edges,
            omitted,
            pods,
            proxy_errors,
            ejections,
            routing_objects: Vec::new(),
        },
    )
}

fn range() -> impl Strategy<Value = Cidr> {
    (any::<IpAddr>(), 0u8..=32).prop_map(|(ip, bits)| {
        format!("{ip}/{bits}").parse::<Cidr>().expect("the prefix length is valid for both IP families")
    })
}

/// An agent's summary of its cluster.
pub fn summary() -> impl Strategy<Value = ClusterHealthSummary> {
    let lists = (
        vec(failure(), 0..3),
        vec(traffic(), 0..3),
        vec(unread(), 0..3),
        vec(unknown(), 0..3),
        vec(config_finding(), 0..3),
    );
    let proxies = (vec(proxy(), 0..3), any::<u32>());
    (
        millis(),
        text(),
        proxies,
        lists,
        vec(range(), 0..3),
        vec(sidecar_fault(), 0..3),
        vec(undeclared_http(), 0..3),
        proptest::option::of(vec(route_coverage(), 0..3)),
        (requests(), vec(text(), 0..2), vec(foreign_report(), 0..3), vec(agent_disk(), 0..3)),
    )
        .prop_map(
            |(
                now,
                version,
                (proxies, more_proxies),
                (failures, traffic, invalid_objects, unknown_services, config_findings),
                pod_ranges,
                sidecar_faults,
                undeclared_http,
                route_coverage,
                (requests, agent_errors, foreign, agent_disks),
            )| ClusterHealthSummary {
                recent_requests: (more_proxies % 2 == 0).then(|| requests.clone()),
                connection_dependencies: dependencies_of(&requests),
                open_connections: open_connections_of(&traffic),
                data_path: data_path_of(&requests),
                access: (more_proxies % 2 == 1).then(|| access_of(&traffic)),
                capabilities: (more_proxies % 3 != 1).then(|| capabilities_of(&proxies, &traffic)),
                outside: (more_proxies % 3 != 0).then(|| outside_of(&requests)),
                requests,
                dns_zone_error: agent_errors.first().cloned(),
                agent_errors,
                agent_disks,
                foreign,
                now,
                version,
                proxies,
                more_proxies,
                more_foreign: more_proxies / 2,
                failures,
                traffic,
                invalid_objects,
                config_findings,
                more_config_findings: more_proxies / 3,
                unknown_services,
                pod_ranges,
                sidecar_faults,
                undeclared_http,
                route_coverage,
            },
        )
}

fn open_connections_of(traffic: &[TrafficStats]) -> Option<OpenConnections> {
    let omitted = traffic.first()?.sent;
    let mut all = OpenConnections { omitted, unreported_proxies: 2, ..OpenConnections::default() };
    for stats in traffic {
        if let Some((service, cluster)) = stats.service.clone().zip(stats.cluster.clone()) {
            let counts = OpenCounts { open: stats.connections, recent_requests: stats.failures };
            all.record(OpenConnectionKey { service, side: stats.side, cluster }, counts);
        }
    }
    Some(all)
}

fn access_of(traffic: &[TrafficStats]) -> AccessSummary {
    let exports = traffic.iter().filter_map(|one| {
        let enforced = RuleDigests {
            allows: (one.sent % 2 == 0).then(|| [one.sent].into()),
            denies: [one.received].into(),
        };
        let digest =
            AccessDigest { enforced, with_audited: (one.failures % 2 == 0).then(RuleDigests::default) };
        let access = ExportAccess {
            variants: [digest.into()].into(),
            is_difference_intended: one.connections % 2 == 0,
        };
        Some((one.service.clone()?, access))
    });
    AccessSummary { exports: exports.collect(), is_all_open: traffic.is_empty(), omitted: 3 }
}

fn capabilities_of(proxies: &[ProxySummary], traffic: &[TrafficStats]) -> CapabilityReport {
    let outdated = proxies.iter().map(|proxy| OutdatedProxies {
        missing: if proxy.behind { ProxyCapability::Drains } else { ProxyCapability::IdentityGrants },
        role: proxy.role,
        count: proxy.listen_port.into(),
        examples: vec![proxy.pod.clone()],
    });
    let partial_drains = traffic.iter().filter_map(|one| one.cluster.clone()).collect();
    CapabilityReport { outdated: outdated.collect(), partial_drains }
}

fn dependencies_of(requests: &RequestSummary) -> Vec<ConnectionDependency> {
    let edges = requests.edges.iter().cloned();
    edges
        .map(|(edge, counts)| ConnectionDependency {
            caller: edge.service,
            service: edge.backend,
            failures: counts.failures,
        })
        .collect()
}

/// A proxy's connection stats.
pub fn proxy_stats_report() -> impl Strategy<Value = ProxyStatsReport> {
    (vec(failure(), 0..3), vec(traffic(), 0..3), millis(), text(), requests(), text(), text()).prop_map(
        |(failures, traffic, not_after, version, requests, limit, refusal)| ProxyStatsReport {
            open_connections: open_connections_of(&traffic),
            data_path: data_path_of(&requests),
            failures,
            traffic,
            not_after,
            version,
            requests,
            limit,
            refusal,
        },
    )
}

fn outside_of(requests: &RequestSummary) -> OutsideTraffic {
    let edges = requests.edges.iter().map(|(edge, counts)| {
        let host = match edge.is_encrypted {
            true => OutsideHost::Name("api.example".into()),
            false => OutsideHost::Address([0x2001_u16, 0xdb8, 0, 0, 0, 0, 0, 1].into()),
        };
        let edge = OutsideEdge {
            workload: edge.workload.clone(),
            caller_service: edge.caller_service.clone(),
            destination: OutsideDestination { host, port: 443, protocol: OutsideProtocol::Tcp },
            verdict: EgressVerdict::Audited,
            denied_by: edge.route.clone(),
            via: Some(edge.backend.clone()),
        };
        (edge, OutsideCounts { connections: counts.requests, failures: 1, sent: 2, received: 3 })
    });
    OutsideTraffic { edges: edges.collect(), omitted: requests.omitted, policies: 4 }
}

fn data_path_of(requests: &RequestSummary) -> Option<DataPathReport> {
    let (ends, exchanges) = requests.edges.first()?.clone();
    let [a, b, c, d, e, f, g, h, i, j, ..] = exchanges.latency;
    let (service, cluster) = (ends.backend.clone(), ends.peer_cluster.clone()?);
    let (proxy, gateway, reason) = (ends.workload.clone(), ends.route.clone(), DisplacementReason::Latency);
    let protocol = if ends.is_encrypted { EdgeProtocol::Http } else { EdgeProtocol::Tcp };
    let counts = ConnectionCounts {
        opened: a,
        connect_failures: b,
        open: c,
        waiting: d,
        sent: e,
        received: f,
        bytes_by_locality: [g, h, i, j],
        exchanges,
        error_replies: [(ErrorReply::ReadOnly, a), (ErrorReply::Other, b)]
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .collect(),
    };
    let faults = AddressFaults { retransmissions: j, slow_round_trips: a, slow_rtt_sum_us: b };
    let addresses = FaultsByAddress([([10, 0, 0, 2].into(), faults)].into());
    let link = LinkStats {
        connects: a,
        failures: [b, c, d, e, f, g],
        segments: h,
        retransmissions: i,
        rtt_sum_us: j,
        rtt_samples: 1,
        probe_sum_us: a,
        probes: 2,
        failing_proxies: [((ProxyRole::Ingress, "shop/public-1".to_owned()), c)].into(),
        addresses,
    };
    let edge = ConnectionEdge { ends, protocol };
    Some(DataPathReport {
        period_ms: a,
        recent_edges: [(edge.clone(), ConnectionCounts::default())].into(),
        edges: [(edge, counts)].into(),
        omitted: b,
        links: [(cluster.clone(), link.clone())].into(),
        cluster_network: link,
        restarts: [(3, ContainerExit::OomKilled), (4, ContainerExit::Code(0))]
            .map(|(number, exit)| ([10, 0, 0, number].into(), ContainerRestarts { count: 2, exit }))
            .into(),
        lags: vec![ProxyLag {
            lag_us: a,
            proxy: proxy.clone(),
            role: ProxyRole::Ingress,
            workload: gateway.clone(),
            service: Some(service.clone()),
        }],
        load_limits: [LoadLimit { service: service.clone(), cluster: cluster.clone(), reason }].into(),
        displacements: vec![Displacement {
            service,
            to: [(cluster.clone(), c)].into(),
            from: cluster,
            reason,
            stayed: d,
            callers: [proxy.clone()].into(),
            age_ms: e,
            was_used: true,
        }],
        refusals: vec![PeerRefusal {
            proxy,
            role: ProxyRole::Ingress,
            gateway,
            reason: PeerRefusalReason::MissingProxyHeader,
            peer: [10, 0, 0, 1].into(),
            count: f,
            first_ms: g,
            last_ms: h,
        }],
    })
}
