//! Istio's Gateway becomes one of Gateway API, with a listener for each server and host.
//!
//! Invariant: a server that restricts its clients in a way that is not converted gets no listener.

mod client_validation;

use super::NETWORKING;
use super::targets::GatewayPods;
use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, Service, list};
use crate::manifest::{GATEWAY_VERSION, check_manifest, manifest};
use crate::output::Output;
use crate::scope::{GatewayScope, PodScope};
use sealane_route::hostname::HostPattern;
use sealane_route::object::GATEWAY_GROUP;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The limits of the CRDs.
const MAX_LISTENERS: usize = 64;
pub(super) const MAX_PARENT_REFS: usize = 32;

/// The listeners of the converted Gateways, by their namespace and name.
pub(super) type Gateways<'a> = BTreeMap<(&'a str, &'a str), Vec<Listener<'a>>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ListenerKind {
    Http,
    /// HTTP that only redirects to HTTPS.
    Redirect,
    Https,
    TlsPassthrough,
    TlsTerminate,
    Tcp,
}

impl ListenerKind {
    fn protocol(self) -> &'static str {
        match self {
            Self::Http | Self::Redirect => "HTTP",
            Self::Https => "HTTPS",
            Self::TlsPassthrough | Self::TlsTerminate => "TLS",
            Self::Tcp => "TCP",
        }
    }

    fn tls_mode(self) -> Option<&'static str> {
        match self {
            Self::Https | Self::TlsTerminate => Some("Terminate"),
            Self::TlsPassthrough => Some("Passthrough"),
            Self::Http | Self::Redirect | Self::Tcp => None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Listener<'a> {
    pub(super) name: String,
    pub(super) port: u16,
    pub(super) kind: ListenerKind,
    hostname: HostPattern,
    secrets: Vec<&'a str>,
    /// Istio's credential with the roots of the client certificates, if the listener requires one.
    client_ca: Option<&'a str>,
    /// The hosts that VirtualServices can bind to, each with their namespace or `*`.
    hosts: Vec<(&'a str, HostPattern)>,
}

impl Listener<'_> {
    /// The names that this listener serves for a host of a VirtualService.
    pub(super) fn serves(&self, namespace: &str, host: &HostPattern) -> Option<HostPattern> {
        let binds = self
            .hosts
            .iter()
            .any(|(own, pattern)| ["*", namespace].contains(own) && pattern.intersects(host));
        binds.then(|| if self.hostname.matches(host.as_str()) { host } else { &self.hostname }.clone())
    }

    fn to_json(&self, own_namespace: &str) -> Value {
        let namespaces: BTreeSet<&str> = self.hosts.iter().map(|(namespace, _)| *namespace).collect();
        let allowed =
            if self.kind == ListenerKind::Redirect || namespaces.iter().all(|it| *it == own_namespace) {
                Value::Null
            } else if namespaces.contains("*") {
                json!({"from": "All"})
            } else {
                let by_name =
                    json!({"key": "kubernetes.io/metadata.name", "operator": "In", "values": namespaces});
                json!({"from": "Selector", "selector": {"matchExpressions": [by_name]}})
            };
        let certificates = Vec::from_iter(self.secrets.iter().map(|name| json!({"name": name})));
        json!({
            "name": self.name,
            "port": self.port,
            "protocol": self.kind.protocol(),
            "hostname": Some(self.hostname.as_str()).filter(|name| !name.is_empty()),
            "tls": {"mode": self.kind.tls_mode(), "certificateRefs": certificates},
            "allowedRoutes": {"namespaces": allowed},
        })
    }
}

/// Reads a host name, or reports that Gateway API cannot name it.
pub(super) fn host_pattern(field: &Field<'_>, text: &str) -> Option<HostPattern> {
    let pattern = if text == "*" { Some(HostPattern::ANY) } else { HostPattern::parse(text).ok() };
    let pattern = pattern.filter(|_| text.parse::<std::net::IpAddr>().is_err());
    if pattern.is_none() {
        field.warn("is left out at the Gateway: its hosts must be DNS names, and a wildcard a whole label");
    }
    pattern
}

pub(super) fn convert<'a>(output: &mut Output<'a>, pods: &mut GatewayPods<'a>) -> Gateways<'a> {
    let all = output.inventory.all(NETWORKING, "Gateway").into_iter();
    all.filter_map(|object| {
        Some(((object.namespace.as_str(), object.name.as_str()), convert_one(output, object, pods)?))
    })
    .collect()
}

