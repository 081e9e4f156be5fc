//! Kubernetes labels, annotations and container names that the agent, the proxy and the CLI share.

use std::ops::RangeInclusive;

/// Kubernetes' limit on the value of a label.
pub const MAX_LABEL_VALUE_BYTES: usize = 63;

/// The agent's name in `managed-by` labels.
pub const MANAGER_NAME: &str = "sealane-agent";
/// The label that names the manager of a ServiceImport.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// The label that names the service of a multi-cluster EndpointSlice.
pub const SLICE_SERVICE: &str = "multicluster.kubernetes.io/service-name";
/// The label that names the cluster that an EndpointSlice's endpoints are in.
pub const SLICE_SOURCE: &str = "multicluster.kubernetes.io/source-cluster";
/// The label that names an EndpointSlice's manager.
pub const SLICE_MANAGER: &str = "endpointslice.kubernetes.io/managed-by";

/// The label that selects a Gateway's objects and pods. Its value is the objects' name.
pub const INGRESS_LABEL: &str = "sealane.dev/ingress";

/// The Service annotation that overrides the gateways' external addresses.
pub const GATEWAY_ADDRESS_ANNOTATION: &str = "sealane.dev/gateway-address";

/// The label with which a namespace or a pod opts in to sidecar injection (`enabled`), or a pod opts out (`disabled`).
pub const INJECT_LABEL: &str = "sealane.dev/inject";
/// The label with which a namespace or a pod joins the mesh (`sidecar` or `node`), or stays out of it (`disabled`).
pub const MESH_LABEL: &str = "sealane.dev/mesh";
/// The annotation of a pod whose sidecar was injected for [`MESH_LABEL`]. Its value is `sidecar`.
pub const INJECTED_MESH: &str = "sealane.dev/injected-mesh";
/// The Service annotation that lists ports, by number or name, whose traffic is never handled as HTTP.
pub const OPAQUE_PORTS: &str = "sealane.dev/opaque-ports";
/// The annotation or label with which a Service's local name leads to its import (`clusterset`), or does not (`cluster`). A
/// namespace sets the default for its Services.
pub const LOCAL_NAME: &str = "sealane.dev/local-name";
/// The pod annotation with the result of sidecar injection.
pub const STATUS_ANNOTATION: &str = "sealane.dev/inject-status";
/// The annotation of a mirror pod (a static pod's API object). Such a pod gets no sidecar.
pub const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// The annotation that sets the Unix user ID that the sidecar runs as.
pub const PROXY_UID: &str = "sealane.dev/proxy-uid";
/// The annotation with the UID that the iptables capture rules exempt. The default is [`DEFAULT_PROXY_UID`].
pub const INJECTED_UID: &str = "sealane.dev/injected-uid";
/// The annotation that is `true` if a sidecar's capture rules reject UDP to the outside, as an enforced EgressPolicy needs.
pub const INJECTED_UDP_REJECT: &str = "sealane.dev/injected-udp-reject";
/// The annotation with a fingerprint of the UDP rules and the `strict` check that a sidecar's capture rules enforce.
pub const INJECTED_UDP_RULES: &str = "sealane.dev/injected-udp-rules";
/// The annotation of a pod or a namespace that lists the destination ports that are not captured.
pub const EXCLUDE_PORTS_ANNOTATION: &str = "sealane.dev/exclude-ports";
/// The annotation of a pod or a namespace that lists the destination ranges that are not captured.
pub const EXCLUDE_CIDRS_ANNOTATION: &str = "sealane.dev/exclude-cidrs";
/// The sidecar's default UID. No common image has such a user.
pub const DEFAULT_PROXY_UID: u32 = 5678;

/// The annotation that lists the application ports whose requests get [`IDENTITY_HEADER`].
pub const IDENTITY_HEADER_PORTS: &str = "sealane.dev/identity-header-ports";
/// The request header in which the called sidecar passes the caller's SPIFFE ID to its application.
pub const IDENTITY_HEADER: &str = "sealane-client-id";

/// The pod annotation that names the volume in which the sidecar serves the SPIFFE Workload API.
pub const WORKLOAD_API_VOLUME: &str = "sealane.dev/workload-api-volume";

