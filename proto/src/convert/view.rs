//! Conversions of views.

use super::endpoint::{shared, targets, to_targets};
use super::field::{
    address, address_bytes, inner, list, map, name, names, optional, optional_name, optional_port,
};
use super::field::{required, texts, to_list};
use super::service::families;
use super::{InvalidMessage, Wire, WireEnum, wire_enum};
use crate::types::v1 as wire;
use sealane_core::identity::ClusterId;
use sealane_core::model::service::{InternalTrafficPolicy, ServiceType, SessionAffinity, Tier};
use sealane_core::name::{ClusterName, EndpointId, PortName};
use sealane_core::view::{
    Candidate, CandidateRoute, Conflict, ConflictField, ExportStatus, HeadlessEndpoints, Import, Peer,
    RemoteEndpoint, Standing, TlsTerminationCounts, UnreachableReason, ViewItem, ViewKey,
};
use std::sync::Arc;

wire_enum!(Tier, wire::Tier, [Local, Remote, Avoided]);
wire_enum!(
    UnreachableReason,
    wire::Unreached,
    [
        NoGateway,
        NoPort,
        ClusterWithdrawn,
        NotTcp,
        NoBundle,
        NoAddress,
        NoProxy,
        NotAllowed,
        NoSidecar,
        KeptLocal,
        LaneDown,
        MissingPolicy,
        OutsideIdentityGrant
    ]
);
wire_enum!(Standing, wire::Standing, [Live, Suspect, Withdrawn]);
wire_enum!(
    ConflictField,
    wire::ConflictField,
    [
        Port,
        Type,
        SessionAffinity,
        SessionAffinityConfig,
        InternalTrafficPolicy,
        TrafficDistribution,
        Labels,
        Annotations,
        IpFamily,
    ]
);

impl Wire for ViewKey {
    type Message = wire::ViewKey;

    fn to_wire(&self) -> wire::ViewKey {
        use wire::view_key::Kind;
        let kind = match self {
            ViewKey::Import(service) => Kind::Import(service.to_wire()),
            ViewKey::Export(service) => Kind::Export(service.to_wire()),
            ViewKey::Peer(name) => Kind::Peer(name.to_string()),
        };
        wire::ViewKey { kind: Some(kind) }
    }

    fn from_wire(m: wire::ViewKey) -> Result<Self, InvalidMessage> {
        use wire::view_key::Kind;
        Ok(match m.kind.ok_or_else(|| InvalidMessage::unknown("kind"))? {
            Kind::Import(m) => ViewKey::Import(inner(m, "import")?),
            Kind::Export(m) => ViewKey::Export(inner(m, "export")?),
            Kind::Peer(text) => ViewKey::Peer(name(&text, "peer")?),
        })
    }
}

impl Wire for ViewItem {
    type Message = wire::ViewItem;

    fn to_wire(&self) -> wire::ViewItem {
        use wire::view_item::Kind;
        let kind = match self {
            ViewItem::Import(import) => Kind::Import(import.to_wire()),
            ViewItem::Export(status) => Kind::Export(status.to_wire()),
            ViewItem::Peer(peer) => Kind::Peer(peer.to_wire()),
        };
        wire::ViewItem { kind: Some(kind) }
    }

    fn from_wire(m: wire::ViewItem) -> Result<Self, InvalidMessage> {
        use wire::view_item::Kind;
        Ok(match m.kind.ok_or_else(|| InvalidMessage::unknown("kind"))? {
            Kind::Import(m) => ViewItem::Import(shared(m, "import")?),
            Kind::Export(m) => ViewItem::Export(shared(m, "export")?),
            Kind::Peer(m) => ViewItem::Peer(shared(m, "peer")?),
        })
    }
}

impl Wire for Import {
    type Message = wire::Import;

    fn to_wire(&self) -> wire::Import {
        let [candidates, draining] = to_candidates(&self.candidates);
        wire::Import {
            service: Some(self.service.to_wire()),
            service_type: self.service_type.to_number(),
            ports: to_list(&self.ports),
            session_affinity: self.session_affinity.to_number(),
            session_affinity_timeout_s: self.session_affinity_timeout_s,
            internal_traffic_policy: self.internal_traffic_policy.to_number(),
            traffic_distribution: self.traffic_distribution.clone(),
            ip_families: self.ip_families.iter().map(|f| f.to_number()).collect(),
            labels: self.labels.clone(),
            annotations: self.annotations.clone(),
            clusters: texts(&self.clusters),
            candidates,
            unreached: self.unreached.iter().map(to_unreached).collect(),
            draining,
            headless: self.headless.as_deref().map(Wire::to_wire),
            routing: self.routing.as_deref().map(Wire::to_wire),
        }
    }

