//! Services, reduced to the fields that the agent keeps in its index.

use super::{
    ExternalFrontends, FieldError, FieldErrors, LocalNameScope, collect_valid, name_of, namespace_of,
    non_empty, port_number, protocol,
};
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use sealane_core::labels::OPAQUE_PORTS;
use sealane_core::model::service::{
    InternalTrafficPolicy, IpFamily, Port, Protocol, ServiceFacts, ServiceKind, SessionAffinity,
};
use sealane_core::name::{PortName, ServiceKey, ServiceName};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The maximum length of an `appProtocol` or `trafficDistribution` value.
const MAX_TEXT_BYTES: usize = 253;

/// The session affinity timeouts, in seconds, that an API server accepts.
pub const AFFINITY_TIMEOUT_RANGE_S: RangeInclusive<u32> = 1..=86_400;

/// The fields of a Service that the agent uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceInfo {
    /// What an export carries. Opaque ports have the `appProtocol` `tcp`.
    pub facts: ServiceFacts,
    /// The cluster IPs; empty for a headless Service.
    pub cluster_ips: Box<[IpAddr]>,
    /// Which pods and which of their ports it selects. Without a selector, its owner writes the endpoints.
    pub selection: Option<PodSelection>,
    /// The node ports and external addresses that are equivalent to the cluster IPs.
    pub external: Option<Box<ExternalFrontends>>,
    /// What the Service asks for with `sealane.dev/local-name`. `None` leaves it to the namespace.
    pub local_name: Option<LocalNameScope>,
}

/// The selector and the target ports of a Service, as hashes, which need less memory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PodSelection {
    labels: Box<[u64]>,
    target_ports: Box<[u64]>,
}

impl PodSelection {
    fn of(spec: &core_v1::ServiceSpec) -> Option<Self> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let selector = spec.selector.as_ref().filter(|selector| !selector.is_empty())?;
        let target = |port: &core_v1::ServicePort| match &port.target_port {
            Some(IntOrString::String(name)) => hasher.hash_one(name),
            Some(IntOrString::Int(number)) => hasher.hash_one(number),
            None => hasher.hash_one(port.port),
        };
        Some(PodSelection {
            labels: selector.iter().map(|label| hasher.hash_one(label)).collect(),
            target_ports: spec.ports.iter().flatten().map(target).collect(),
        })
    }
}

impl ServiceInfo {
    /// Whether the Service has a pod selector.
    #[must_use]
    pub fn has_selector(&self) -> bool {
        self.selection.is_some()
    }

    /// Whether `other` selects every pod and every port that this Service selects.
    #[must_use]
    pub fn is_subset_of(&self, other: &ServiceInfo) -> bool {
        self.selection.as_ref().zip(other.selection.as_ref()).is_some_and(|(own, other)| {
            other.labels.iter().all(|label| own.labels.contains(label))
                && own.target_ports.iter().all(|port| other.target_ports.contains(port))
        })
    }

    /// The primary cluster IP. `NodePort` and `LoadBalancer` Services have one too.
    #[must_use]
    pub fn cluster_ip(&self) -> Option<IpAddr> {
        let is_proxied = !matches!(self.facts.kind, ServiceKind::Headless | ServiceKind::ExternalName);
        self.cluster_ips.first().copied().filter(|_| is_proxied)
    }
}

