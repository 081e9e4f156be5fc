//! The ports of an injected sidecar, and of a worker of the node proxy.

/// The port for mTLS connections from other proxies.
pub const SIDECAR_INBOUND_PORT: u16 = 15_008;
/// The port for redirected outbound connections.
pub const OUTBOUND_CAPTURE_PORT: u16 = 15_001;
/// The port for redirected inbound connections.
pub const INBOUND_CAPTURE_PORT: u16 = 15_006;
/// The port for the proxy's own probes and metrics.
pub const SIDECAR_ADMIN_PORT: u16 = 15_020;
/// The port with which a pod tests that its connections are captured.
pub const CAPTURE_TEST_PORT: u16 = 15_003;
/// The port on which a sidecar with inbound capture answers the kubelet's probes of the application.
pub const APP_PROBE_PORT: u16 = 15_021;
/// The UDP port on loopback for the copies of datagrams that have left the pod.
pub const UDP_PASSED_REPORT_PORT: u16 = SIDECAR_ADMIN_PORT;
/// The UDP port on loopback for the copies of datagrams that the capture rules have rejected.
pub const UDP_REJECTED_REPORT_PORT: u16 = CAPTURE_TEST_PORT;
/// The ports of a worker's listeners, in the order in which their descriptors are passed.
pub const WORKER_PORTS: [u16; 4] =
    [SIDECAR_INBOUND_PORT, OUTBOUND_CAPTURE_PORT, INBOUND_CAPTURE_PORT, SIDECAR_ADMIN_PORT];
