//! Kubernetes labels, annotations and container names that the agent and the CLI share.

/// The manager's name in labels.
pub const MANAGER: &str = "sealane-agent";
/// The label that names the manager of a ServiceImport.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// The label that names the service of a slice of another, or this, cluster.
pub const SLICE_SERVICE: &str = "multicluster.kubernetes.io/service-name";
/// The label that names the cluster that a slice's endpoints are in.
pub const SLICE_SOURCE: &str = "multicluster.kubernetes.io/source-cluster";
/// The label that names a slice's manager.
pub const SLICE_MANAGER: &str = "endpointslice.kubernetes.io/managed-by";

/// The annotation of the Service by which its owner says where others reach the gateways.
pub const ADDRESS: &str = "sealane.dev/gateway-address";

/// The label by which a namespace or a pod asks for sidecars (`enabled`), or a pod refuses one (`disabled`).
pub const LABEL: &str = "sealane.dev/inject";
/// The annotation that says what became of it.
pub const STATUS: &str = "sealane.dev/inject-status";
/// The annotation that marks the mirror of a pod that a node runs by itself: it gets no sidecar.
pub const MIRROR: &str = "kubernetes.io/config.mirror";
/// The annotation that sets the UID.
pub const PROXY_UID: &str = "sealane.dev/proxy-uid";
/// The annotation with the UID that the capture rules exempt. Without it, that is [`USER`].
pub const INJECTED_UID: &str = "sealane.dev/injected-uid";
/// The sidecar's default UID. No common image has such a user.
pub const USER: u32 = 5678;

/// The container of the sidecar, by whose name a pod that has one is known.
pub const PROXY: &str = "sealane-proxy";
/// The one that writes the rules.
pub const RULES: &str = "sealane-capture";