/// Reduces a Service to the fields that the agent uses, and drops invalid ports, IP families and cluster IPs.
///
/// # Errors
/// Fails if a field violates the API's rules or the federation's naming rules.
pub fn reduce(
    object: core_v1::Service,
    field_errors: &mut FieldErrors,
) -> Result<(ServiceKey, ServiceInfo), FieldError> {
    let name =
        ServiceName::parse(name_of(&object.metadata)?).map_err(|e| FieldError::new("metadata.name", e))?;
    let key = ServiceKey { namespace: namespace_of(&object.metadata)?, name };
    let external = ExternalFrontends::of(&object);
    let spec = object.spec.ok_or_else(|| FieldError::new("spec", "is missing"))?;
    let affinity = match non_empty(spec.session_affinity.as_deref()) {
        None | Some("None") => SessionAffinity::None,
        Some("ClientIP") => SessionAffinity::ClientIp,
        Some(other) => return Err(unknown("spec.sessionAffinity", other, "None or ClientIP")),
    };
    let policy = match spec.internal_traffic_policy.as_deref() {
        None | Some("Cluster") => InternalTrafficPolicy::Cluster,
        Some("Local") => InternalTrafficPolicy::Local,
        Some(other) => return Err(unknown("spec.internalTrafficPolicy", other, "Cluster or Local")),
    };
    let timeout = spec.session_affinity_config.as_ref().and_then(|c| c.client_ip.as_ref()?.timeout_seconds);
    let timeout = timeout.and_then(|seconds| {
        let good = u32::try_from(seconds).ok().filter(|seconds| AFFINITY_TIMEOUT_RANGE_S.contains(seconds));
        if good.is_none() {
            let field = "spec.sessionAffinityConfig.clientIP.timeoutSeconds";
            field_errors.push(FieldError::new(field, format!("{seconds} is not a number from 1 to 86400")));
        }
        good
    });
    let kind = ServiceKind::of(non_empty(spec.type_.as_deref()), spec.cluster_ip.as_deref());
    let cluster_ips = cluster_ips(&spec, field_errors);
    let selection = PodSelection::of(&spec);
    let mut ports = ports(spec.ports.unwrap_or_default(), field_errors)?;
    if let Some(list) = object.metadata.annotations.as_ref().and_then(|all| all.get(OPAQUE_PORTS)) {
        mark_opaque_ports(list, &mut ports, field_errors);
    }
    // Reject a ClusterIP Service without ports, as an API server does.
    if kind == ServiceKind::ClusterIp && ports.is_empty() {
        return Err(FieldError::new("spec.ports", "is missing"));
    }
    let facts = ServiceFacts {
        kind,
        ports,
        session_affinity: affinity,
        session_affinity_timeout_s: timeout,
        internal_traffic_policy: policy,
        traffic_distribution: bounded_text(
            "spec.trafficDistribution",
            spec.traffic_distribution,
            field_errors,
        ),
        ip_families: families(&spec.ip_families.unwrap_or_default(), field_errors)?,
    };
    let (annotations, labels) = (object.metadata.annotations.as_ref(), object.metadata.labels.as_ref());
    let local_name = LocalNameScope::requested(annotations, labels, field_errors);
    Ok((key, ServiceInfo { facts, cluster_ips, selection, external, local_name }))
}

fn cluster_ips(spec: &core_v1::ServiceSpec, field_errors: &mut FieldErrors) -> Box<[IpAddr]> {
    let first = spec.cluster_ip.iter().map(|text| ("spec.clusterIP", text));
    let all = spec.cluster_ips.iter().flatten().map(|text| ("spec.clusterIPs", text));
    let mut ips = Vec::new();
    for (field, text) in first.chain(all).filter(|(_, text)| !matches!(text.as_str(), "" | "None")) {
        match text.parse() {
            Ok(ip) if ips.contains(&ip) => {}
            Ok(ip) => ips.push(ip),
            Err(_) => field_errors.push(unknown(field, text, "an IP address or None")),
        }
    }
    ips.into()
}

/// Sets the `appProtocol` of each TCP port in `list` to `tcp`. Reports the entries that name no port.
fn mark_opaque_ports(list: &str, ports: &mut [Port], field_errors: &mut FieldErrors) {
    let mut invalid = Vec::new();
    for entry in list.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        let is_named = |port: &Port| port.name.as_str() == entry || entry.parse() == Ok(port.port);
        match ports.iter_mut().find(|port| port.protocol == Protocol::Tcp && is_named(port)) {
            Some(port) => port.app_protocol = Some("tcp".to_owned()),
            None => invalid.push(format!("{entry:?}")),
        }
    }
    if invalid.is_empty() {
        return;
    }
    let describe = |port: &Port| match port.name.as_str() {
        "" => port.port.to_string(),
        name => format!("{} ({name})", port.port),
    };
    let valid: Vec<String> =
        ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(describe).collect();
    let valid = if valid.is_empty() { "none".to_owned() } else { valid.join(", ") };
    let reason = format!("the Service has no TCP port {}; its TCP ports: {valid}", invalid.join(", "));
    field_errors.push(FieldError::new(format!("metadata.annotations[{OPAQUE_PORTS}]"), reason));
}

fn ports(raw: Vec<core_v1::ServicePort>, field_errors: &mut FieldErrors) -> Result<Vec<Port>, FieldError> {
    let mut ports: Vec<Port> = Vec::with_capacity(raw.len());
    let several = raw.len() > 1;
    collect_valid(raw, field_errors, |at, port, field_errors| {
        let field = |f: &str| format!("spec.ports[{at}].{f}");
        let name = PortName::parse(port.name.as_deref().unwrap_or_default())
            .map_err(|e| FieldError::new(field("name"), e))?;
        if several && name.as_str().is_empty() {
            return Err(FieldError::new(field("name"), "is required when there are several ports"));
        }
        let made = Port {
            name,
            protocol: protocol(|| field("protocol"), port.protocol.as_deref())?,
            port: port_number(|| field("port"), port.port)?,
            app_protocol: bounded_text(&field("appProtocol"), port.app_protocol, field_errors),
        };
        if ports.iter().any(|p| p.name == made.name) {
            return Err(FieldError::new(field("name"), "duplicates the name of another port"));
        }
        if ports.iter().any(|p| (p.protocol, p.port) == (made.protocol, made.port)) {
            return Err(FieldError::new(field("port"), "duplicates another port with the same protocol"));
        }
        ports.push(made);
        Ok(())
    })?;
    Ok(ports)
}

