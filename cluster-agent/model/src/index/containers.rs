//! The parts of a pod's containers that node mode, host ports and the status of policies need. Nothing in them is validated.

use super::HostPort;
use sealane_core::labels::CAPTURE_CONTAINER;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::fmt;

/// A pod's containers. Anything that is no container counts as none.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ContainerList(Vec<Container>);

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    name: Value,
    ports: Value,
    liveness_probe: Value,
    readiness_probe: Value,
    startup_probe: Value,
    lifecycle: Value,
    security_context: Value,
}

/// A port to which the kubelet connects, for a probe or a lifecycle hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProbePort {
    /// The port's number.
    pub number: u16,
    /// Whether the scheme is HTTPS.
    pub uses_tls: bool,
}

impl ContainerList {
    pub(super) fn first_name(&self) -> Option<&str> {
        self.0.first()?.name.as_str()
    }

    pub(super) fn host_ports(&self) -> Box<[HostPort]> {
        self.0
            .iter()
            .filter_map(|container| container.ports.as_array())
            .flatten()
            .filter_map(HostPort::of)
            .collect()
    }

    pub(super) fn declares_port(&self, number: u16) -> bool {
        let mut ports = self.0.iter().filter_map(|container| container.ports.as_array()).flatten();
        ports.any(|port| {
            port["containerPort"] == number
                && port["protocol"].as_str().is_none_or(|protocol| protocol == "TCP")
        })
    }

    pub(super) fn udp_ports(&self) -> impl Iterator<Item = u16> {
        let ports = self.0.iter().filter_map(|container| container.ports.as_array()).flatten();
        ports
            .filter(|port| port["protocol"] == "UDP")
            .filter_map(|port| port["containerPort"].as_u64()?.try_into().ok())
    }

    /// Whether a container may change the pod's nftables rules.
    pub(super) fn has_net_admin(&self) -> bool {
        self.0.iter().any(Container::has_net_admin)
    }

    /// Like [`Self::has_net_admin`], but the init container that writes the capture rules does not count.
    pub(super) fn has_net_admin_besides_capture(&self) -> bool {
        self.0.iter().filter(|container| container.name != CAPTURE_CONTAINER).any(Container::has_net_admin)
    }

    pub(super) fn probe_ports(&self) -> impl Iterator<Item = ProbePort> {
        self.0.iter().flat_map(|container| {
            let Container { liveness_probe, readiness_probe, startup_probe, lifecycle, .. } = container;
            let actions = [
                liveness_probe,
                readiness_probe,
                startup_probe,
                &lifecycle["postStart"],
                &lifecycle["preStop"],
            ];
            let handlers = actions
                .into_iter()
                .flat_map(|action| ["httpGet", "tcpSocket", "grpc"].map(|kind| &action[kind]));
            handlers.filter_map(|handler| {
                Some(ProbePort {
                    number: container.port_number(&handler["port"])?,
                    uses_tls: handler["scheme"] == "HTTPS",
                })
            })
        })
    }
}

impl Container {
    fn has_net_admin(&self) -> bool {
        let grants = |capability: &str| {
            ["NET_ADMIN", "ALL"].contains(&capability.to_ascii_uppercase().trim_start_matches("CAP_"))
        };
        let added = self.security_context["capabilities"]["add"].as_array().into_iter().flatten();
        self.security_context["privileged"] == true || added.filter_map(Value::as_str).any(grants)
    }

    /// Resolves a port number, or the name of one of the container's ports.
    fn port_number(&self, port: &Value) -> Option<u16> {
        let number = match port {
            Value::String(_) => {
                &self.ports.as_array()?.iter().find(|declared| declared["name"] == *port)?["containerPort"]
            }
            number => number,
        };
        number.as_u64()?.try_into().ok()
    }
}

impl<'de> Deserialize<'de> for ContainerList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ContainerVisitor)
    }
}

struct ContainerVisitor;

macro_rules! ignore_scalars {
    ($($visit:ident($($value:ty)?)),*) => {
        $(fn $visit<E>(self $(, _: $value)?) -> Result<ContainerList, E> {
            Ok(ContainerList::default())
        })*
    };
}

impl<'de> Visitor<'de> for ContainerVisitor {
    type Value = ContainerList;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of containers")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<ContainerList, A::Error> {
        let mut containers = Vec::new();
        while let Some(ContainerList(item)) = items.next_element()? {
            containers.extend(item);
        }
        Ok(ContainerList(containers))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ContainerList, A::Error> {
        Ok(ContainerList(vec![Container::deserialize(MapAccessDeserializer::new(map))?]))
    }

    ignore_scalars!(
        visit_unit(),
        visit_none(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn probe_ports_are_found_by_number_and_by_name() {
        let containers: ContainerList = serde_json::from_value(json!([
            {"name": "app", "ports": [{"name": "web", "containerPort": 8080}], "livenessProbe": {"httpGet": {"port": "web"}},
             "readinessProbe": {"grpc": {"port": 9090}}, "lifecycle": {"preStop": {"httpGet": {"port": 8081, "scheme": "HTTPS"}}}},
            {"name": 7, "ports": 5, "startupProbe": {"tcpSocket": {"port": "web"}}, "livenessProbe": {"exec": {}}},
            "no container",
        ]))
        .unwrap();
        let ports = containers.probe_ports().map(|port| (port.number, port.uses_tls));
        assert_eq!(Vec::from_iter(ports), [(8080, false), (9090, false), (8081, true)]);
    }
}