    fn from_wire(m: wire::Import) -> Result<Self, InvalidMessage> {
        Ok(Import {
            service: required(m.service, "service")?,
            service_type: ServiceType::from_number(m.service_type, "service_type")?,
            ports: list(m.ports, "ports")?,
            session_affinity: SessionAffinity::from_number(m.session_affinity, "session_affinity")?,
            session_affinity_timeout_s: m.session_affinity_timeout_s,
            internal_traffic_policy: InternalTrafficPolicy::from_number(
                m.internal_traffic_policy,
                "internal_traffic_policy",
            )?,
            traffic_distribution: m.traffic_distribution,
            ip_families: families(&m.ip_families, "ip_families")?,
            labels: m.labels,
            annotations: m.annotations,
            clusters: names(&m.clusters, "clusters")?,
            candidates: candidates((m.candidates, "candidates"), (m.draining, "draining"))?,
            headless: optional(m.headless, "headless")?.map(Arc::new),
            unreached: map(m.unreached.iter().map(unreached), "unreached")?,
            routing: super::field::optional(m.routing, "routing")?.map(Arc::new),
        })
    }
}

/// The candidates that are not draining, and those that are.
fn to_candidates(all: &[Candidate]) -> [Vec<wire::Candidate>; 2] {
    [false, true].map(|draining| all.iter().filter(|it| it.draining == draining).map(Wire::to_wire).collect())
}

/// Joins the lists of [`to_candidates`]. Each comes with the name of its field.
fn candidates(
    (ready, ready_field): (Vec<wire::Candidate>, &str),
    (draining, draining_field): (Vec<wire::Candidate>, &str),
) -> Result<Vec<Candidate>, InvalidMessage> {
    let mut all: Vec<Candidate> = list(ready, ready_field)?;
    let draining: Vec<Candidate> = list(draining, draining_field)?;
    all.extend(draining.into_iter().map(|candidate| Candidate { draining: true, ..candidate }));
    Ok(all)
}

impl Wire for HeadlessEndpoints {
    type Message = wire::HeadlessEndpoints;

    fn to_wire(&self) -> wire::HeadlessEndpoints {
        let [unready, unready_draining] = to_candidates(&self.unready);
        wire::HeadlessEndpoints { remote: to_list(&self.remote), unready, unready_draining }
    }

    fn from_wire(m: wire::HeadlessEndpoints) -> Result<Self, InvalidMessage> {
        Ok(HeadlessEndpoints {
            remote: list(m.remote, "remote")?,
            unready: candidates((m.unready, "unready"), (m.unready_draining, "unready_draining"))?,
        })
    }
}

impl Wire for RemoteEndpoint {
    type Message = wire::RemoteEndpoint;

    fn to_wire(&self) -> wire::RemoteEndpoint {
        let RemoteEndpoint { cluster, id, ports } = self;
        wire::RemoteEndpoint { cluster: cluster.to_string(), id: id.to_string(), ports: to_targets(ports) }
    }

    fn from_wire(m: wire::RemoteEndpoint) -> Result<Self, InvalidMessage> {
        Ok(RemoteEndpoint {
            cluster: name(&m.cluster, "cluster")?,
            id: name(&m.id, "id")?,
            ports: targets(&m.ports, "ports")?,
        })
    }
}

fn to_unreached((cluster, why): (&ClusterName, &UnreachableReason)) -> wire::UnreachedCluster {
    let legacy = legacy_reason(*why);
    let exactly = if legacy == *why { 0 } else { why.to_number() };
    wire::UnreachedCluster { cluster: cluster.to_string(), why: legacy.to_number(), exactly }
}

fn unreached(m: &wire::UnreachedCluster) -> Result<(ClusterName, UnreachableReason), InvalidMessage> {
    let legacy = UnreachableReason::from_number(m.why, "why")?;
    Ok((name(&m.cluster, "cluster")?, UnreachableReason::from_number(m.exactly, "exactly").unwrap_or(legacy)))
}

