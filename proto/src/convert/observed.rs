//! Conversions of observed calls and of outside traffic.

use super::field::{
    address, address_bytes, check_max_len, inner, list, name, optional, optional_name, port, required,
    to_list,
};
use super::summary::text;
use super::{InvalidMessage, Wire, WireEnum, wire_enum};
use crate::summary::v1 as wire;
use sealane_core::diagnostics::observed::{
    CallRecord, CallReport, MAX_REPORTED_CALLS, NameCaveat, ObservedCall, ObservedCaller,
};
use sealane_core::diagnostics::outside::{
    EgressVerdict, MAX_OUTSIDE_EDGES, OutsideCounts, OutsideDestination, OutsideEdge, OutsideHost,
    OutsideProtocol, OutsideTraffic,
};
use sealane_core::time::Millis;
use wire::call_record::Kind;

wire_enum!(OutsideProtocol, wire::OutsideProtocol, [Tls, Http, Tcp, Udp]);
wire_enum!(
    NameCaveat,
    wire::NameCaveat,
    [OtherAddresses, EncryptedClientHello, LookupFailed, ServiceEndpoint]
);
wire_enum!(EgressVerdict, wire::EgressVerdict, [Refused, Audited, Allowed]);

impl Wire for OutsideDestination {
    type Message = wire::OutsideDestination;

    fn to_wire(&self) -> wire::OutsideDestination {
        wire::OutsideDestination {
            host: self.host.to_string(),
            port: self.port.into(),
            protocol: self.protocol.to_number(),
        }
    }

    fn from_wire(m: wire::OutsideDestination) -> Result<Self, InvalidMessage> {
        // Names are copied into suggested policies, so a proxy must not report a wildcard or markup.
        let is_name_byte = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
        let host = match m.host.parse() {
            Ok(address) => OutsideHost::Address(address),
            Err(_) if (1..=253).contains(&m.host.len()) && m.host.bytes().all(is_name_byte) => {
                OutsideHost::Name(m.host.into())
            }
            Err(_) => {
                return Err(InvalidMessage::new(
                    "host",
                    "must be an IP address, or a DNS name in lower case",
                ));
            }
        };
        Ok(OutsideDestination {
            host,
            port: port(m.port, "port")?,
            protocol: OutsideProtocol::from_number(m.protocol, "protocol")?,
        })
    }
}

impl Wire for (OutsideEdge, OutsideCounts) {
    type Message = wire::OutsideEdge;

    fn to_wire(&self) -> wire::OutsideEdge {
        let (edge, counts) = self;
        wire::OutsideEdge {
            workload: edge.workload.clone(),
            caller_service: edge.caller_service.as_ref().map(Wire::to_wire),
            destination: Some(edge.destination.to_wire()),
            verdict: edge.verdict.to_number(),
            denied_by: edge.denied_by.clone(),
            via: edge.via.as_ref().map(Wire::to_wire),
            connections: counts.connections,
            failures: counts.failures,
            sent: counts.sent,
            received: counts.received,
        }
    }

    fn from_wire(m: wire::OutsideEdge) -> Result<Self, InvalidMessage> {
        let edge = OutsideEdge {
            workload: text(m.workload, "workload")?,
            caller_service: optional(m.caller_service, "caller_service")?,
            destination: required(m.destination, "destination")?,
            verdict: EgressVerdict::from_number(m.verdict, "verdict")?,
            denied_by: text(m.denied_by, "denied_by")?,
            via: optional(m.via, "via")?,
        };
        Ok((
            edge,
            OutsideCounts {
                connections: m.connections,
                failures: m.failures,
                sent: m.sent,
                received: m.received,
            },
        ))
    }
}

impl Wire for OutsideTraffic {
    type Message = wire::OutsideTraffic;

    fn to_wire(&self) -> wire::OutsideTraffic {
        let edges = self.edges.iter().map(|(edge, counts)| (edge.clone(), *counts).to_wire()).collect();
        wire::OutsideTraffic { edges, omitted: self.omitted, policies: self.policies }
    }

    fn from_wire(m: wire::OutsideTraffic) -> Result<Self, InvalidMessage> {
        check_max_len(&m.edges, MAX_OUTSIDE_EDGES, "edges")?;
        let mut traffic =
            OutsideTraffic { omitted: m.omitted, policies: m.policies, ..OutsideTraffic::default() };
        for edge in m.edges {
            let connections = edge.connections;
            // A verdict or a protocol of a newer version must not invalidate the whole summary.
            match <(OutsideEdge, OutsideCounts)>::from_wire(edge) {
                Ok((edge, counts)) => traffic.edges.entry(edge).or_default().add(&counts),
                Err(_) => traffic.omitted = traffic.omitted.saturating_add(connections),
            }
        }
        Ok(traffic)
    }
}

impl Wire for ObservedCaller {
    type Message = wire::ObservedCaller;

