//! The destinations of a ServiceEntry.

use crate::Severity;
use crate::egress::{AllowedDestination, EgressTarget, parse_range, read_host, read_port, read_range};
use crate::field::{Field, InputObject};
use crate::inventory::list;
use sealane_core::net::cidr::Cidr;
use sealane_route::hostname::HostPattern;

/// The protocols in which the client sends the host's name.
const NAMING_PROTOCOLS: [&str; 6] = ["HTTP", "HTTP2", "GRPC", "GRPC-WEB", "HTTPS", "TLS"];

pub(super) struct ServiceEntry<'a> {
    pub(super) object: &'a InputObject,
    pub(super) hosts: Vec<HostPattern>,
    addresses: Vec<Cidr>,
    ports: Vec<EntryPort>,
    export_to: Vec<String>,
}

struct EntryPort {
    number: u16,
    protocol: PortProtocol,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PortProtocol {
    /// One of [`NAMING_PROTOCOLS`].
    TlsOrHttp,
    Tcp,
    Udp,
}

impl<'a> ServiceEntry<'a> {
    /// `None` if the entry allows nothing. `severity` is that of a difference that can lead to other addresses than in Istio.
    pub(super) fn read(object: &'a InputObject, default_export: &[&str], severity: Severity) -> Option<Self> {
        let spec = object.traffic_spec();
        if spec.get("location").text() == Some("MESH_INTERNAL") || spec.get("workloadSelector").is_set() {
            spec.accept();
            spec.warn(
                "is not converted, because its workloads are in the mesh: use a Service or a ForeignService",
            );
            return None;
        }
        let mut export_to = spec.get("exportTo").texts();
        if export_to.is_empty() {
            export_to.extend(default_export);
        }
        let keeps_address = spec.get("resolution").text().is_none_or(|it| it == "NONE");
        let addresses = real_addresses(&spec, keeps_address);
        let entry = ServiceEntry {
            object,
            hosts: spec.get("hosts").items().iter().filter_map(read_host).collect(),
            ports: spec
                .get("ports")
                .items()
                .iter()
                .filter_map(|port| EntryPort::read(port, &addresses))
                .collect(),
            addresses,
            export_to: export_to
                .into_iter()
                .map(|it| if it == "." { object.namespace.clone() } else { it.to_owned() })
                .collect(),
        };
        spec.get("hosts").require(entry.hosts.first());
        if spec.get("ports").items().is_empty() {
            spec.warn("has no ports, so it allows nothing");
        }
        if entry.addresses.is_empty() && entry.ports.iter().any(|port| port.protocol == PortProtocol::Tcp) {
            if entry.hosts.iter().any(is_wildcard) {
                spec.get("hosts").warn(
"a wildcard at a TCP port needs agents and proxies of 0.5, and allows only the addresses that the proxy sees in \
                     the pod's DNS responses. For older agents, list exact names or addresses",
);
            } else if keeps_address {
                spec.get("hosts")
                    .warn("TCP ports allow only the addresses of these names, where Istio may allow any");
            }
        }
        let endpoints = spec.get("endpoints");
        if !endpoints.accept()[0].is_null() {
            let reason = "is left out: pods connect to the dialled address, or to one that DNS or hostAliases give for the name";
            endpoints.note(severity, reason.to_owned());
        }
        (!object.has_errors()).then_some(entry)
    }

    /// Its own namespace, and those that `exportTo` names.
    pub(super) fn namespaces(&self) -> impl Iterator<Item = &str> {
        let names = self.export_to.iter().chain([&self.object.namespace]);
        names.map(String::as_str).filter(|name| !matches!(*name, "*" | "~"))
    }

    /// `None` is a namespace that no object names.
    pub(super) fn is_exported_to(&self, namespace: Option<&str>) -> bool {
        self.export_to.is_empty()
            || self.export_to.iter().any(|it| it == "*" || Some(it.as_str()) == namespace)
    }

    /// The destinations of the hosts that `filter` covers. At a TCP or UDP port, Istio ignores the hosts if there are addresses.
    pub(super) fn destinations(
        &self,
        filter: &HostPattern,
    ) -> impl Iterator<Item = AllowedDestination> + use<'_, 'a> {
        let hosts: Vec<_> = self.hosts.iter().filter(|host| filter.matches(host.as_str())).collect();
        let addresses = if hosts.is_empty() { &[][..] } else { &self.addresses[..] };
        self.ports.iter().flat_map(move |port| {
            let by_name = hosts.clone().into_iter().filter_map(move |host| match port.protocol {
                PortProtocol::TlsOrHttp => Some(EgressTarget::Host(host.clone())),
                PortProtocol::Tcp if addresses.is_empty() => Some(EgressTarget::TcpHost(host.clone())),
                PortProtocol::Tcp | PortProtocol::Udp => None,
            });
            let targets = by_name.chain(addresses.iter().map(move |range| match port.protocol {
                PortProtocol::Udp => EgressTarget::UdpAddresses(*range),
                PortProtocol::TlsOrHttp | PortProtocol::Tcp => EgressTarget::Addresses(*range),
            }));
            targets.map(move |target| AllowedDestination { target, port: Some(port.number) })
        })
    }
}

impl EntryPort {
    fn read(port: &Field<'_>, addresses: &[Cidr]) -> Option<Self> {
        port.get("name").accept();
        let protocol = port.get("protocol").text().unwrap_or_default().to_ascii_uppercase();
        let target = port.get("targetPort").integer::<u16>();
        let number = read_port(&port.get("number"))?;
        let protocol = match protocol.as_str() {
            "UDP" if addresses.is_empty() => {
                port.warn("is left out, because a UDP rule needs addresses: an enforced EgressPolicy refuses other UDP to the outside, except DNS");
                return None;
            }
            "UDP" => {
                port.warn("gives a rule with protocol: UDP, which needs agents and proxies of 0.5. For an older agent, the policy is invalid");
                PortProtocol::Udp
            }
            name if NAMING_PROTOCOLS.contains(&name) => PortProtocol::TlsOrHttp,
            _ => PortProtocol::Tcp,
        };
        if target.is_some_and(|target| target != number) {
            port.get("targetPort").warn(format!("is left out: pods connect to port {number}"));
        }
        Some(EntryPort { number, protocol })
    }
}

fn is_wildcard(host: &HostPattern) -> bool {
    host.as_str().starts_with('*')
}

/// The `addresses` that Istio connects to. It replaces the others with an endpoint or a DNS answer.
fn real_addresses(spec: &Field<'_>, keeps_address: bool) -> Vec<Cidr> {
    let endpoints: Vec<_> =
        list(spec.get("endpoints").peek()).filter_map(|it| parse_range(it["address"].as_str()?)).collect();
    let mut addresses = Vec::new();
    for field in spec.get("addresses").items() {
        match read_range(&field) {
            Some(range) if keeps_address || endpoints.contains(&range) => addresses.push(range),
            Some(_) => {
                field.warn("is left out, because it is a virtual address: pods must dial the real name")
            }
            None => {}
        }
    }
    addresses
}