/// The size limit of an HTTP head. The minimum is what protocol detection may read.
pub const HTTP_MAX_HEAD_BYTES: ProxyLimit =
    ProxyLimit { name: "http-max-head-bytes", range: 8192..=1_048_576 };
/// The limit on the headers of an HTTP/1 head.
pub const HTTP_MAX_HEADERS: ProxyLimit = ProxyLimit { name: "http-max-headers", range: 32..=10_000 };
/// The limit on the concurrent streams of an HTTP/2 connection. The maximum is what the pool for one endpoint can carry.
pub const HTTP_MAX_STREAMS: ProxyLimit = ProxyLimit { name: "http-max-streams", range: 16..=8192 };
/// The limits that annotations can set: `sealane.dev/http-max-head-bytes`, `sealane.dev/http-max-headers` and
/// `sealane.dev/http-max-streams`.
pub const PROXY_LIMITS: [ProxyLimit; 3] = [HTTP_MAX_HEAD_BYTES, HTTP_MAX_HEADERS, HTTP_MAX_STREAMS];

/// A limit of the proxy, set by the flag `--NAME` or the annotation `sealane.dev/NAME`. The webhook and the proxy share the
/// range, so an injected sidecar never rejects its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyLimit {
    /// The name of the flag and of the annotation, without a prefix.
    pub name: &'static str,
    range: RangeInclusive<u32>,
}

impl ProxyLimit {
    /// Parses a value of this limit.
    ///
    /// # Errors
    /// Fails if the text is not a number in the limit's range.
    pub fn parse(&self, text: &str) -> Result<u32, String> {
        let value = text.trim().parse().ok().filter(|value| self.range.contains(value));
        value.ok_or_else(|| {
            format!("{text:?} is not a number from {} to {}", self.range.start(), self.range.end())
        })
    }
}

/// The name of the sidecar container. Its presence marks a pod as injected.
pub const PROXY_CONTAINER: &str = "sealane-proxy";
/// The name of the init container that writes the iptables capture rules.
pub const CAPTURE_CONTAINER: &str = "sealane-capture";

/// What the labels of a pod or a namespace request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeshMode {
    /// No proxy.
    Disabled,
    /// A sidecar for calls to imports only, as opaque TCP.
    ImportsOnly,
    /// A sidecar for all calls.
    Sidecar,
    /// A worker of the node proxy for all calls.
    Node,
}

/// A value of [`MESH_LABEL`] that this version does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the label {MESH_LABEL} is {0:?}; it must be sidecar, node or disabled")]
pub struct UnknownMeshMode(pub String);

impl MeshMode {
    /// Reads the labels of one object; `None` if it has neither label. [`MESH_LABEL`] wins over [`INJECT_LABEL`]. A pod's
    /// mode wins over its namespace's.
    ///
    /// # Errors
    /// Fails if [`MESH_LABEL`] has an unknown value.
    pub fn requested<'a>(label: impl Fn(&str) -> Option<&'a str>) -> Result<Option<Self>, UnknownMeshMode> {
        match (label(MESH_LABEL), label(INJECT_LABEL)) {
            (Some("sidecar"), _) => Ok(Some(MeshMode::Sidecar)),
            (Some("node"), _) => Ok(Some(MeshMode::Node)),
            (Some("disabled"), _) => Ok(Some(MeshMode::Disabled)),
            (Some(unknown), _) => Err(UnknownMeshMode(unknown.to_owned())),
            (None, Some("enabled")) => Ok(Some(MeshMode::ImportsOnly)),
            (None, inject) => Ok(inject.map(|_| MeshMode::Disabled)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mesh_label_wins_over_inject_label() {
        let mode = |mesh, inject| MeshMode::requested(|name| if name == MESH_LABEL { mesh } else { inject });
        assert_eq!(mode(None, None), Ok(None));
        assert_eq!(mode(None, Some("enabled")), Ok(Some(MeshMode::ImportsOnly)));
        assert_eq!(mode(None, Some("disabled")), Ok(Some(MeshMode::Disabled)));
        assert_eq!(mode(Some("sidecar"), Some("disabled")), Ok(Some(MeshMode::Sidecar)));
        assert_eq!(mode(Some("disabled"), Some("enabled")), Ok(Some(MeshMode::Disabled)));
        assert_eq!(mode(Some("on"), Some("enabled")), Err(UnknownMeshMode("on".into())));
    }
}
