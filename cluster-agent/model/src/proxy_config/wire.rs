//! Converts a proxy's configuration to protobuf messages.

use super::authz::PolicyList;
use super::{
    GatewayImport, InboundService, InboundTarget, OutboundService, ProxyConfigItem, ProxyConfigItemKey,
    TrustedPeer,
};
use crate::catalog::ExportedExit;
use crate::drain::ImportDrain;
use crate::gateway_ports::GatewayPortKey;
use sealane_proto::Wire;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::agent::v1::proxy_item_key::Kind as Key;
use sealane_proto::convert::{WireEnum, field};

/// Encodes a configuration item.
pub fn item(item: &ProxyConfigItem) -> wire::ProxyItem {
    let kind = match item {
        ProxyConfigItem::Outbound(value) => Kind::Outbound(outbound(value)),
        ProxyConfigItem::GatewayImport(value) => Kind::Outbound(gateway_import(value)),
        ProxyConfigItem::Inbound(value) => Kind::Inbound(inbound(value)),
        ProxyConfigItem::Peer(value) => Kind::Peer(peer(value)),
    };
    wire::ProxyItem { kind: Some(kind) }
}

/// Encodes the key of a configuration item.
pub fn key(key: &ProxyConfigItemKey) -> wire::ProxyItemKey {
    let kind = match key {
        ProxyConfigItemKey::Outbound(service) => Key::Outbound(service.to_wire()),
        ProxyConfigItemKey::Inbound(service) => Key::Inbound(service.to_wire()),
        ProxyConfigItemKey::Peer(name) => Key::Peer(name.to_string()),
    };
    wire::ProxyItemKey { kind: Some(kind) }
}

fn outbound(value: &OutboundService) -> wire::Outbound {
    wire::Outbound {
        import: Some(value.import.to_wire()),
        addresses: value.addresses.iter().map(|a| field::address_bytes(*a)).collect(),
        traffic: value.traffic.to_number(),
        foreign: value.foreign.as_ref().map(Wire::to_wire),
        drains: drains(value.drain.as_deref()),
        invalid_export: value.has_invalid_export,
        local_name_drains: drains(value.local_name_drain.as_deref()),
        ..Default::default()
    }
}

fn gateway_import(value: &GatewayImport) -> wire::Outbound {
    let port = |(key, listen): &(GatewayPortKey, u16)| wire::GatewayPort {
        port: u32::from(key.port),
        listen: u32::from(*listen),
        endpoint: key.endpoint.as_ref().map(ToString::to_string).unwrap_or_default(),
    };
    wire::Outbound {
        import: Some(value.import.to_wire()),
        // No virtual addresses: pods reach an import through a gateway only on its gateway ports.
        addresses: Vec::new(),
        traffic: value.traffic.to_number(),
        gateway_ports: value.gateway_ports.iter().map(port).collect(),
        by_request: false,
        routing: None,
        foreign: value.foreign.as_ref().map(Wire::to_wire),
        drains: drains(value.drain.as_deref()),
        ..Default::default()
    }
}

fn drains(drain: Option<&ImportDrain>) -> Vec<wire::PortDrain> {
    drain.map(|drain| sealane_proto_policy::drain::encode(&drain.ports)).unwrap_or_default()
}

fn inbound(value: &InboundService) -> wire::Inbound {
    let policies =
        PolicyList::of(value.ports.iter().flat_map(|port| &port.targets).map(|target| &target.access));
    let ports = value.ports.iter().map(|port| wire::InboundPort {
        port: u32::from(port.port),
        name: port.name.to_string(),
        targets: port.targets.iter().map(|value| target(value, &policies)).collect(),
        rate_limit: None,
        http2: port.is_http2,
    });
    wire::Inbound {
        service: Some(value.service.to_wire()),
        ports: ports.collect(),
        importers: value.importers.iter().map(ToString::to_string).collect(),
        access: policies.to_wire(),
        without_sessions: value.without_sessions,
        headless: value.is_headless,
        foreign_callers: value.foreign_callers.clone(),
        exit: value.exit.as_deref().map(exit),
        required_policy: value.required_policy.as_ref().map(|required| wire::RequiredPolicy {
            name: required.name.clone(),
            is_missing: required.is_missing,
        }),
    }
}

fn exit(value: &ExportedExit) -> wire::Exit {
    wire::Exit {
        host: value.spec.host.to_string(),
        cluster_ranges: value.cluster_ranges.iter().map(ToString::to_string).collect(),
        allowed_ranges: value.allowed_ranges.iter().map(ToString::to_string).collect(),
        tls: value.spec.tls.as_ref().map(|tls| wire::ExitTls {
            port: tls.port.map(u32::from),
            roots: tls.roots.clone(),
            client_certificate: tls.client_certificate,
        }),
    }
}

fn target(value: &InboundTarget, policies: &PolicyList<'_>) -> wire::InboundTarget {
    wire::InboundTarget {
        endpoint: value.endpoint.to_string(),
        address: field::address_bytes(value.address),
        app_port: u32::from(value.app_port),
        inbound_port: value.inbound_port.map(u32::from),
        ready: value.ready,
        spiffe_id: value.spiffe_id.as_ref().map(ToString::to_string),
        access: policies.indices(&value.access),
        pod: value.policy_subject.as_ref().map(ToString::to_string),
    }
}

fn peer(value: &TrustedPeer) -> wire::TrustedPeer {
    wire::TrustedPeer {
        name: value.name.to_string(),
        trust_domain: value.trust_domain.to_string(),
        bundle: value.bundle.as_ref().map(Wire::to_wire),
        exports_to_us: value.exports_to_us,
        imports_from_us: value.imports_from_us,
        probes: field::to_list(&value.probes),
        own: value.own,
        identities: field::to_identity_patterns(&value.identities),
        foreign: value.foreign.as_ref().map(Wire::to_wire),
    }
}