fn convert_one<'a>(
    output: &mut Output<'a>,
    object: &'a InputObject,
    pods: &mut GatewayPods<'a>,
) -> Option<Vec<Listener<'a>>> {
    let (spec, namespace, name) = (object.traffic_spec(), object.namespace.as_str(), object.name.as_str());
    let selector = spec.get("selector");
    if selector.labels().values().any(|value| value.contains("egress") || value.contains("eastwest")) {
        return leave_out(&spec, "it selects an egress or east-west gateway, which must not become public");
    }
    if output.inventory.find(GATEWAY_GROUP, "Gateway", namespace, name).is_some() {
        return leave_out(&spec, "the input has a Gateway of Gateway API with this name");
    }
    let mut listeners = Vec::new();
    let (mutual, others): (Vec<_>, Vec<_>) =
        spec.get("servers").items().into_iter().partition(client_validation::is_mutual);
    // The other servers come first, because they decide whether a port can require client certificates.
    let left_out = Vec::from_iter(
        others.iter().chain(&mutual).filter(|server| add_server(&mut listeners, server).is_none()),
    );
    left_out.into_iter().for_each(|server| report_exposed_hosts(server, &listeners));
    if listeners.is_empty() {
        return leave_out(&spec, "none of its servers is converted");
    }
    selector.warn(
        "the Gateway gets its own pods, a public load balancer and the ServiceAccount sealane-ingress-NAME. Move its DNS names, \
         and allow it in the backends' policies. Of what restricts Istio's gateway, only the AuthorizationPolicies of the input apply to it",
    );
    report_internal_service(output.inventory, &selector);
    let scope = gateway_scope(namespace, name, &listeners, service_ports(output.inventory, &selector));
    pods.0.push((selector, scope));
    let converted = Vec::from_iter(listeners.iter().map(|listener| listener.to_json(namespace)));
    let mut gateway = manifest(
        GATEWAY_VERSION,
        "Gateway",
        (namespace, name),
        json!({"gatewayClassName": "sealane", "listeners": converted}),
    );
    if let Some(tls) = client_validation::gateway_tls(name, &listeners) {
        gateway["spec"]["tls"] = tls;
    }
    check_manifest(&spec, &gateway);
    output.add(vec![object], gateway);
    let redirecting = listeners.extract_if(.., |listener| listener.kind == ListenerKind::Redirect);
    let parents = Vec::from_iter(
        redirecting.map(|it| json!({"kind": "Gateway", "name": name, "sectionName": it.name})),
    );
    for parents in parents.chunks(MAX_PARENT_REFS) {
        let filter =
            json!({"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "statusCode": 301}});
        let spec = json!({"parentRefs": parents, "rules": [{"filters": [filter]}]});
        output.add(
            vec![object],
            manifest(GATEWAY_VERSION, "HTTPRoute", (namespace, &format!("{name}-https-redirect")), spec),
        );
    }
    (!object.has_errors()).then_some(listeners)
}

/// The Services of the pods that an Istio Gateway selects.
fn services<'s, 'a>(inventory: &'s Inventory<'a>, selector: &Field<'_>) -> Vec<&'s Service<'a>> {
    let pods = PodScope { labels: selector.labels(), ..PodScope::default() };
    inventory.selected_services(&pods).filter(|_| !pods.labels.is_empty()).collect()
}

fn report_internal_service(inventory: &Inventory<'_>, selector: &Field<'_>) {
    let is_internal = |service: &&Service<'_>| {
        service.object.value["spec"]["type"].as_str().is_none_or(|kind| kind == "ClusterIP")
    };
    let services = services(inventory, selector);
    if !services.is_empty() && services.iter().all(is_internal) {
        selector.widens("Istio's gateway has only a ClusterIP Service, but the new one gets a load balancer: set its parameter service.type");
    }
}

/// The ports of the selected pods, each with the port of their Service that leads to it.
fn service_ports(inventory: &Inventory<'_>, selector: &Field<'_>) -> BTreeSet<(u16, u16)> {
    let mut ports = BTreeSet::new();
    for service in services(inventory, selector) {
        for port in &service.ports {
            ports.extend(
                inventory.resolve_target_port(service, port).into_iter().map(|target| (target, port.number)),
            );
        }
    }
    ports
}

