//! Converts the health reports of proxies, and the advice of their agent. `sealane_balance::advice` has the rules.

use sealane_balance::advice::{ClusterAdvice, ClusterReport, Verdict};
use sealane_core::name::ServiceKey;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_proto::{InvalidMessage, Wire};
use std::collections::{BTreeMap, BTreeSet};

/// The most called services in one report.
pub const MAX_CALLED_SERVICES: usize = 1_024;
/// The most ports in one message.
pub const MAX_PORTS: usize = 256;
/// The most clusters of one port.
pub const MAX_CLUSTERS: usize = 64;

/// An import, and the number of one of its ports.
pub type ServicePort = (ServiceKey, u16);

/// One report of a proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// The imports whose advice the proxy subscribes to.
    pub called: BTreeSet<ServiceKey>,
    /// The results at the ports with a recent failure or an ejected cluster.
    pub ports: BTreeMap<ServicePort, Vec<ClusterReport>>,
}

/// The agent's advice about some ports. An empty list withdraws a port's advice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthAdvice(pub BTreeMap<ServicePort, Vec<ClusterAdvice>>);

/// Decodes a list of at most `max` entries with different keys.
fn decode_map<M, K: Ord, V>(
    messages: Vec<M>,
    name: &str,
    max: usize,
    decode: impl Fn(M) -> Result<(K, V), InvalidMessage>,
) -> Result<BTreeMap<K, V>, InvalidMessage> {
    if messages.len() > max {
        return Err(InvalidMessage::new(name, format!("must have at most {max} entries")));
    }
    let mut entries = BTreeMap::new();
    for (index, message) in messages.into_iter().enumerate() {
        let (key, value) = decode(message).map_err(|error| error.within(&format!("{name}[{index}]")))?;
        if entries.insert(key, value).is_some() {
            return Err(InvalidMessage::new(&format!("{name}[{index}]"), "repeats an earlier entry"));
        }
    }
    Ok(entries)
}

impl Wire for HealthReport {
    type Message = wire::HealthReport;

    fn to_wire(&self) -> wire::HealthReport {
        let encode = |&ClusterReport { cluster, successes, failures, is_ejected }: &ClusterReport| {
            wire::ClusterHealthReport { cluster, successes, failures, ejected: is_ejected }
        };
        let ports = self.ports.iter().map(|((service, port), clusters)| wire::PortHealthReport {
            service: Some(service.to_wire()),
            port: u32::from(*port),
            clusters: clusters.iter().map(encode).collect(),
        });
        wire::HealthReport { called: field::to_list(&self.called), ports: ports.collect() }
    }

    fn from_wire(message: wire::HealthReport) -> Result<Self, InvalidMessage> {
        let decode = |wire::ClusterHealthReport { cluster, successes, failures, ejected }| {
            Ok((cluster, ClusterReport { cluster, successes, failures, is_ejected: ejected }))
        };
        let ports = decode_map(message.ports, "ports", MAX_PORTS, |port| {
            let key = (field::required(port.service, "service")?, field::port(port.port, "port")?);
            Ok((key, decode_map(port.clusters, "clusters", MAX_CLUSTERS, decode)?.into_values().collect()))
        })?;
        let called = decode_map(message.called, "called", MAX_CALLED_SERVICES, |service| {
            Ok((ServiceKey::from_wire(service)?, ()))
        })?;
        Ok(HealthReport { called: called.into_keys().collect(), ports })
    }
}

fn encode_advice(advice: &ClusterAdvice) -> wire::ClusterHealthAdvice {
    let ClusterAdvice { cluster, verdict, is_confirmed } = *advice;
    let verdict = match verdict {
        Verdict::Failing => wire::HealthVerdict::Failing,
        Verdict::Worse => wire::HealthVerdict::Worse,
        Verdict::Recovered => wire::HealthVerdict::Recovered,
    };
    wire::ClusterHealthAdvice { cluster, verdict: verdict.into(), confirmed: is_confirmed }
}

fn decode_advice(message: wire::ClusterHealthAdvice) -> Result<(u64, ClusterAdvice), InvalidMessage> {
    let wire::ClusterHealthAdvice { cluster, verdict, confirmed } = message;
    let verdict = match wire::HealthVerdict::try_from(verdict) {
        Ok(wire::HealthVerdict::Failing) => Verdict::Failing,
        Ok(wire::HealthVerdict::Worse) => Verdict::Worse,
        Ok(wire::HealthVerdict::Recovered) => Verdict::Recovered,
        Ok(wire::HealthVerdict::Unspecified) | Err(_) => {
            return Err(InvalidMessage::new("verdict", format!("has the unknown value {verdict}")));
        }
    };
    Ok((cluster, ClusterAdvice { cluster, verdict, is_confirmed: confirmed }))
}

impl Wire for HealthAdvice {
    type Message = wire::HealthAdvice;

    fn to_wire(&self) -> wire::HealthAdvice {
        let ports = self.0.iter().map(|((service, port), clusters)| wire::PortHealthAdvice {
            service: Some(service.to_wire()),
            port: u32::from(*port),
            clusters: clusters.iter().map(encode_advice).collect(),
        });
        wire::HealthAdvice { ports: ports.collect() }
    }

    fn from_wire(message: wire::HealthAdvice) -> Result<Self, InvalidMessage> {
        let ports = decode_map(message.ports, "ports", MAX_PORTS, |port| {
            let key = (field::required(port.service, "service")?, field::port(port.port, "port")?);
            let clusters = decode_map(port.clusters, "clusters", MAX_CLUSTERS, decode_advice)?;
            Ok((key, clusters.into_values().collect()))
        });
        ports.map(HealthAdvice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cart(port: u16) -> ServicePort {
        (ServiceKey::parse("shop/cart").unwrap(), port)
    }

    fn report() -> HealthReport {
        let clusters = vec![
            ClusterReport { cluster: 1, successes: 2, failures: 3, is_ejected: true },
            ClusterReport { cluster: u64::MAX, successes: u32::MAX, failures: 0, is_ejected: false },
        ];
        HealthReport { called: [cart(80).0].into(), ports: [(cart(80), clusters)].into() }
    }

    fn advice() -> HealthAdvice {
        let verdicts = [Verdict::Failing, Verdict::Worse, Verdict::Recovered].into_iter().zip(0..);
        let clusters =
            verdicts.map(|(verdict, cluster)| ClusterAdvice { cluster, verdict, is_confirmed: cluster == 1 });
        HealthAdvice([(cart(80), clusters.collect()), (cart(81), Vec::new())].into())
    }

    #[test]
    fn reports_and_advice_round_trip() {
        assert_eq!(HealthReport::decode(&report().encode()), Ok(report()));
        assert_eq!(HealthAdvice::decode(&advice().encode()), Ok(advice()));
    }

    #[test]
    fn an_invalid_message_is_rejected_with_its_field() {
        let invalid_field = |edit: fn(&mut wire::HealthReport)| {
            let mut message = report().to_wire();
            edit(&mut message);
            HealthReport::from_wire(message).unwrap_err().field
        };
        assert_eq!(invalid_field(|message| message.ports[0].port = 0), "ports[0].port");
        assert_eq!(invalid_field(|message| message.ports[0].clusters[1].cluster = 1), "ports[0].clusters[1]");
        assert_eq!(invalid_field(|message| message.ports.resize(MAX_PORTS + 1, Default::default())), "ports");
        let mut message = advice().to_wire();
        message.ports[0].clusters[2].verdict = 99;
        assert_eq!(HealthAdvice::from_wire(message).unwrap_err().field, "ports[0].clusters[2].verdict");
    }
}
