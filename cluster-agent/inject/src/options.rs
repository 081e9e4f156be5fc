//! Reads a pod's injection options from its labels and annotations and those of its namespace. The pod's take precedence.

use super::egress::EgressCapturePlan;
use super::resources::{ResourceAmounts, SidecarResources};
use super::uid::ProxyUid;
use super::{OUTBOUND_CAPTURE_PORT, SIDECAR_ADMIN_PORT, SIDECAR_INBOUND_PORT, identity_header, patch};
use sealane_agent_model::index::{INBOUND_PORT, OPEN_PORTS, annotation_list};
use sealane_core::labels::{
    EXCLUDE_CIDRS_ANNOTATION, EXCLUDE_PORTS_ANNOTATION, IDENTITY_HEADER_PORTS, MIRROR_ANNOTATION, MeshMode,
    PROXY_LIMITS, PROXY_UID, UnknownMeshMode, WORKLOAD_API_VOLUME,
};
use sealane_core::name::{ServiceAccount, ServiceKey};
use sealane_core::net::cidr::Cidr;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::num::NonZeroU16;

const CAPTURE_MODE_ANNOTATION: &str = "sealane.dev/capture";
const OUTBOUND_ANNOTATION: &str = "sealane.dev/outbound";
const PROXY_REQUESTS_ANNOTATION: &str = "sealane.dev/proxy-requests";
const PROXY_LIMITS_ANNOTATION: &str = "sealane.dev/proxy-limits";
const PROXY_LOG_LEVEL_ANNOTATION: &str = "sealane.dev/proxy-log-level";
const PROXY_STATE_ANNOTATION: &str = "sealane.dev/proxy-state";

/// The labels and annotations of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NamespaceMetadata {
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
}

/// How the pod's connections reach the sidecar.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SidecarCaptureMode {
    /// The kernel redirects the pod's connections to the sidecar.
    #[default]
    Redirect,
    /// The application connects to the sidecar's own ports.
    Explicit,
}

/// Where the sidecar saves its identity and last configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum StateStorage {
    /// In an `emptyDir`, so that the sidecar can restart while no agent is reachable.
    #[default]
    Volume,
    /// Nowhere, because `kubectl drain` refuses a pod with an `emptyDir` unless it is given a flag.
    None,
}

/// A local sidecar port that forwards to one port of one import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExplicitOutboundPort {
    service: ServiceKey,
    port: NonZeroU16,
    local: u16,
}

impl Display for ExplicitOutboundPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}=127.0.0.1:{}", self.service, self.port, self.local)
    }
}

/// The sidecar options of one pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct InjectOptions {
    /// Whether all calls go through the sidecar, and not only those to imports.
    pub(super) meshed: bool,
    pub(super) mode: SidecarCaptureMode,
    pub(super) outbound: Vec<ExplicitOutboundPort>,
    pub(super) excluded_ports: Vec<NonZeroU16>,
    /// The application ports that bypass the sidecar, regardless of policies.
    pub(super) open_ports: Vec<NonZeroU16>,
    pub(super) excluded_ranges: Vec<Cidr>,
    /// The application ports whose requests get the caller's identity in a header.
    pub(super) identity_header_ports: Vec<NonZeroU16>,
    /// The proxy limits that annotations set, by flag name.
    pub(super) proxy_limits: Vec<(&'static str, u32)>,
    pub(super) resources: SidecarResources,
    pub(super) state: StateStorage,
    /// The sidecar's `--log`, unless it is the default.
    pub(super) log_filter: Option<&'static str>,
    pub(super) uid: ProxyUid,
    /// What a meshed pod's EgressPolicies need.
    pub(super) egress: Option<EgressCapturePlan>,
    /// The volume in which the sidecar serves the SPIFFE Workload API.
    pub(super) workload_api_volume: Option<String>,
}