    fn to_wire(&self) -> wire::ObservedCaller {
        let mut m = wire::ObservedCaller::default();
        match self {
            ObservedCaller::Mtls { identity, cluster } => {
                (m.identity, m.cluster) =
                    (Some(identity.to_string()), cluster.as_ref().map(ToString::to_string));
            }
            ObservedCaller::PlaintextPod { namespace, account } => {
                (m.namespace, m.service_account) = (Some(namespace.to_string()), account.to_string());
            }
            ObservedCaller::Plaintext => {}
        }
        m
    }

    fn from_wire(m: wire::ObservedCaller) -> Result<Self, InvalidMessage> {
        Ok(match (m.identity, m.namespace) {
            (Some(identity), _) => ObservedCaller::Mtls {
                identity: name(&identity, "identity")?,
                cluster: optional_name(m.cluster.as_deref(), "cluster")?,
            },
            (None, Some(namespace)) => ObservedCaller::PlaintextPod {
                namespace: name(&namespace, "namespace")?,
                account: name(&m.service_account, "service_account")?,
            },
            (None, None) => ObservedCaller::Plaintext,
        })
    }
}

impl Wire for CallRecord {
    type Message = wire::CallRecord;

    fn to_wire(&self) -> wire::CallRecord {
        let kind = match &self.call {
            ObservedCall::Inbound { service, port, caller } => Kind::Inbound(wire::InboundCall {
                service: service.as_ref().map(Wire::to_wire),
                port: (*port).into(),
                caller: Some(caller.to_wire()),
            }),
            ObservedCall::Import { identity, service, port } => Kind::Import(wire::ImportCall {
                identity: identity.to_string(),
                service: Some(service.to_wire()),
                port: (*port).into(),
            }),
            ObservedCall::Outside(destination, _) => Kind::Outside(destination.to_wire()),
            ObservedCall::Local(service) => Kind::Local(service.to_wire()),
        };
        let caveat = if let ObservedCall::Outside(_, caveat) = self.call { caveat } else { None };
        wire::CallRecord {
            kind: Some(kind),
            address: self.address.map(address_bytes),
            first_seen_ms: self.first_seen.0,
            last_seen_ms: self.last_seen.0,
            caveat: caveat.map_or(0, WireEnum::to_number),
        }
    }

    fn from_wire(m: wire::CallRecord) -> Result<Self, InvalidMessage> {
        let call = match m.kind.ok_or_else(|| InvalidMessage::unknown("kind"))? {
            Kind::Inbound(call) => ObservedCall::Inbound {
                service: optional(call.service, "inbound.service")?,
                port: port(call.port, "inbound.port")?,
                caller: required(call.caller, "inbound.caller")?,
            },
            Kind::Import(call) => ObservedCall::Import {
                identity: name(&call.identity, "import.identity")?,
                service: required(call.service, "import.service")?,
                port: port(call.port, "import.port")?,
            },
            // A caveat of a newer version must not invalidate the whole list.
            Kind::Outside(destination) => ObservedCall::Outside(
                inner(destination, "outside")?,
                NameCaveat::from_number(m.caveat, "caveat").ok(),
            ),
            Kind::Local(service) => ObservedCall::Local(inner(service, "local")?),
        };
        Ok(CallRecord {
            call,
            address: m.address.map(|bytes| address(&bytes, "address")).transpose()?,
            first_seen: Millis(m.first_seen_ms),
            last_seen: Millis(m.last_seen_ms),
        })
    }
}

impl Wire for CallReport {
    type Message = wire::CallReport;

    fn to_wire(&self) -> wire::CallReport {
        wire::CallReport {
            calls: to_list(self.calls.iter().filter(|record| !record.call.is_local())),
            local_calls: to_list(self.calls.iter().filter(|record| record.call.is_local())),
            overflowed: self.has_overflowed,
            outside: Some(self.outside.to_wire()),
        }
    }

    fn from_wire(mut m: wire::CallReport) -> Result<Self, InvalidMessage> {
        m.calls.append(&mut m.local_calls);
        check_max_len(&m.calls, MAX_REPORTED_CALLS, "calls")?;
        Ok(CallReport {
            calls: list(m.calls, "calls")?,
            has_overflowed: m.overflowed,
            outside: required(m.outside, "outside")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_keeps_local_calls_out_of_the_list_that_older_agents_read() {
        let calls = [
            ObservedCall::Inbound { service: None, port: 80, caller: ObservedCaller::Plaintext },
            ObservedCall::Local("shop/cart".parse().unwrap()),
        ];
        let calls = calls.map(|call| CallRecord::new(call, None, Millis(0))).into();
        let report = CallReport { calls, ..CallReport::default() };
        let message = report.to_wire();
        assert_eq!(message.calls, [report.calls[0].to_wire()]);
        assert_eq!(CallReport::from_wire(message), Ok(report));
    }
}