fn families(names: &[String], field_errors: &mut FieldErrors) -> Result<Vec<IpFamily>, FieldError> {
    let mut families = Vec::new();
    collect_valid(names, field_errors, |_, name, _| {
        let family = match name.as_str() {
            "IPv4" => IpFamily::V4,
            "IPv6" => IpFamily::V6,
            other => return Err(unknown("spec.ipFamilies", other, "IPv4 or IPv6")),
        };
        if families.contains(&family) {
            return Err(FieldError::new("spec.ipFamilies", "lists a family twice"));
        }
        families.push(family);
        Ok(())
    })?;
    Ok(families)
}

/// Returns a Service field's text. If it exceeds the servers' length limit, records an error and returns `None`.
fn bounded_text(field: &str, text: Option<String>, field_errors: &mut FieldErrors) -> Option<String> {
    let length = text.as_ref().map_or(0, String::len);
    if length > MAX_TEXT_BYTES {
        field_errors.push(FieldError::new(
            field,
            format!("has {length} bytes; at most {MAX_TEXT_BYTES} are allowed"),
        ));
        return None;
    }
    text
}

fn unknown(field: &str, found: &str, expected: &str) -> FieldError {
    FieldError::new(field, format!("{found:?} is not {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn invalid_affinity_timeout_keeps_the_service() {
        let timeout = |seconds: i32| {
            let affinity = json!({ "clientIP": { "timeoutSeconds": seconds } });
            let spec = json!({ "ports": [{ "port": 80 }], "sessionAffinity": "ClientIP", "sessionAffinityConfig": affinity });
            let service = json!({ "metadata": { "name": "web" }, "spec": spec });
            let mut field_errors = FieldErrors::new();
            let (_, ServiceInfo { facts, .. }) =
                reduce(serde_json::from_value(service).unwrap(), &mut field_errors).unwrap();
            (facts.session_affinity_timeout_s, field_errors.len())
        };
        assert_eq!([1, 86_400].map(timeout), [(Some(1), 0), (Some(86_400), 0)]);
        assert_eq!([-1, 0, 86_401].map(timeout), [(None, 1); 3]);
    }

    #[test]
    fn a_field_that_a_template_left_empty_has_its_default() {
        let read = |empty: serde_json::Value| {
            let port = json!({ "port": 80, "protocol": empty });
            let spec =
                json!({ "type": empty, "clusterIP": empty, "sessionAffinity": empty, "ports": [port] });
            let service = json!({ "metadata": { "name": "web", "namespace": empty }, "spec": spec });
            let mut field_errors = FieldErrors::new();
            let read = reduce(serde_json::from_value(service).unwrap(), &mut field_errors).unwrap();
            assert_eq!(field_errors, []);
            read
        };
        let (key, service) = read(json!(""));
        assert_eq!((key.namespace.as_str(), service.facts.kind), ("default", ServiceKind::ClusterIp));
        assert_eq!((key, service), read(json!(null)));
    }

    #[test]
    fn opaque_ports_error_lists_all_invalid_entries_and_the_valid_ports() {
        let ports = json!([{ "name": "http", "port": 80 }, { "name": "dns", "port": 53, "protocol": "UDP" }]);
        let metadata = json!({ "name": "web", "annotations": { OPAQUE_PORTS: "81, http, dns" } });
        let service = json!({ "metadata": metadata, "spec": { "ports": ports } });
        let mut field_errors = FieldErrors::new();
        reduce(serde_json::from_value(service).unwrap(), &mut field_errors).unwrap();
        assert_eq!(
            field_errors[0].reason,
            r#"the Service has no TCP port "81", "dns"; its TCP ports: 80 (http)"#
        );
    }

    #[test]
    fn overlong_text_keeps_its_port_and_other_ports() {
        let long = "x".repeat(MAX_TEXT_BYTES + 1);
        let ports = json!([{ "name": "a", "port": 80, "appProtocol": long }, { "name": "b", "port": 81, "appProtocol": "h2c" }]);
        let service =
            json!({ "metadata": { "name": "web" }, "spec": { "trafficDistribution": long, "ports": ports } });
        let mut field_errors = FieldErrors::new();
        let (_, ServiceInfo { facts, .. }) =
            reduce(serde_json::from_value(service).unwrap(), &mut field_errors).unwrap();
        let protocols: Vec<_> = facts.ports.iter().map(|port| port.app_protocol.as_deref()).collect();
        assert_eq!((protocols, facts.traffic_distribution), (vec![None, Some("h2c")], None));
        let fields: Vec<&str> = field_errors.iter().map(|flaw| flaw.field.as_str()).collect();
        assert_eq!(fields, ["spec.ports[0].appProtocol", "spec.trafficDistribution"]);
    }
}