impl InjectOptions {
    /// Reads the options; `None` if the pod requests no sidecar or already has one.
    ///
    /// # Errors
    /// Fails with the reason if the pod cannot have a sidecar.
    pub(super) fn of(
        pod: &Value,
        namespace: &NamespaceMetadata,
        defaults: &SidecarResources,
    ) -> Result<Option<Self>, String> {
        let is_mirror = !pod["metadata"]["annotations"][MIRROR_ANNOTATION].is_null();
        if is_mirror || patch::has_sidecar(pod) {
            return Ok(None);
        }
        let meshed = match requested_mode(pod, &namespace.labels).map_err(|error| error.to_string())? {
            MeshMode::Disabled | MeshMode::Node => return Ok(None),
            MeshMode::ImportsOnly => false,
            MeshMode::Sidecar => true,
        };
        let annotation = |name: &str| inherited_annotation(pod, namespace, name);
        check_supported(pod)?;
        let mode = match annotation(CAPTURE_MODE_ANNOTATION) {
            "" | "redirect" => SidecarCaptureMode::Redirect,
            "explicit" => SidecarCaptureMode::Explicit,
            other => {
                return Err(format!("{CAPTURE_MODE_ANNOTATION}: {other:?} is neither redirect nor explicit"));
            }
        };
        let state = match annotation(PROXY_STATE_ANNOTATION) {
            "" | "volume" => StateStorage::Volume,
            "none" => StateStorage::None,
            other => return Err(format!("{PROXY_STATE_ANNOTATION}: {other:?} is neither volume nor none")),
        };
        let outbound = list(OUTBOUND_ANNOTATION, annotation(OUTBOUND_ANNOTATION), outbound)?;
        check_port_conflicts(pod, &outbound)?;
        let amounts = |name: &str| {
            annotation(name).parse::<ResourceAmounts>().map_err(|error| format!("{name}: {error}"))
        };
        let ProxyOptions { excluded_ports, open_ports, excluded_ranges, identity_header_ports, proxy_limits } =
            ProxyOptions::parse(annotation)?;
        Ok(Some(InjectOptions {
            meshed,
            mode,
            outbound,
            excluded_ports,
            open_ports,
            excluded_ranges,
            identity_header_ports,
            proxy_limits,
            resources: defaults
                .with_overrides(amounts(PROXY_REQUESTS_ANNOTATION)?, amounts(PROXY_LIMITS_ANNOTATION)?)?,
            state,
            log_filter: log_filter(annotation(PROXY_LOG_LEVEL_ANNOTATION))?,
            uid: ProxyUid::choose(pod, namespace, annotation(PROXY_UID))?,
            egress: None,
            workload_api_volume: workload_api_volume(pod)?,
        }))
    }
}

/// The log filter for a level. `debug` omits the libraries, which would log every HTTP/2 frame and TLS message.
fn log_filter(level: &str) -> Result<Option<&'static str>, String> {
    match level {
        "error" => Ok(Some("error")),
        "warn" => Ok(Some("warn")),
        "" | "info" => Ok(None),
        "debug" => Ok(Some("info,sealane=debug")),
        other => Err(format!("{PROXY_LOG_LEVEL_ANNOTATION}: {other:?} is not error, warn, info or debug")),
    }
}

/// The volume that the pod's own annotation names. The socket hands out a private key, so only an `emptyDir` is allowed: other
/// pods may share any other kind of volume.
pub(super) fn workload_api_volume(pod: &Value) -> Result<Option<String>, String> {
    let name = pod["metadata"]["annotations"][WORKLOAD_API_VOLUME].as_str().unwrap_or_default().trim();
    let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    match name {
        "" => Ok(None),
        _ if volumes.any(|volume| volume["name"] == name && volume["emptyDir"].is_object()) => {
            Ok(Some(name.to_owned()))
        }
        _ => Err(format!("{WORKLOAD_API_VOLUME}: the pod has no emptyDir volume named {name:?}")),
    }
}

/// The options that a sidecar and a worker of the node proxy share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyOptions {
    /// The destination ports that are not captured.
    pub excluded_ports: Vec<NonZeroU16>,
    /// The application ports that bypass the proxy.
    pub open_ports: Vec<NonZeroU16>,
    /// The destination ranges that are not captured.
    pub excluded_ranges: Vec<Cidr>,
    /// The application ports whose requests get the caller's identity in a header.
    pub identity_header_ports: Vec<NonZeroU16>,
    proxy_limits: Vec<(&'static str, u32)>,
}