fn gateway_scope(
    namespace: &str,
    name: &str,
    listeners: &[Listener<'_>],
    service_ports: BTreeSet<(u16, u16)>,
) -> PodScope {
    let ports = |is_http: bool| {
        let of_protocol =
            listeners.iter().filter(|listener| listener.kind.protocol().starts_with("HTTP") == is_http);
        Vec::from_iter(BTreeSet::from_iter(of_protocol.map(|listener| listener.port)))
    };
    let gateway = GatewayScope {
        name: name.to_owned(),
        http_ports: ports(true),
        tcp_ports: ports(false),
        service_ports,
    };
    PodScope { gateway: Some(gateway), ..PodScope::new(namespace, Default::default()) }
}

fn leave_out<T>(field: &Field<'_>, reason: &str) -> Option<T> {
    field.accept();
    field.warn(format!("is not converted: {reason}"));
    None
}

fn read_kind(server: &Field<'_>) -> Option<ListenerKind> {
    let (tls, protocol) = (server.get("tls"), server.get("port").get("protocol").required_text()?);
    if server.get("bind").text().is_some_and(|address| !["0.0.0.0", "::"].contains(&address)) {
        return leave_out(server, "a listener cannot bind to one address");
    }
    let redirects = tls.get("httpsRedirect").flag();
    match (protocol.to_ascii_uppercase().as_str(), tls.get("mode").text()) {
        ("HTTP" | "HTTP2" | "GRPC" | "GRPC-WEB", None) => {
            Some(if redirects { ListenerKind::Redirect } else { ListenerKind::Http })
        }
        ("HTTPS", Some("SIMPLE" | "MUTUAL")) => Some(ListenerKind::Https),
        ("TLS", Some("SIMPLE" | "MUTUAL")) => Some(ListenerKind::TlsTerminate),
        ("HTTPS" | "TLS", None | Some("PASSTHROUGH")) => Some(ListenerKind::TlsPassthrough),
        ("TCP" | "MONGO" | "MYSQL" | "REDIS", None) => Some(ListenerKind::Tcp),
        _ => leave_out(server, "its protocol or its TLS mode has no counterpart"),
    }
}

fn read_secrets<'a>(server: &Field<'a>) -> Option<Vec<&'a str>> {
    let tls = server.get("tls");
    let fields = [tls.get("credentialName").one_or_many(), tls.get("credentialNames").items()].concat();
    if fields.is_empty() {
        return leave_out(server, "its certificate must be in a Secret: set tls.credentialName");
    }
    for field in &fields {
        field.warn(format!(
            "the Secret must be in the namespace {}, with tls.crt and tls.key",
            server.object.namespace
        ));
    }
    Some(fields.iter().filter_map(Field::required_text).collect())
}

fn add_server<'a>(listeners: &mut Vec<Listener<'a>>, server: &Field<'a>) -> Option<()> {
    server.get("name").accept();
    server.get("port").get("name").accept();
    let number = server.get("port").get("number");
    let (port, kind) = (number.require(number.integer::<u16>())?, read_kind(server)?);
    let terminates = matches!(kind, ListenerKind::Https | ListenerKind::TlsTerminate);
    let secrets = if terminates { read_secrets(server)? } else { Vec::new() };
    let client_ca = match client_validation::is_mutual(server) {
        true => Some(client_validation::read_ca(server, port, secrets.first().copied()?, listeners)?),
        false => None,
    };
    for field in server.get("hosts").items() {
        let text = field.required_text()?;
        let (namespace, host) = text.split_once('/').unwrap_or(("*", text));
        let namespace = if namespace == "." { server.object.namespace.as_str() } else { namespace };
        let Some(host) = host_pattern(&field, host) else { continue };
        let hostname = if kind == ListenerKind::Tcp { HostPattern::ANY } else { host.clone() };
        let name = match listeners.iter().filter(|other| other.port == port).count() {
            0 => format!("{}-{port}", kind.protocol().to_ascii_lowercase()),
            others => format!("{}-{port}-{}", kind.protocol().to_ascii_lowercase(), others + 1),
        };
        match listeners.iter_mut().find(|other| other.port == port && other.hostname == hostname) {
            Some(same) if same.kind == kind && same.secrets == secrets => same.hosts.push((namespace, host)),
            Some(_) => field.fail("an earlier server has this port and host, with other settings"),
            None => listeners.push(Listener {
                name,
                port,
                kind,
                hostname,
                secrets: secrets.clone(),
                client_ca,
                hosts: vec![(namespace, host)],
            }),
        }
        if listeners.len() > MAX_LISTENERS {
            server.reject(format!(
                "gives more than {MAX_LISTENERS} listeners: use wildcards, or split the Gateway"
            ));
            return None;
        }
    }
    Some(())
}

/// Reports the hosts of a left-out server that another listener of its port may now serve.
fn report_exposed_hosts(server: &Field<'_>, listeners: &[Listener<'_>]) {
    if server.object.has_errors() {
        return;
    }
    let port = server.get("port").get("number").integer::<u16>();
    for text in list(&server.peek()["hosts"]).filter_map(Value::as_str) {
        let host = HostPattern::parse(text.rsplit('/').next().unwrap_or(text)).unwrap_or(HostPattern::ANY);
        if let Some(other) =
            listeners.iter().find(|other| Some(other.port) == port && other.hostname.intersects(&host))
        {
            server.widens(format!(
                "the listener {} may serve {text} without this server's restrictions",
                other.name
            ));
        }
    }
}
