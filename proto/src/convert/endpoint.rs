//! Protobuf conversions for endpoints, gateways, localities and trust bundles.

use super::field::{
    address, address_bytes, check_max_len, inner, map, name, optional_name, optional_port, port, required,
};
use super::{InvalidMessage, Wire};
use crate::types::v1 as wire;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{Endpoint, Gateway, GatewayAddress, GatewayHost, Locality};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::PortName;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of roots in a bundle.
const MAX_ROOTS: usize = 8;
/// The maximum size of a root certificate, in bytes.
const MAX_ROOT_BYTES: usize = 8 * 1024;

impl Wire for Locality {
    type Message = wire::Locality;

    fn to_wire(&self) -> wire::Locality {
        wire::Locality {
            region: self.region.as_ref().map(ToString::to_string),
            zone: self.zone.as_ref().map(ToString::to_string),
        }
    }

    fn from_wire(m: wire::Locality) -> Result<Self, InvalidMessage> {
        Ok(Locality {
            region: optional_name(m.region.as_deref(), "region")?,
            zone: optional_name(m.zone.as_deref(), "zone")?,
        })
    }
}

/// Converts target port messages to a map by port name.
pub(super) fn targets(
    messages: &[wire::PortTarget],
    field: &str,
) -> Result<BTreeMap<PortName, u16>, InvalidMessage> {
    map(messages.iter().map(|m| Ok((name(&m.name, "name")?, port(m.port, "port")?))), field)
}

/// Converts target ports to protobuf messages.
pub(super) fn to_targets(ports: &BTreeMap<PortName, u16>) -> Vec<wire::PortTarget> {
    ports
        .iter()
        .map(|(name, port)| wire::PortTarget { name: name.to_string(), port: (*port).into() })
        .collect()
}

impl Wire for Endpoint {
    type Message = wire::Endpoint;

    fn to_wire(&self) -> wire::Endpoint {
        wire::Endpoint {
            id: self.id.as_str().to_owned(),
            address: address_bytes(self.address),
            ports: to_targets(&self.ports),
            ready: self.ready,
            draining: self.draining,
            locality: Some(self.locality.to_wire()),
            spiffe_id: self.spiffe_id.as_ref().map(ToString::to_string),
            inbound_port: self.inbound_port.map(u32::from),
            hostname: self.hostname.as_ref().map(ToString::to_string),
            network: self.network.as_ref().map(ToString::to_string),
            stray: self.stray,
        }
    }

    fn from_wire(m: wire::Endpoint) -> Result<Self, InvalidMessage> {
        EndpointDecoder::default().decode(m)
    }
}

/// Converts the endpoints of one service. They usually have the same ports and SPIFFE ID, which are then validated and
/// allocated only once.
#[derive(Default)]
pub(super) struct EndpointDecoder {
    ports: LastConversion<Vec<wire::PortTarget>, Arc<BTreeMap<PortName, u16>>>,
    spiffe_id: LastConversion<Option<String>, Option<SpiffeId>>,
}

/// A cache of one field's last valid message, and of the value that it was converted to.
#[derive(Default)]
struct LastConversion<M, T>(Option<(M, T)>);

impl<M: PartialEq, T: Clone> LastConversion<M, T> {
    fn get_or_convert(
        &mut self,
        message: M,
        convert: impl FnOnce(&M) -> Result<T, InvalidMessage>,
    ) -> Result<T, InvalidMessage> {
        if let Some((last, value)) = &self.0
            && *last == message
        {
            return Ok(value.clone());
        }
        let value = convert(&message)?;
        self.0 = Some((message, value.clone()));
        Ok(value)
    }
}

impl EndpointDecoder {
    pub(super) fn decode(&mut self, m: wire::Endpoint) -> Result<Endpoint, InvalidMessage> {
        Ok(Endpoint {
            id: name(&m.id, "id")?,
            address: address(&m.address, "address")?,
            ports: self.ports.get_or_convert(m.ports, |ports| targets(ports, "ports").map(Arc::new))?,
            ready: m.ready,
            draining: m.draining,
            locality: required(m.locality, "locality")?,
            spiffe_id: self
                .spiffe_id
                .get_or_convert(m.spiffe_id, |id| optional_name(id.as_deref(), "spiffe_id"))?,
            inbound_port: optional_port(m.inbound_port, "inbound_port")?,
            hostname: optional_name(m.hostname.as_deref(), "hostname")?,
            network: optional_name(m.network.as_deref(), "network")?,
            stray: m.stray,
        })
    }
}

impl Wire for GatewayAddress {
    type Message = wire::GatewayAddress;

    fn to_wire(&self) -> wire::GatewayAddress {
        wire::GatewayAddress {
            host: Some(match &self.host {
                GatewayHost::Ip(ip) => wire::gateway_address::Host::Ip(address_bytes(*ip)),
                GatewayHost::Dns(name) => wire::gateway_address::Host::Dns(name.to_string()),
            }),
            port: self.port.into(),
        }
    }

    fn from_wire(m: wire::GatewayAddress) -> Result<Self, InvalidMessage> {
        Ok(GatewayAddress {
            host: match m.host {
                Some(wire::gateway_address::Host::Ip(bytes)) => GatewayHost::Ip(address(&bytes, "ip")?),
                Some(wire::gateway_address::Host::Dns(text)) => GatewayHost::Dns(name(&text, "dns")?),
                None => return Err(InvalidMessage::unknown("host")),
            },
            port: port(m.port, "port")?,
        })
    }
}

impl Wire for Gateway {
    type Message = wire::Gateway;

    fn to_wire(&self) -> wire::Gateway {
        wire::Gateway {
            address: Some(self.address.to_wire()),
            network: self.network.to_string(),
            locality: Some(self.locality.to_wire()),
            weight: self.weight,
            ready: self.ready,
        }
    }

    fn from_wire(m: wire::Gateway) -> Result<Self, InvalidMessage> {
        Ok(Gateway {
            address: required(m.address, "address")?,
            network: name(&m.network, "network")?,
            locality: required(m.locality, "locality")?,
            weight: m.weight,
            ready: m.ready,
        })
    }
}

impl Wire for Bundle {
    type Message = wire::Bundle;

    fn to_wire(&self) -> wire::Bundle {
        wire::Bundle {
            trust_domain: self.trust_domain.to_string(),
            sequence: self.sequence,
            refresh_hint_s: self.refresh_hint_s,
            roots: self.roots.clone(),
        }
    }

    fn from_wire(m: wire::Bundle) -> Result<Self, InvalidMessage> {
        if m.roots.is_empty() {
            return Err(InvalidMessage::new("roots", "must contain at least one certificate"));
        }
        check_max_len(&m.roots, MAX_ROOTS, "roots")?;
        for (i, root) in m.roots.iter().enumerate() {
            if root.is_empty() || root.len() > MAX_ROOT_BYTES {
                let rule = format!(
                    "must be a DER certificate of at most {MAX_ROOT_BYTES} bytes, not {}",
                    root.len()
                );
                return Err(InvalidMessage::new(&format!("roots[{i}]"), rule));
            }
        }
        Ok(Bundle {
            trust_domain: name(&m.trust_domain, "trust_domain")?,
            sequence: m.sequence,
            refresh_hint_s: m.refresh_hint_s,
            roots: m.roots,
        })
    }
}

/// Decodes a nested message into an `Arc`.
pub(super) fn shared<T: Wire>(message: T::Message, field: &str) -> Result<Arc<T>, InvalidMessage> {
    inner(message, field).map(Arc::new)
}
