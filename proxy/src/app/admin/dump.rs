//! The config dump at `/config`: the configuration that applies to new connections.

use crate::authz::peer::PeerCluster;
use crate::config::snapshot::imports::ImportTable;
use crate::config::snapshot::ingress::IngressSnapshot;
use crate::config::snapshot::local::{LocalDestination, MeshConfig};
use crate::config::snapshot::{
    Backend, GatewayPortTarget, InboundConfig, OutboundConfig, OutboundPort, UpstreamChoice,
};
use crate::context::ProxyContext;
use crate::outbound::upstream::max_session_age;
use crate::session::pool;
use crate::telemetry::metrics::TrafficDirection;
use sealane_balance::EjectionState;
use sealane_core::model::service::{FailoverPriority, Tier};
use sealane_core::name::ClusterName;
use sealane_ingress::config::ListenerProtocol;
use sealane_ingress::settings::IngressSettings;
use sealane_route::access::PolicyMode;
use sealane_route::drain::DrainedCluster;
use sealane_route::egress::EgressPolicy;
use sealane_runtime::monotonic_clock::now_ms;
use serde::{Serialize, Serializer};
use std::net::IpAddr;

/// The body of `/config`.
#[derive(Debug, Serialize)]
pub(crate) struct ConfigDump {
    version: u64,
    revision: String,
    cluster: Option<String>,
    draining: bool,
    agent_connected: bool,
    identity: IdentityDump,
    #[serde(serialize_with = "serialize_imports")]
    outbound: ImportTable,
    inbound: Vec<InboundDump>,
    peers: Vec<PeerDump>,
    /// The configuration for local calls, while the pod is meshed.
    mesh: Option<MeshDump>,
    /// The EgressPolicies that take effect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    egress: Vec<EgressPolicyDump>,
    /// The cached Services and pods of the proxy's own cluster.
    local: Vec<LocalDump>,
    /// The gateway ports for pods without a proxy.
    doors: Vec<GatewayPortDump>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ingress: Option<IngressDump>,
    sessions: SessionsDump,
    pipes_in_use: usize,
    pipes_opened: usize,
    /// How many times a direction of any forwarded connection has switched to bulk transfer, which reads in larger chunks.
    streams: usize,
}

#[derive(Debug, Serialize)]
struct EgressPolicyDump {
    name: String,
    enforced: bool,
    ceiling: bool,
    /// The number of rules.
    rules: usize,
}

#[derive(Debug, Serialize)]
struct IngressDump {
    listeners: Vec<ListenerDump>,
    settings: IngressSettings,
    backends: Vec<OutboundDump>,
}

#[derive(Debug, Serialize)]
struct ListenerDump {
    name: String,
    port: u16,
    protocol: ListenerProtocol,
    hostname: String,
    /// Whether it has the certificate that it needs.
    usable: bool,
}

/// The number of open multiplexed sessions with other proxies and of their streams, outbound (`calling`) and inbound
/// (`called`).
#[derive(Debug, Serialize)]
struct SessionsDump {
    calling: i64,
    calling_streams: i64,
    called: i64,
    called_streams: i64,
}

#[derive(Debug, Serialize)]
struct IdentityDump {
    spiffe_id: String,
    serial: String,
    not_before_ms: u64,
    not_after_ms: u64,
    /// Whether `not_after_ms` has passed. An expired certificate can be used only to renew itself.
    expired: bool,
}

#[derive(Debug, Serialize)]
struct OutboundDump {
    service: String,
    addresses: Vec<String>,
    ports: Vec<OutboundPortDump>,
}

#[derive(Debug, Serialize)]
struct MeshDump {
    addresses: Vec<String>,
    policies: Vec<String>,
    /// `None` if every address needs a lookup.
    lookup_ranges: Option<Vec<String>>,
    refuse_unknown: bool,
}

