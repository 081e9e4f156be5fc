//! Kubernetes labels, annotations and container names that the agent and the CLI share.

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

/// The Service annotation that overrides the gateways' external addresses.
pub const GATEWAY_ADDRESS_ANNOTATION: &str = "sealane.dev/gateway-address";

/// The label with which a namespace or a pod opts in to sidecar injection (`enabled`), or a pod opts out (`disabled`).
pub const INJECT_LABEL: &str = "sealane.dev/inject";
/// The pod annotation with the result of sidecar injection.
pub const STATUS_ANNOTATION: &str = "sealane.dev/inject-status";
/// The annotation of a mirror pod (a static pod's API object). Such a pod gets no sidecar.
pub const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// The annotation that sets the Unix user ID that the sidecar runs as.
pub const PROXY_UID: &str = "sealane.dev/proxy-uid";
/// The annotation with the UID that the iptables capture rules exempt. The default is [`DEFAULT_PROXY_UID`].
pub const INJECTED_UID: &str = "sealane.dev/injected-uid";
/// The sidecar's default UID. No common image has such a user.
pub const DEFAULT_PROXY_UID: u32 = 5678;

/// The name of the sidecar container. Its presence marks a pod as injected.
pub const PROXY_CONTAINER: &str = "sealane-proxy";
/// The name of the init container that writes the iptables capture rules.
pub const CAPTURE_CONTAINER: &str = "sealane-capture";