impl ProxyOptions {
    /// Reads the options from annotations. `annotation` is empty for one that is not set.
    ///
    /// # Errors
    /// Fails with the name of an invalid annotation, and the reason.
    pub fn parse<'a>(annotation: impl Fn(&str) -> &'a str) -> Result<Self, String> {
        let ports = |name: &str| list(name, annotation(name), annotation_list::port);
        Ok(ProxyOptions {
            excluded_ports: ports(EXCLUDE_PORTS_ANNOTATION)?,
            open_ports: ports(OPEN_PORTS)?,
            excluded_ranges: list(
                EXCLUDE_CIDRS_ANNOTATION,
                annotation(EXCLUDE_CIDRS_ANNOTATION),
                str::parse::<Cidr>,
            )?,
            identity_header_ports: ports(IDENTITY_HEADER_PORTS)?,
            proxy_limits: proxy_limits(&annotation)?,
        })
    }

    /// Like [`ProxyOptions::parse`], but ignores an invalid annotation.
    ///
    /// # Errors
    /// Fails if the identity header's annotation is invalid, because callers could forge the header without it.
    pub fn parse_valid<'a>(annotation: impl Fn(&str) -> &'a str) -> Result<Self, String> {
        let is_valid =
            |name: &str| Self::parse(|other| if other == name { annotation(name) } else { "" }).is_ok();
        let valid =
            |name: &str| if name == IDENTITY_HEADER_PORTS || is_valid(name) { annotation(name) } else { "" };
        Self::parse(&annotation).or_else(|_| Self::parse(valid))
    }

    /// The proxy's flags for the identity header and the limits.
    #[must_use]
    pub fn proxy_flags(&self) -> Vec<String> {
        proxy_flags(&self.identity_header_ports, &self.proxy_limits)
    }
}

pub(super) fn proxy_flags(identity_header_ports: &[NonZeroU16], limits: &[(&str, u32)]) -> Vec<String> {
    let limits = limits.iter().map(|(name, value)| format!("--{name}={value}"));
    identity_header::proxy_arg(identity_header_ports).into_iter().chain(limits).collect()
}

/// A pod's annotation, or else its namespace's; empty if neither has it.
pub(super) fn inherited_annotation<'a>(
    pod: &'a Value,
    namespace: &'a NamespaceMetadata,
    name: &str,
) -> &'a str {
    let own = pod["metadata"]["annotations"][name].as_str();
    own.or(namespace.annotations.get(name).map(String::as_str)).unwrap_or_default()
}

/// The mode that a pod's labels request, or else its namespace's.
pub(super) fn requested_mode(
    pod: &Value,
    namespace_labels: &BTreeMap<String, String>,
) -> Result<MeshMode, UnknownMeshMode> {
    if let Some(own) = MeshMode::requested(|name| pod["metadata"]["labels"][name].as_str())? {
        return Ok(own);
    }
    let inherited = MeshMode::requested(|name| namespace_labels.get(name).map(String::as_str))?;
    Ok(inherited.unwrap_or(MeshMode::Disabled))
}

/// Rejects pods in which a sidecar cannot work. Their applications would wait forever for the sidecar to start.
fn check_supported(pod: &Value) -> Result<(), String> {
    let spec = &pod["spec"];
    if spec["hostNetwork"] == true {
        return Err("the pod uses the network of its node (hostNetwork)".to_owned());
    }
    if spec["os"]["name"] == "windows" {
        return Err("the pod runs on Windows".to_owned());
    }
    let account = spec["serviceAccountName"].as_str().filter(|name| !name.is_empty());
    if let Err(error) = ServiceAccount::parse(account.unwrap_or("default")) {
        return Err(format!("the pod can have no identity: {error}"));
    }
    if !uses_cluster_dns(spec) {
        return Err(
            "the sidecar could not resolve the agent, because the pod does not use the cluster's DNS: set \
             dnsPolicy to ClusterFirst, or add the cluster's DNS servers and search domains to dnsConfig"
                .to_owned(),
        );
    }
    if !pod["metadata"]["annotations"][INBOUND_PORT].is_null() {
        return Err(format!(
            "the pod already has a sidecar of its own (it has the annotation {INBOUND_PORT})"
        ));
    }
    Ok(())
}

/// Whether the pod can resolve the cluster's Service names. The sidecar needs a DNS search domain to resolve the agent's
/// Service name.
fn uses_cluster_dns(spec: &Value) -> bool {
    let searches = spec["dnsConfig"]["searches"].as_array();
    !matches!(spec["dnsPolicy"].as_str(), Some("Default" | "None"))
        || searches.is_some_and(|all| !all.is_empty())
}

/// Rejects pods whose containers use a port that the sidecar needs.
fn check_port_conflicts(pod: &Value, outbound: &[ExplicitOutboundPort]) -> Result<(), String> {
    let spec = &pod["spec"];
    let containers = [&spec["containers"], &spec["initContainers"]].into_iter().filter_map(Value::as_array);
    let ports = containers.flatten().filter_map(|container| container["ports"].as_array()).flatten();
    let mut used_ports: BTreeSet<u64> = ports.filter_map(|port| port["containerPort"].as_u64()).collect();
    let locals = outbound.iter().map(|outbound| outbound.local);
    for port in [SIDECAR_INBOUND_PORT, OUTBOUND_CAPTURE_PORT, SIDECAR_ADMIN_PORT].into_iter().chain(locals) {
        if !used_ports.insert(port.into()) {
            return Err(format!("port {port}, which the sidecar needs, is taken"));
        }
    }
    Ok(())
}