#[derive(Debug, Serialize)]
struct LocalDump {
    address: String,
    /// `service`, `pod`, `unmeshed` or `invalid`.
    kind: &'static str,
    /// The Service or the pod, as `namespace/name`.
    name: Option<String>,
    ports: Vec<OutboundPortDump>,
}

#[derive(Debug, Serialize)]
struct OutboundPortDump {
    port: u16,
    /// The upstream candidates, ordered by failover tier. All connections go to the first tier with a candidate that is not
    /// ejected.
    candidates: Vec<CandidateDump>,
    #[serde(skip_serializing_if = "Option::is_none")]
    drain: Option<PortDrainDump>,
}

#[derive(Debug, Serialize)]
struct PortDrainDump {
    /// The clusters that lose calls. The candidates have the priorities of a call that moves.
    clusters: Vec<DrainedClusterDump>,
    /// The clusters that must not get those calls.
    excluded: Vec<String>,
    /// The drains that close only the connections that routes have pinned to the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pinned_only: Vec<DrainedClusterDump>,
}

#[derive(Debug, Serialize)]
struct DrainedClusterDump {
    cluster: String,
    keep_percent: u8,
    since: String,
    close_after_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct CandidateDump {
    cluster: String,
    tier: &'static str,
    /// Whether the candidate's pods are terminating. It is then used only while no candidate is ready.
    draining: bool,
    weight: u32,
    path: &'static str,
    endpoint: Option<String>,
    address: Option<String>,
    sni: Option<String>,
    identities: Vec<String>,
    state: &'static str,
    failures: u32,
    ejected_for_ms: u64,
    unusable: Option<String>,
    /// The pooled sessions to this candidate.
    sessions: Vec<pool::PooledSessionDump>,
}

#[derive(Debug, Serialize)]
struct GatewayPortDump {
    listen: u16,
    service: String,
    port: u16,
    /// If set, connections may go only to this endpoint.
    endpoint: Option<String>,
}

#[derive(Debug, Serialize)]
struct InboundDump {
    service: String,
    importers: Vec<String>,
    ports: Vec<InboundPortDump>,
}

#[derive(Debug, Serialize)]
struct InboundPortDump {
    port: u16,
    places: Vec<BackendDump>,
}

#[derive(Debug, Serialize)]
struct BackendDump {
    endpoint: String,
    application: String,
    inbound_proxy: Option<String>,
    ready: bool,
    state: &'static str,
    connections: u32,
}

#[derive(Debug, Serialize)]
struct PeerDump {
    name: String,
    trust_domain: String,
    own: bool,
    foreign: bool,
    exports_to_us: bool,
    imports_from_us: bool,
    roots: usize,
    bundle_sequence: u64,
    probes: Vec<String>,
}

impl ConfigDump {
    /// Dumps the current snapshot.
    pub(crate) fn of(context: &ProxyContext) -> Self {
        let snapshot = context.current.load();
        let svid = context.identity.current();
        ConfigDump {
            version: snapshot.version,
            revision: snapshot.revision.to_string(),
            cluster: snapshot.cluster.as_ref().map(ToString::to_string),
            draining: context.connections.drain.draining(),
            agent_connected: context.metrics.agent_connected.get() == 1,
            identity: IdentityDump {
                spiffe_id: svid.spiffe_id.to_string(),
                serial: svid.serial.to_string(),
                not_before_ms: svid.not_before.0,
                not_after_ms: svid.not_after.0,
                expired: svid.is_expired(sealane_trust::clock::now()),
            },
            outbound: snapshot.outbound.clone(),
            inbound: snapshot.inbound.values().map(|i| inbound(i)).collect(),
            peers: snapshot.peers.values().map(|p| peer(p)).collect(),
            mesh: snapshot.mesh.as_deref().map(mesh),
            egress: snapshot.egress.policies().map(egress_policy).collect(),
            local: snapshot.local.iter().map(|(address, l)| local(*address, l)).collect(),
            doors: snapshot.gateway_ports.iter().map(|(listen, d)| gateway_port(*listen, d)).collect(),
            ingress: snapshot.ingress.as_deref().map(ingress),
            sessions: sessions(context),
            pipes_in_use: context.pipes.in_use(),
            pipes_opened: context.pipes.opened(),
            streams: context.pipes.streams(),
        }
    }
}

fn ingress(ingress: &IngressSnapshot) -> IngressDump {
    let listeners = ingress.listeners.iter().map(|listener| ListenerDump {
        name: listener.name.clone(),
        port: listener.port,
        protocol: listener.protocol,
        hostname: listener.hostname.to_string(),
        usable: ingress.can_serve(listener),
    });
    let backends = ingress.backends.iter().map(|(service, backend)| OutboundDump {
        service: service.to_string(),
        addresses: Vec::new(),
        ports: backend.ports.iter().map(|(number, port)| outbound_port(*number, port)).collect(),
    });
    IngressDump {
        listeners: listeners.collect(),
        settings: ingress.settings.clone(),
        backends: backends.collect(),
    }
}

fn sessions(context: &ProxyContext) -> SessionsDump {
    let counts = &context.metrics.sessions;
    let (calling, calling_streams) = counts.open(TrafficDirection::Outbound);
    let (called, called_streams) = counts.open(TrafficDirection::Inbound);
    SessionsDump { calling, calling_streams, called, called_streams }
}

/// Serializes one import at a time, so that a dump never holds the runtime state of all imports.
fn serialize_imports<S: Serializer>(imports: &ImportTable, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(imports.previews().map(|import| outbound(&import)))
}

fn outbound(outbound: &OutboundConfig) -> OutboundDump {
    let ports = outbound.ports.iter();
    OutboundDump {
        service: outbound.service.to_string(),
        addresses: outbound.addresses.iter().map(ToString::to_string).collect(),
        ports: ports.map(|(number, port)| outbound_port(*number, port)).collect(),
    }
}

fn outbound_port(number: u16, port: &OutboundPort) -> OutboundPortDump {
    let dump = |(cluster, drained): (&ClusterName, &DrainedCluster)| DrainedClusterDump {
        cluster: cluster.to_string(),
        keep_percent: drained.keep_percent,
        since: sealane_trust::clock::rfc3339(drained.since),
        close_after_ms: drained.close_after_ms,
    };
    let plan = port.drain.as_ref().map(|drain| &drain.plan);
    let drain = (plan.is_some() || !port.pinned_only_drains.is_empty()).then(|| PortDrainDump {
        clusters: plan.into_iter().flat_map(|plan| &plan.clusters).map(dump).collect(),
        excluded: plan.into_iter().flat_map(|plan| &plan.excluded).map(ToString::to_string).collect(),
        pinned_only: port.pinned_only_drains.iter().map(|(cluster, drain)| dump((cluster, drain))).collect(),
    });
    OutboundPortDump { port: number, candidates: port.choices.iter().map(|c| candidate(c)).collect(), drain }
}

fn egress_policy(policy: &EgressPolicy) -> EgressPolicyDump {
    EgressPolicyDump {
        name: policy.name.clone(),
        enforced: policy.mode == PolicyMode::Enforce,
        ceiling: policy.is_ceiling,
        rules: policy.rules.len(),
    }
}

fn mesh(mesh: &MeshConfig) -> MeshDump {
    MeshDump {
        addresses: mesh.addresses.iter().map(ToString::to_string).collect(),
        policies: mesh.access.table().policies().iter().map(|policy| policy.name.clone()).collect(),
        lookup_ranges: mesh.lookup_ranges.as_ref().map(|all| all.iter().map(ToString::to_string).collect()),
        refuse_unknown: mesh.refuse_unknown,
    }
}

fn local(address: IpAddr, destination: &LocalDestination) -> LocalDump {
    let (kind, name, ports) = match destination {
        LocalDestination::Service(local) => {
            let ports = local.ports.iter().map(|(number, port)| outbound_port(*number, port));
            ("service", Some(local.service.to_string()), ports.collect())
        }
        LocalDestination::Pod(pod) => {
            let ports = pod.ports.iter().map(|(number, (_, port))| outbound_port(*number, port));
            ("pod", Some(pod.name.clone()), ports.collect())
        }
        LocalDestination::PortMappings(ports) => {
            let ports =
                ports.keys().map(|&port| OutboundPortDump { port, candidates: Vec::new(), drain: None });
            ("port-mappings", None, ports.collect())
        }
        LocalDestination::Unmeshed { .. }
        | LocalDestination::DeletedService { .. }
        | LocalDestination::FormerlyMeshedPod { .. } => ("unmeshed", None, Vec::new()),
        LocalDestination::Invalid => ("invalid", None, Vec::new()),
    };
    LocalDump { address: address.to_string(), kind, name, ports }
}

fn candidate(choice: &UpstreamChoice) -> CandidateDump {
    let now = now_ms();
    let (failures, ejected_for_ms) = choice.health.stats(now);
    let dial = choice.dial.as_ref();
    let mtls = dial.ok().and_then(|dial| dial.mtls.as_ref());
    CandidateDump {
        cluster: choice.cluster.to_string(),
        tier: match choice.tier {
            Tier::Local => "local",
            Tier::Remote => "remote",
            Tier::Avoided => "avoided",
        },
        draining: choice.priority == FailoverPriority::Draining,
        weight: choice.weight(),
        path: choice.via.kind(),
        endpoint: choice.via.endpoint().map(ToString::to_string),
        address: dial.map(|d| d.address.to_string()).ok(),
        sni: mtls.map(|m| m.target.to_string()),
        identities: mtls.map(|m| m.accepted.iter().map(ToString::to_string).collect()).unwrap_or_default(),
        state: state(choice.health.state(now)),
        failures,
        ejected_for_ms,
        unusable: choice.dial.as_ref().err().map(ToString::to_string),
        sessions: dial.map(|d| d.pool.dump(max_session_age(choice, d))).unwrap_or_default(),
    }
}

fn state(standing: EjectionState) -> &'static str {
    match standing {
        EjectionState::Healthy => "healthy",
        EjectionState::HalfOpen => "half-open",
        EjectionState::Ejected => "ejected",
    }
}