/// Maps the reason why a cluster is unreachable to the closest reason that the first release knows. Agents of that release
/// reject a whole view that has an unknown reason.
fn legacy_reason(why: UnreachableReason) -> UnreachableReason {
    match why {
        UnreachableReason::NoGateway | UnreachableReason::NoPort | UnreachableReason::ClusterWithdrawn => why,
        UnreachableReason::NoBundle | UnreachableReason::LaneDown => UnreachableReason::ClusterWithdrawn,
        UnreachableReason::NotTcp
        | UnreachableReason::NoAddress
        | UnreachableReason::NoProxy
        | UnreachableReason::NotAllowed
        | UnreachableReason::NoSidecar
        | UnreachableReason::MissingPolicy
        | UnreachableReason::OutsideIdentityGrant
        | UnreachableReason::KeptLocal => UnreachableReason::NoGateway,
    }
}

/// A candidate's `draining` flag is not encoded here: on the wire, it follows from the list that holds the candidate.
impl Wire for Candidate {
    type Message = wire::Candidate;

    fn to_wire(&self) -> wire::Candidate {
        wire::Candidate {
            cluster: self.cluster.to_string(),
            tier: self.tier.to_number(),
            path: Some(to_path(&self.path)),
        }
    }

    fn from_wire(m: wire::Candidate) -> Result<Self, InvalidMessage> {
        use wire::candidate::Path as Kind;
        Ok(Candidate {
            draining: false,
            cluster: name(&m.cluster, "cluster")?,
            tier: Tier::from_number(m.tier, "tier")?,
            path: match m.path.ok_or_else(|| InvalidMessage::unknown("path"))? {
                Kind::Direct(m) => direct(m).map_err(|e| e.within("direct"))?,
                Kind::Gateway(m) => gateway(m).map_err(|e| e.within("gateway"))?,
            },
        })
    }
}

fn to_path(path: &CandidateRoute) -> wire::candidate::Path {
    match path {
        CandidateRoute::Direct { id, address, ports, locality, spiffe_id, inbound_port, hostname, stray } => {
            wire::candidate::Path::Direct(wire::DirectPath {
                id: id.to_string(),
                address: address_bytes(*address),
                ports: to_targets(ports),
                locality: Some(locality.to_wire()),
                spiffe_id: spiffe_id.as_ref().map(ToString::to_string),
                inbound_port: inbound_port.map(u32::from),
                hostname: hostname.as_ref().map(ToString::to_string),
                stray: *stray,
            })
        }
        CandidateRoute::Gateway {
            address,
            locality,
            weights,
            milli_weights,
            identities,
            answered,
            endpoints,
        } => {
            let weight = |(name, weight): (&_, &u32)| wire::PortWeight {
                name: ToString::to_string(name),
                weight: *weight,
            };
            let answered_port = |(name, by): (&_, &TlsTerminationCounts)| wire::PortAnswered {
                name: ToString::to_string(name),
                by_proxies: by.by_proxies,
                by_gateway: by.by_gateway,
            };
            let endpoint = |(id, hostname): &(EndpointId, Option<_>)| wire::NamedEndpoint {
                id: id.to_string(),
                hostname: hostname.as_ref().map(ToString::to_string),
            };
            wire::candidate::Path::Gateway(wire::GatewayPath {
                address: Some(address.to_wire()),
                locality: Some(locality.to_wire()),
                weights: weights.iter().map(weight).collect(),
                milli_weights: milli_weights.iter().map(weight).collect(),
                identities: texts(identities),
                endpoints: endpoints.iter().map(endpoint).collect(),
                answered: answered.iter().map(answered_port).collect(),
            })
        }
    }
}

fn direct(m: wire::DirectPath) -> Result<CandidateRoute, InvalidMessage> {
    Ok(CandidateRoute::Direct {
        id: name(&m.id, "id")?,
        address: address(&m.address, "address")?,
        ports: targets(&m.ports, "ports")?,
        locality: required(m.locality, "locality")?,
        spiffe_id: optional_name(m.spiffe_id.as_deref(), "spiffe_id")?,
        inbound_port: optional_port(m.inbound_port, "inbound_port")?,
        hostname: optional_name(m.hostname.as_deref(), "hostname")?,
        stray: m.stray,
    })
}