/// Reads the annotations that set limits of the proxy.
fn proxy_limits<'a>(annotation: impl Fn(&str) -> &'a str) -> Result<Vec<(&'static str, u32)>, String> {
    let mut limits = Vec::new();
    for limit in PROXY_LIMITS {
        let name = format!("sealane.dev/{}", limit.name);
        let text = annotation(&name);
        if !text.is_empty() {
            limits.push((limit.name, limit.parse(text).map_err(|error| format!("{name}: {error}"))?));
        }
    }
    Ok(limits)
}

/// Parses a comma-separated annotation.
fn list<T, E: Display>(
    name: &str,
    text: &str,
    read: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, String> {
    annotation_list::parse(name, text, read).map_err(|error| error.to_string())
}

fn outbound(text: &str) -> Result<ExplicitOutboundPort, String> {
    let read = || {
        let (import, local) = text.split_once('=')?;
        let (service, port) = import.split_once(':')?;
        let service = ServiceKey::parse(service).ok()?;
        // Require a local port of at least 1024, because the sidecar cannot bind privileged ports.
        let local = local.parse::<u16>().ok().filter(|local| *local >= 1024)?;
        Some(ExplicitOutboundPort { service, port: port.parse().ok()?, local })
    };
    read().ok_or_else(|| {
        format!("{text:?} is not NAMESPACE/NAME:PORT=LOCALPORT with a local port from 1024, as in shop/cart:80=18080")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::labels::INJECT_LABEL;
    use serde_json::json;

    fn namespace_metadata(labels: &[(&str, &str)], annotations: &[(&str, &str)]) -> NamespaceMetadata {
        let map = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        NamespaceMetadata { labels: map(labels), annotations: map(annotations) }
    }

    fn read(pod: &Value, namespace: &NamespaceMetadata) -> Result<Option<InjectOptions>, String> {
        InjectOptions::of(pod, namespace, &SidecarResources::default())
    }

    #[test]
    fn pod_label_overrides_namespace_label() {
        let pod = |value: &str| json!({"metadata": {"labels": {INJECT_LABEL: value}}});
        let (on, off) = (namespace_metadata(&[(INJECT_LABEL, "enabled")], &[]), NamespaceMetadata::default());
        let is_asked = |pod: &Value, namespace: &NamespaceMetadata| read(pod, namespace).unwrap().is_some();
        assert!(is_asked(&json!({}), &on) && is_asked(&pod("enabled"), &off));
        assert!(!is_asked(&json!({}), &off) && !is_asked(&pod("disabled"), &on));
        let done = json!({"spec": {"initContainers": [{"name": "sealane-proxy"}]}});
        assert!(!is_asked(&done, &on));
    }

    #[test]
    fn annotations_of_the_pod_come_before_those_of_the_namespace() {
        let namespace = namespace_metadata(
            &[(INJECT_LABEL, "enabled")],
            &[
                (CAPTURE_MODE_ANNOTATION, "explicit"),
                (EXCLUDE_PORTS_ANNOTATION, "3306"),
                (EXCLUDE_CIDRS_ANNOTATION, "10.96.7.0/24"),
            ],
        );
        let annotations = json!({EXCLUDE_PORTS_ANNOTATION: "5432, 6379", OPEN_PORTS: "9090", OUTBOUND_ANNOTATION: "shop/cart:80=18080"});
        let pod = json!({"metadata": {"annotations": annotations}});
        let outbound = ExplicitOutboundPort {
            service: ServiceKey::parse("shop/cart").unwrap(),
            port: NonZeroU16::new(80).unwrap(),
            local: 18_080,
        };
        assert_eq!(outbound.to_string(), "shop/cart:80=127.0.0.1:18080");
        let expected = InjectOptions {
            meshed: false,
            mode: SidecarCaptureMode::Explicit,
            outbound: vec![outbound],
            excluded_ports: [5432, 6379].map(|port| NonZeroU16::new(port).unwrap()).to_vec(),
            open_ports: vec![NonZeroU16::new(9090).unwrap()],
            excluded_ranges: vec!["10.96.7.0/24".parse().unwrap()],
            ..InjectOptions::default()
        };
        assert_eq!(read(&pod, &namespace), Ok(Some(expected)));
    }

    #[test]
    fn unsupported_pod_gets_the_reason() {
        let namespace = namespace_metadata(&[(INJECT_LABEL, "enabled")], &[]);
        let annotated = |name: &str, value: &str| json!({"metadata": {"annotations": {name: value}}});
        let table = [
            (json!({"spec": {"hostNetwork": true}}), "hostNetwork"),
            (json!({"spec": {"os": {"name": "windows"}}}), "Windows"),
            (json!({"spec": {"serviceAccountName": "a".repeat(64)}}), "can have no identity"),
            (json!({"spec": {"dnsPolicy": "Default"}}), "does not use the cluster's DNS"),
            (json!({"spec": {"dnsPolicy": "None", "dnsConfig": {"nameservers": ["10.0.0.1"]}}}), "dnsConfig"),
            (annotated(INBOUND_PORT, "15008"), "a sidecar of its own"),
            (annotated(CAPTURE_MODE_ANNOTATION, "yes"), "neither redirect nor explicit"),
            (annotated(OUTBOUND_ANNOTATION, "shop/cart=1"), "is not NAMESPACE/NAME:PORT=LOCALPORT"),
            (annotated(OUTBOUND_ANNOTATION, "shop/cart:80=80"), "from 1024"),
            (
                annotated(OUTBOUND_ANNOTATION, "shop/cart:80=15008"),
                "port 15008, which the sidecar needs, is taken",
            ),
            (annotated(EXCLUDE_PORTS_ANNOTATION, "http"), "\"http\" is not a port"),
            (annotated(IDENTITY_HEADER_PORTS, "80,0"), "identity-header-ports: \"0\" is not a port"),
            (annotated("sealane.dev/http-max-head-bytes", "64Ki"), "is not a number from 8192 to 1048576"),
            (annotated("sealane.dev/http-max-streams", "0"), "sealane.dev/http-max-streams: \"0\" is not"),
            (annotated(EXCLUDE_CIDRS_ANNOTATION, "10.0.0.1"), "is not an address range"),
            (annotated(PROXY_REQUESTS_ANNOTATION, "cpu=x"), "is not an amount"),
            (annotated(PROXY_LOG_LEVEL_ANNOTATION, "verbose"), "is not error, warn, info or debug"),
            (annotated(PROXY_STATE_ANNOTATION, "off"), "is neither volume nor none"),
            (json!({"spec": {"containers": [{"ports": [{"containerPort": 15001}]}]}}), "port 15001"),
        ];
        for (pod, why) in table {
            let value = read(&pod, &namespace).unwrap_err();
            assert!(value.contains(why), "{value}");
        }
        let searches = json!({"searches": ["cluster.local"]});
        let pod = json!({"spec": {"dnsPolicy": "None", "dnsConfig": searches, "serviceAccountName": "web"}});
        assert!(read(&pod, &namespace).unwrap().is_some());
    }

    /// The JSON patch that injects a sidecar into a pod whose namespace has this annotation.
    fn patch_with_annotation(name: &str, value: &str) -> String {
        let pod = json!({"metadata": {"labels": {"sealane.dev/mesh": "sidecar"}}, "spec": {"containers": [{"name": "app"}]}});
        let annotations = [(name.to_owned(), value.to_owned())].into();
        let namespace = NamespaceMetadata { annotations, ..NamespaceMetadata::default() };
        let options = InjectOptions::of(&pod, &namespace, &SidecarResources::default()).unwrap().unwrap();
        let settings = crate::plan::tests::settings("east");
        json!(patch::inject(&pod, &options, (patch::CapturePlan::Explicit, None), &settings)).to_string()
    }

    #[test]
    fn log_level_becomes_the_filter_of_the_sidecar() {
        for (level, expected) in
            [("info", None), ("warn", Some("warn")), ("debug", Some("info,sealane=debug"))]
        {
            let changes = patch_with_annotation(PROXY_LOG_LEVEL_ANNOTATION, level);
            assert_eq!(changes.split('"').find_map(|word| word.strip_prefix("--log=")), expected);
        }
    }

    #[test]
    fn sidecar_without_state_has_no_empty_dir() {
        for (value, has_state) in [("volume", true), ("none", false)] {
            let changes = patch_with_annotation(PROXY_STATE_ANNOTATION, value);
            assert_eq!(
                ["emptyDir", "--dir=", patch::STATE_VOLUME].map(|part| changes.contains(part)),
                [has_state; 3]
            );
        }
    }
}
