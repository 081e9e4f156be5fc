//! The names that the agent, the node proxy, the chart and the CLI share for node mode.

/// The name of the node proxy's namespace, DaemonSet and ServiceAccount.
pub const NODE_PROXY: &str = "sealane-node";
/// The audience of a supervisor's ServiceAccount token.
pub const NODE_PROXY_AUDIENCE: &str = "sealane.dev/node-proxy";
/// The pod condition that is true once the pod's worker has been ready. Callers then encrypt.
pub const WORKER_CONDITION: &str = "sealane.dev/NodeProxy";
/// The condition's reason if the pod's outbound connections are captured.
pub const REASON_CAPTURED: &str = "Captured";
/// The condition's reason if plaintext inbound connections are captured too.
pub const REASON_INBOUND_CAPTURED: &str = "InboundCaptured";
/// The condition's reason while it is false.
pub const REASON_WORKER_FAILED: &str = "WorkerFailed";
/// How the condition's message begins if it is not an error: the worker serves the pod, but without some feature.
pub const WORKER_WARNING_PREFIX: &str = "warning: ";
/// The annotation of a pod in node mode. While it has the value [`WORKER_REQUIRED`], [`WAIT_CONTAINER`] waits.
pub const WORKER_ANNOTATION: &str = "sealane.dev/node-proxy";
/// The value of [`WORKER_ANNOTATION`].
pub const WORKER_REQUIRED: &str = "required";
/// The init container that holds a pod back until its connections are captured.
pub const WAIT_CONTAINER: &str = "sealane-wait";
/// How often a worker tells its supervisor that it is alive.
pub const WORKER_HEARTBEAT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