fn gateway(m: wire::GatewayPath) -> Result<CandidateRoute, InvalidMessage> {
    let endpoint = |(i, m): (usize, wire::NamedEndpoint)| -> Result<_, InvalidMessage> {
        Ok((
            name(&m.id, &format!("endpoints[{i}].id"))?,
            optional_name(m.hostname.as_deref(), &format!("endpoints[{i}].hostname"))?,
        ))
    };
    let weight = |m: wire::PortWeight| -> Result<(PortName, u32), InvalidMessage> {
        Ok((name(&m.name, "name")?, m.weight))
    };
    Ok(CandidateRoute::Gateway {
        address: required(m.address, "address")?,
        locality: required(m.locality, "locality")?,
        weights: map(m.weights.into_iter().map(weight), "weights")?,
        milli_weights: map(m.milli_weights.into_iter().map(weight), "milli_weights")?,
        identities: names(&m.identities, "identities")?,
        answered: map(m.answered.into_iter().map(answered), "answered")?,
        endpoints: m.endpoints.into_iter().enumerate().map(endpoint).collect::<Result<_, _>>()?,
    })
}

fn answered(m: wire::PortAnswered) -> Result<(PortName, TlsTerminationCounts), InvalidMessage> {
    Ok((name(&m.name, "name")?, TlsTerminationCounts { by_proxies: m.by_proxies, by_gateway: m.by_gateway }))
}

impl Wire for ExportStatus {
    type Message = wire::ExportStatus;

    fn to_wire(&self) -> wire::ExportStatus {
        wire::ExportStatus {
            service: Some(self.service.to_wire()),
            refused: self.ready.as_ref().err().map(Wire::to_wire),
            conflicts: to_list(&self.conflicts),
            importers: texts(&self.importers),
            strict: self.strict,
            routing_owner: self.routing_owner.as_ref().map(ToString::to_string),
            routing_in_force: self.is_routing_in_force,
            required_policy: self.required_policy.clone(),
        }
    }

    fn from_wire(m: wire::ExportStatus) -> Result<Self, InvalidMessage> {
        Ok(ExportStatus {
            service: required(m.service, "service")?,
            ready: optional(m.refused, "refused")?.map_or(Ok(()), Err),
            conflicts: list(m.conflicts, "conflicts")?,
            importers: names(&m.importers, "importers")?,
            strict: m.strict,
            routing_owner: super::field::optional_name(m.routing_owner.as_deref(), "routing_owner")?,
            is_routing_in_force: m.routing_in_force,
            required_policy: m.required_policy,
        })
    }
}

impl Wire for Conflict {
    type Message = wire::Conflict;

    fn to_wire(&self) -> wire::Conflict {
        wire::Conflict { field: self.field.to_number(), message: self.message.clone() }
    }

    fn from_wire(m: wire::Conflict) -> Result<Self, InvalidMessage> {
        Ok(Conflict { field: ConflictField::from_number(m.field, "field")?, message: m.message })
    }
}

impl Wire for Peer {
    type Message = wire::Peer;

    fn to_wire(&self) -> wire::Peer {
        wire::Peer {
            id: self.id.0,
            name: self.name.to_string(),
            trust_domain: self.trust_domain.to_string(),
            bundle: self.bundle.as_ref().map(|b| b.to_wire()),
            network: self.network.to_string(),
            gateways: to_list(&*self.gateways),
            probes: to_list(&*self.probes),
            exports_to_us: self.exports_to_us,
            imports_from_us: self.imports_from_us,
            standing: self.standing.to_number(),
            identities: super::field::to_identity_patterns(&self.identities),
            drain: self.drain.as_deref().map(Wire::to_wire),
        }
    }

    fn from_wire(m: wire::Peer) -> Result<Self, InvalidMessage> {
        Ok(Peer {
            id: ClusterId(m.id),
            name: name(&m.name, "name")?,
            trust_domain: name(&m.trust_domain, "trust_domain")?,
            bundle: m.bundle.map(|b| shared(b, "bundle")).transpose()?,
            network: name(&m.network, "network")?,
            gateways: Arc::new(list(m.gateways, "gateways")?),
            probes: Arc::new(list(m.probes, "probes")?),
            exports_to_us: m.exports_to_us,
            imports_from_us: m.imports_from_us,
            standing: Standing::from_number(m.standing, "standing")?,
            identities: super::field::identity_patterns(m.identities),
            drain: optional(m.drain, "drain")?.map(Arc::new),
        })
    }
}
