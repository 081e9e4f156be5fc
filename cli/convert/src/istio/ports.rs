//! The ports of a policy's pods. Istio's conditions on requests apply to all ports, but an `http` rule must name its own.

use crate::access::{MISSING_PORTS, warn_of_undeclared_port};
use crate::field::Field;
use crate::inventory::Inventory;
use crate::scope::PodScope;
use sealane_route::access::AccessRule;
use std::collections::BTreeSet;

/// The ports that the pods' Services declare.
pub(super) struct PodPorts {
    pub(super) all: Vec<u16>,
    http: Vec<u16>,
    /// The ports with another declared protocol. Istio reads no request on them.
    tcp: Vec<u16>,
    /// The ports on which Istio detects the protocol, because a Service declares none.
    undeclared: Vec<u16>,
    /// The `tcp` ports on which an ingress gateway reads requests, because it terminates TLS.
    pub(super) https: Vec<u16>,
    /// Whether the selector names an ingress gateway.
    pub(super) is_gateway: bool,
}

impl PodPorts {
    pub(super) fn new(inventory: &Inventory<'_>, scope: &PodScope) -> Self {
        if let Some(gateway) = &scope.gateway {
            let (http, tcp) = (gateway.http_ports.clone(), gateway.tcp_ports.clone());
            let all = [&http[..], &tcp].concat();
            return PodPorts { all, http, tcp, undeclared: Vec::new(), https: Vec::new(), is_gateway: true };
        }
        let [mut all, mut http, mut tcp, mut undeclared, mut https] = <[BTreeSet<u16>; 5]>::default();
        for port in inventory.pod_ports(scope) {
            let number = port.number;
            all.insert(number);
            undeclared.extend(port.is_undeclared.then_some(number));
            https.extend(port.is_https.then_some(number));
            http.extend(port.is_http.then_some(number));
            tcp.extend((!port.is_http && !port.is_undeclared).then_some(number));
        }
        let [all, http, tcp, undeclared, https] = [all, http, tcp, undeclared, https].map(Vec::from_iter);
        let is_gateway = scope.labels.iter().any(|(name, value)| {
            name == "istio"
                || name == "gateway.networking.k8s.io/gateway-name"
                || value.ends_with("ingressgateway")
        });
        PodPorts { all, http, tcp, undeclared, https, is_gateway }
    }

    pub(super) fn tcp_only(&self) -> Vec<u16> {
        self.tcp
            .iter()
            .copied()
            .filter(|port| !self.http.contains(port) && !self.undeclared.contains(port))
            .collect()
    }

    /// The ports on which a rule's requests are checked. Reports it if neither the rule nor a Service names one.
    pub(super) fn http_ports(&self, rule: &AccessRule, field: &Field<'_>) -> Vec<u16> {
        let mut ports = if rule.ports.is_empty() { self.http.clone() } else { rule.ports.clone() };
        if ports.is_empty() {
            field.fail(MISSING_PORTS);
        }
        for port in self.undeclared.iter().filter(|port| rule.ports.is_empty() && !ports.contains(port)) {
            warn_of_undeclared_port(field, *port);
        }
        let tcp_only = self.tcp_only();
        ports.retain(|port| !tcp_only.contains(port));
        for port in ports.iter().filter(|port| self.tcp.contains(port)) {
            field.fail(format!("port {port} is HTTP for one Service, and has another protocol for a second: narrow the selector, or correct appProtocol"));
        }
        ports
    }
}
