//! The capture rules of a pod in node mode. The calling thread must be in the pod's network namespace.

use crate::rules::notrack::NOTRACK_TABLE;
use crate::rules::{
    AllOutbound, CaptureRules, InboundRules, NODE_TABLE, NodeRules, UdpRules, delete_tables, syn_queue,
};
use crate::{UdpNotReported, apply_batch, netfilter_socket, nfnetlink, pod_has_ipv6};
use anyhow::{Context, Result};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use sealane_core::net::cidr::Cidr;
use sealane_core::net::ports::{
    CAPTURE_TEST_PORT, INBOUND_CAPTURE_PORT, OUTBOUND_CAPTURE_PORT, SIDECAR_ADMIN_PORT, SIDECAR_INBOUND_PORT,
};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;

pub use crate::rules::socket_expression::lacks_socket_expression;

/// A loopback address that a rule redirects to the worker's admin port. Without the rules, it refuses connections.
pub const CAPTURE_TEST_ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 94, 161, 1)), CAPTURE_TEST_PORT);

/// The settings of one pod's rules.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WorkerRules {
    /// The worker's user ID, whose connections are not captured.
    pub worker_uid: u32,
    /// The API server's address, which is not captured.
    pub api_server: Option<IpAddr>,
    /// The address ranges that are not captured.
    pub excluded_ranges: Vec<Cidr>,
    /// The destination ports that are not captured.
    pub excluded_ports: Vec<NonZeroU16>,
    /// Whether plaintext inbound connections are captured.
    pub captures_inbound: bool,
    /// The only ports on which they are captured; empty for all.
    pub inbound_ports: Vec<NonZeroU16>,
    /// The application's ports that are not captured.
    pub excluded_inbound_ports: Vec<NonZeroU16>,
    /// The ports of the kubelet's probes. They are captured only while the application listens, so that a TCP probe can fail.
    /// It must be empty if the kernel [lacks the expression](lacks_socket_expression) for that.
    pub probe_ports: Vec<NonZeroU16>,
    /// Whether new connections bypass the worker. Open ones need the rules until they end.
    pub is_bypassed: bool,
    /// What EgressPolicies add.
    pub udp: UdpRules,
}

impl WorkerRules {
    /// Writes the rules, and replaces earlier ones atomically. Open connections are not affected.
    ///
    /// # Errors
    /// Fails if the kernel rejects the rules.
    pub fn write(&self) -> Result<Option<UdpNotReported>> {
        self.with_rules(|rules| rules.apply(&[]))
    }

    /// Like [`WorkerRules::write`], with the rules of the SYN check in the same transaction, so that no SYN passes in between. If the
    /// kernel rejects those, it writes the capture rules alone: [`crate::syn_queue::write_rules`] reports the cause.
    ///
    /// # Errors
    /// Fails if the kernel rejects the capture rules.
    pub fn write_with_syn_check(&self, queue: Option<u16>) -> Result<Option<UdpNotReported>> {
        let Some(queue) = queue else { return self.write() };
        self.with_rules(|rules| rules.apply(&syn_queue::messages(queue, pod_has_ipv6())))
            .or_else(|_| self.write())
    }

    fn with_rules<T>(&self, action: impl FnOnce(&mut CaptureRules<'_>) -> T) -> T {
        let has_ipv6 = pod_has_ipv6();
        let own_ports = [SIDECAR_INBOUND_PORT, SIDECAR_ADMIN_PORT].into_iter().filter_map(NonZeroU16::new);
        let excluded_ports: Vec<_> = own_ports.chain(self.excluded_inbound_ports.iter().copied()).collect();
        let inbound = InboundRules {
            port: INBOUND_CAPTURE_PORT,
            only_ports: &self.inbound_ports,
            excluded_ports: &excluded_ports,
            has_ipv6,
        };
        let mut rules = CaptureRules {
            port: OUTBOUND_CAPTURE_PORT,
            user: self.worker_uid,
            ranges: &[],
            all_outbound: Some(AllOutbound { has_ipv6 }),
            api_server: self.api_server,
            excluded_ranges: &self.excluded_ranges,
            excluded_ports: &self.excluded_ports,
            test_port: Some(CAPTURE_TEST_PORT),
            inbound: self.captures_inbound.then_some(inbound),
            admin_port: None,
            peer_port: Some(SIDECAR_INBOUND_PORT),
            udp: self.udp.clone(),
            node: Some(NodeRules {
                is_bypassed: self.is_bypassed,
                test_redirect: (CAPTURE_TEST_ADDRESS, SIDECAR_ADMIN_PORT),
                probe_ports: &self.probe_ports,
            }),
        };
        action(&mut rules)
    }
}

/// Removes the rules, if there are any. A connection that they captured would freeze.
///
/// # Errors
/// Fails if the kernel rejects the change.
pub fn remove() -> Result<()> {
    let messages = [NODE_TABLE, NOTRACK_TABLE].map(|table| delete_tables(table, pod_has_ipv6()));
    apply_batch(&nfnetlink::batch(&messages.concat()))
}

/// Reads the generation of the nftables ruleset in the network namespace in which it was opened. Any thread may use it.
#[derive(Debug)]
pub struct GenerationReader(OwnedFd);

impl GenerationReader {
    /// Opens a netlink socket.
    ///
    /// # Errors
    /// Fails if the kernel has no nftables.
    pub fn open() -> Result<Self> {
        netfilter_socket().map(GenerationReader)
    }

    /// The ruleset's generation. Each transaction adds one.
    ///
    /// # Errors
    /// Fails if the kernel refuses the request.
    pub fn generation(&self) -> Result<u32> {
        let mut reply = [0; 128];
        send(&self.0, &nfnetlink::generation_request(), SendFlags::empty())?;
        let (length, _) = recv(&self.0, &mut reply[..], RecvFlags::DONTWAIT)?;
        nfnetlink::parse_generation(&reply[..length])
            .context("the kernel does not tell the rules' generation")
    }
}