fn gateway_port(listen: u16, target: &GatewayPortTarget) -> GatewayPortDump {
    GatewayPortDump {
        listen,
        service: target.service.to_string(),
        port: target.port,
        endpoint: target.endpoint.as_ref().map(ToString::to_string),
    }
}

fn inbound(inbound: &InboundConfig) -> InboundDump {
    let ports = inbound.ports.iter();
    InboundDump {
        service: inbound.service.as_ref().map(ToString::to_string).unwrap_or_default(),
        importers: inbound.importers.iter().map(ToString::to_string).collect(),
        ports: ports
            .map(|(port, backends)| InboundPortDump {
                port: *port,
                places: backends.iter().map(|p| backend(p)).collect(),
            })
            .collect(),
    }
}

fn backend(place: &Backend) -> BackendDump {
    BackendDump {
        endpoint: place.endpoint.to_string(),
        application: place.application().to_string(),
        inbound_proxy: place.inbound_proxy().map(|p| p.to_string()),
        ready: place.ready,
        state: state(place.health.state(now_ms())),
        connections: place.load.load(std::sync::atomic::Ordering::Relaxed),
    }
}

fn peer(peer: &PeerCluster) -> PeerDump {
    PeerDump {
        name: peer.name.to_string(),
        trust_domain: peer.trust_domain.to_string(),
        own: peer.own,
        foreign: peer.is_foreign,
        exports_to_us: peer.exports_to_us,
        imports_from_us: peer.imports_from_us,
        roots: peer.bundle.as_ref().map_or(0, |b| b.roots().len()),
        bundle_sequence: peer.bundle_sequence,
        probes: peer.probes.iter().map(ToString::to_string).collect(),
    }
}
