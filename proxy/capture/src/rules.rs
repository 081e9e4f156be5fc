//! The nftables traffic capture rules (the counterpart of iptables REDIRECT rules), for each address family that has
//! something to capture.
//!
//! - Outbound TCP to the captured ranges, or in a meshed pod to all but link-local addresses, is redirected to the sidecar,
//!   except the sidecar's own traffic, pod-local traffic and exclusions.
//! - If enabled, inbound TCP to all or to some ports is redirected too, except pod-local traffic and excluded ports.
//! - While the sidecar restarts, its ports have no listener, and the kernel would refuse connections at once. The first RST
//!   to a caller is dropped, so that its kernel retransmits the SYN a second later. The second RST is delivered.

pub(super) mod notrack;
pub(super) mod socket_expression;
pub(super) mod syn_queue;
mod udp;
mod udp_report;

use super::dns_redirect::DnsRedirect;
use super::nfnetlink::{NetlinkAttributes, NftMessage};
use sealane_core::net::cidr::Cidr;
use sealane_core::net::udp::UdpDestination;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;

const SIDECAR_TABLE: &str = "sealane";
/// The node proxy has its own table, so that its cleanup never removes a sidecar's rules.
pub(super) const NODE_TABLE: &str = "sealane-node";
const OUTBOUND_CHAIN: &str = "outbound";
const INBOUND_CHAIN: &str = "inbound";
const RESTART_CHAIN: &str = "restart";
const REFUSED_PORTS_SET: &str = "waited";

/// How long a caller's source port is remembered after its first RST was dropped: longer than the SYN retransmission delay
/// (1 s), and shorter than a busy caller takes to reuse its ports.
const REFUSED_PORT_TTL_MS: u64 = 2_000;

// The following constants are from `linux/netfilter/nf_tables.h`, `linux/netfilter.h` and `linux/netlink.h`.
const NEW_TABLE: u8 = 0;
const DELETE_TABLE: u8 = 2;
const NEW_CHAIN: u8 = 3;
const NEW_RULE: u8 = 6;
const NEW_SET: u8 = 9;
const NLM_F_CREATE: u16 = 0x400;
const NLM_F_APPEND: u16 = 0x800;
const HOOK_PREROUTING: u32 = 0;
const HOOK_OUTPUT: u32 = 3;
const VERDICT_ACCEPT: i32 = 1;
const VERDICT_DROP: i32 = 0;
const VERDICT_RETURN: i32 = -5;
/// The nftables register that holds a rule's verdict.
const VERDICT_REGISTER: u32 = 0;
const DATA_REGISTER: u32 = 1;
const CMP_EQUAL: u32 = 0;
const CMP_NOT_EQUAL: u32 = 1;
const CMP_AT_MOST: u32 = 3;
const CMP_AT_LEAST: u32 = 5;
const META_MARK: u32 = 3;
const META_INPUT_INTERFACE: u32 = 4;
const META_OUTPUT_INTERFACE: u32 = 5;
const META_SOCKET_UID: u32 = 10;
const META_L4_PROTOCOL: u32 = 16;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const SET_FLAGS_TIMEOUT_DYNAMIC: u32 = 0x30;
/// The nftables data type of a port, which `nft list` shows as `inet_service`.
const TYPE_PORT: u32 = 13;
const TCP: u8 = 6;
/// The interface index of `lo` in every network namespace.
pub(super) const LOOPBACK_INTERFACE_INDEX: u32 = 1;
/// The offset and length of the source port in the TCP header. The following constants describe other header fields in the
/// same way.
const SOURCE_PORT: (u32, u32) = (0, 2);
const TARGET_PORT: (u32, u32) = (2, 2);
const TCP_SEQUENCE_FIELD: (u32, u32) = (4, 4);
const TCP_FLAGS_FIELD: (u32, u32) = (13, 1);
const TCP_FLAG_SYN: u8 = 0x02;
const TCP_FLAG_RST: u8 = 0x04;
const TCP_FLAG_ACK: u8 = 0x10;
/// The key of the `socket` expression that every socket has.
const SOCKET_TRANSPARENT: u32 = 0;

/// The settings for the capture rules.
#[derive(Debug)]
pub(super) struct CaptureRules<'a> {
    /// The sidecar's capture port.
    pub(super) port: u16,
    /// The sidecar's user ID.
    pub(super) user: u32,
    /// The captured address ranges.
    pub(super) ranges: &'a [Cidr],
    /// The capture of all addresses, if enabled.
    pub(super) all_outbound: Option<AllOutbound>,
    /// The API server's address, which is not captured.
    pub(super) api_server: Option<IpAddr>,
    /// The address ranges that are not captured.
    pub(super) excluded_ranges: &'a [Cidr],
    /// The ports that are not captured.
    pub(super) excluded_ports: &'a [NonZeroU16],
    /// The source port from which the sidecar tests that traffic capture works. Connections from this port are redirected,
    /// although the sidecar's other traffic is not.
    pub(super) test_port: Option<u16>,
    /// The sidecar's admin port, if the sidecar starts before the rules. Its connections to `test_port` on loopback are redirected
    /// there, which tells it that the rules exist.
    pub(super) admin_port: Option<u16>,
    /// The inbound capture, if enabled.
    pub(super) inbound: Option<InboundRules<'a>>,
    /// The port at which other proxies connect to the sidecar.
    pub(super) peer_port: Option<u16>,
    /// What node mode adds.
    pub(super) node: Option<NodeRules<'a>>,
    pub(super) udp: UdpRules,
}

/// What EgressPolicies add to a pod's rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UdpRules {
    /// The nameservers whose queries are captured.
    pub dns: Vec<DnsRedirect>,
    /// The allowed destinations, if UDP to others is rejected.
    pub reject_except: Option<Vec<UdpDestination>>,
    /// Whether the proxy gets a copy of the first datagram of each flow, so that it can report the destination.
    pub is_reported: bool,
}

/// The additions for a pod that joins and leaves while it runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeRules<'a> {
    /// Whether a first rule lets every new connection pass. The redirects must stay behind it: without any, the kernel stops
    /// tracking connections, and those that were captured freeze.
    pub(super) is_bypassed: bool,
    /// An IPv4 address, and the port that it is redirected to.
    pub(super) test_redirect: (SocketAddr, u16),
    /// The ports that are captured only while the application listens.
    pub(super) probe_ports: &'a [NonZeroU16],
}

impl NodeRules<'_> {
    /// The first rules of both NAT chains. Only a SYN is redirected, because a connection from before the rules would freeze.
    fn prologue(self) -> Vec<Vec<NetlinkAttributes>> {
        let is_open = vec![
            meta(META_L4_PROTOCOL),
            compare(CMP_EQUAL, &[TCP]),
            field(TRANSPORT_HEADER, TCP_FLAGS_FIELD),
            mask(&[TCP_FLAG_SYN | TCP_FLAG_ACK]),
            compare(CMP_NOT_EQUAL, &[TCP_FLAG_SYN]),
        ];
        vec![[if self.is_bypassed { Vec::new() } else { is_open }, vec![decide(VERDICT_RETURN)]].concat()]
    }
}

/// The settings for capturing all outbound TCP.
#[derive(Debug, Clone, Copy)]
pub(super) struct AllOutbound {
    /// Whether the pod has IPv6. A kernel without it may reject IPv6 rules.
    pub(super) has_ipv6: bool,
}

/// The settings for inbound capture.
#[derive(Debug, Clone, Copy)]
pub(super) struct InboundRules<'a> {
    /// The sidecar's inbound capture port.
    pub(super) port: u16,
    /// The only ports that are captured; empty for all.
    pub(super) only_ports: &'a [NonZeroU16],
    /// The ports that are not captured.
    pub(super) excluded_ports: &'a [NonZeroU16],
    /// Whether the pod has IPv6. A kernel without it may reject IPv6 rules.
    pub(super) has_ipv6: bool,
}

/// An address family. Each has its own table, because some kernels cannot do NAT in an `inet` table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NftFamily {
    V4,
    V6,
}

impl NftFamily {
    fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { NftFamily::V4 } else { NftFamily::V6 }
    }

    fn of_pod(has_ipv6: bool) -> impl Iterator<Item = Self> {
        std::iter::once(NftFamily::V4).chain(has_ipv6.then_some(NftFamily::V6))
    }

    fn number(self) -> u8 {
        match self {
            NftFamily::V4 => 2,
            NftFamily::V6 => 10,
        }
    }

    /// The offset and length of the destination address in the IP header.
    fn target(self) -> (u32, u32) {
        match self {
            NftFamily::V4 => (16, 4),
            NftFamily::V6 => (24, 16),
        }
    }

    /// The link-local ranges, where clouds have their metadata and credential services. For IPv6, AWS has them in fd00:ec2::/32.
    fn link_local(self) -> impl Iterator<Item = Cidr> {
        let ranges = ["169.254.0.0/16", "fe80::/10", "fd00:ec2::/32"].into_iter();
        let ranges = ranges.map(|range| range.parse::<Cidr>().expect("the constants are valid"));
        ranges.filter(move |range| NftFamily::of(range.network()) == self)
    }

    fn loopback(self) -> (IpAddr, u8) {
        match self {
            NftFamily::V4 => (Ipv4Addr::new(127, 0, 0, 0).into(), 8),
            NftFamily::V6 => (Ipv6Addr::LOCALHOST.into(), 128),
        }
    }
}

impl CaptureRules<'_> {
    /// All messages for the kernel. They replace the rules of an earlier run.
    pub(super) fn messages(&self) -> Vec<NftMessage> {
        let families = [NftFamily::V4, NftFamily::V6].into_iter();
        let captured = families.filter(|f| {
            self.ranges.iter().any(|range| NftFamily::of(range.network()) == *f)
                || self.all_outbound.is_some_and(|all| *f == NftFamily::V4 || all.has_ipv6)
                || self.inbound.is_some_and(|inbound| *f == NftFamily::V4 || inbound.has_ipv6)
        });
        captured.flat_map(|family| self.of(family)).collect()
    }

    fn of(&self, family: NftFamily) -> Vec<NftMessage> {
        let message = |name, kind, flags, attributes| NftMessage {
            name,
            kind,
            flags,
            family: family.number(),
            attributes,
        };
        let table = if self.node.is_some() { NODE_TABLE } else { SIDECAR_TABLE };
        let chain = |name, kind, hook| chain(table, name, kind, hook);
        let [create, delete] = delete_table(table, family);
        let mut messages = vec![
            create.clone(),
            delete,
            create,
            message(
                "a NAT chain",
                NEW_CHAIN,
                NLM_F_CREATE,
                chain(OUTBOUND_CHAIN, "nat", (HOOK_OUTPUT, -100)),
            ),
            // Run this chain before conntrack, which would treat the dropped RST as the end of the connection.
            message(
                "a filter chain",
                NEW_CHAIN,
                NLM_F_CREATE,
                chain(RESTART_CHAIN, "filter", (HOOK_OUTPUT, -300)),
            ),
            message("a set of ports", NEW_SET, NLM_F_CREATE, refused_ports_set(table)),
        ];
        if self.inbound.is_some() {
            let chain = chain(INBOUND_CHAIN, "nat", (HOOK_PREROUTING, -100));
            messages.push(message("an inbound NAT chain", NEW_CHAIN, NLM_F_CREATE, chain));
        }
        let rule = |chain, expressions: Vec<NetlinkAttributes>| {
            message("a rule", NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, rule(table, chain, &expressions))
        };
        let prologue = || self.node.into_iter().flat_map(NodeRules::prologue);
        let outbound = prologue().chain(self.dns_rules(family)).chain(self.outbound(family));
        messages.extend(outbound.map(|e| rule(OUTBOUND_CHAIN, e)));
        if let Some(inbound) = self.inbound {
            let rules = inbound.rules(self.node.map_or(&[], |node| node.probe_ports));
            messages.extend(prologue().chain(rules).map(|e| rule(INBOUND_CHAIN, e)));
        }
        let listeners = [Some(self.port), self.inbound.map(|inbound| inbound.port), self.peer_port];
        messages
            .extend(listeners.into_iter().flatten().flat_map(restart_rules).map(|e| rule(RESTART_CHAIN, e)));
        messages.extend(self.dns_restart_rules(family).into_iter().map(|e| rule(RESTART_CHAIN, e)));
        let name = "a DNS rule, which needs nft_ct and conntrack zones";
        messages.extend(
            self.dns_zone_rules(family).into_iter().map(|e| NftMessage { name, ..rule(RESTART_CHAIN, e) }),
        );
        if let Some(rules) = self.udp_reject_rules(family) {
            let chain = chain(udp::UDP_CHAIN, "filter", (HOOK_OUTPUT, 0));
            messages.push(message("a filter chain", NEW_CHAIN, NLM_F_CREATE, chain));
            messages.extend(rules.into_iter().map(|e| rule(udp::UDP_CHAIN, e)));
        }
        if let Some(rules) = self.udp_report_rules(family) {
            // This chain runs after the one that rejects.
            let chain = chain(udp_report::REPORT_CHAIN, "filter", (HOOK_OUTPUT, 1));
            messages.push(message("a filter chain", NEW_CHAIN, NLM_F_CREATE, chain));
            messages.extend(rules.into_iter().map(|e| rule(udp_report::REPORT_CHAIN, e)));
        }
        messages
    }

    /// The outbound rules. The first match wins.
    fn outbound(&self, family: NftFamily) -> Vec<Vec<NetlinkAttributes>> {
        let mut rules = vec![
            vec![meta(META_L4_PROTOCOL), compare(CMP_NOT_EQUAL, &[TCP]), decide(VERDICT_RETURN)],
            vec![meta(META_SOCKET_UID), compare(CMP_EQUAL, &self.user.to_ne_bytes()), decide(VERDICT_RETURN)],
        ];
        if let Some(port) = self.test_port {
            let is_sidecar = vec![meta(META_SOCKET_UID), compare(CMP_EQUAL, &self.user.to_ne_bytes())];
            let is_test = vec![field(TRANSPORT_HEADER, SOURCE_PORT), compare(CMP_EQUAL, &port.to_be_bytes())];
            // Redirect the connections with which the sidecar tests that capture works. This rule must precede the one that
            // excludes the sidecar's other traffic.
            rules.insert(1, [is_sidecar.clone(), is_test, redirect(self.port)].concat());
            if let Some(admin_port) = self.admin_port {
                let (loopback, bits) = family.loopback();
                let is_loopback = match_range(family, loopback, bits);
                rules.insert(1, [is_sidecar, is_loopback, match_port(port), redirect(admin_port)].concat());
            }
        }
        if let Some((from, port)) =
            self.node.filter(|_| family == NftFamily::V4).map(|node| node.test_redirect)
        {
            rules
                .push([match_range(family, from.ip(), 32), match_port(from.port()), redirect(port)].concat());
        }
        rules.extend(self.tcp_dns_rules(family));
        let of_family = |ranges: &[Cidr]| -> Vec<(IpAddr, u8)> {
            let all = ranges.iter().map(|range| (range.network(), range.bits()));
            all.filter(|(network, _)| NftFamily::of(*network) == family).collect()
        };
        let api_server = self.api_server.filter(|address| NftFamily::of(*address) == family);
        let excluded = std::iter::once(family.loopback())
            .chain(
                family
                    .link_local()
                    .filter(|_| self.all_outbound.is_some())
                    .map(|it| (it.network(), it.bits())),
            )
            .chain(api_server.map(|address| (address, if address.is_ipv4() { 32 } else { 128 })))
            .chain(of_family(self.excluded_ranges));
        for (network, bits) in excluded {
            rules.push([match_range(family, network, bits), vec![decide(VERDICT_RETURN)]].concat());
        }
        rules.extend(self.excluded_ports.iter().map(|port| exclude_port(*port)));
        for (network, bits) in of_family(self.ranges) {
            rules.push([match_range(family, network, bits), redirect(self.port)].concat());
        }
        if self.all_outbound.is_some() {
            // The kernel routes connections to the pod's own addresses through the loopback interface.
            let is_remote = compare(CMP_NOT_EQUAL, &LOOPBACK_INTERFACE_INDEX.to_ne_bytes());
            rules.push([vec![meta(META_OUTPUT_INTERFACE), is_remote], redirect(self.port)].concat());
        }
        rules
    }
}

impl InboundRules<'_> {
    /// The inbound rules. The first match wins.
    fn rules(&self, probe_ports: &[NonZeroU16]) -> Vec<Vec<NetlinkAttributes>> {
        let mut rules = vec![
            vec![meta(META_L4_PROTOCOL), compare(CMP_NOT_EQUAL, &[TCP]), decide(VERDICT_RETURN)],
            // Exclude pod-local traffic, including the sidecar's connections to the application.
            vec![
                meta(META_INPUT_INTERFACE),
                compare(CMP_EQUAL, &LOOPBACK_INTERFACE_INDEX.to_ne_bytes()),
                decide(VERDICT_RETURN),
            ],
        ];
        rules.extend(self.excluded_ports.iter().map(|port| exclude_port(*port)));
        for port in
            probe_ports.iter().filter(|port| self.only_ports.is_empty() || self.only_ports.contains(port))
        {
            // The expression ends the rule if no socket would get the packet.
            let key = NetlinkAttributes::default().number(1, SOCKET_TRANSPARENT).number(2, DATA_REGISTER);
            rules.push(
                [match_port(port.get()), vec![expression("socket", &key)], redirect(self.port)].concat(),
            );
            rules.push(exclude_port(*port));
        }
        rules.extend(
            self.only_ports.iter().map(|port| [match_port(port.get()), redirect(self.port)].concat()),
        );
        rules.extend(self.only_ports.is_empty().then(|| redirect(self.port)));
        rules
    }
}

/// A rule that excludes a destination port.
fn exclude_port(port: NonZeroU16) -> Vec<NetlinkAttributes> {
    [match_port(port.get()), vec![decide(VERDICT_RETURN)]].concat()
}

fn match_port(port: u16) -> Vec<NetlinkAttributes> {
    vec![field(TRANSPORT_HEADER, TARGET_PORT), compare(CMP_EQUAL, &port.to_be_bytes())]
}

/// The messages that delete a table. It is created first, because deleting a missing table is an error.
fn delete_table(table: &str, family: NftFamily) -> [NftMessage; 2] {
    [("a table", NEW_TABLE, NLM_F_CREATE), ("to replace its previous table", DELETE_TABLE, 0)].map(
        |(name, kind, flags)| {
            let attributes = NetlinkAttributes::default().text(1, table);
            NftMessage { name, kind, flags, family: family.number(), attributes }
        },
    )
}

/// The messages that delete a table in each address family of a pod.
pub(super) fn delete_tables(table: &str, has_ipv6: bool) -> Vec<NftMessage> {
    NftFamily::of_pod(has_ipv6).flat_map(|family| delete_table(table, family)).collect()
}

/// Rules that drop the first RST from a sidecar port without a listener, so that the caller retransmits its SYN while the
/// sidecar restarts. Such an RST follows no data, so its sequence number is 0.
fn restart_rules(port: u16) -> [Vec<NetlinkAttributes>; 2] {
    let refusal = || {
        vec![
            meta(META_L4_PROTOCOL),
            compare(CMP_EQUAL, &[TCP]),
            field(TRANSPORT_HEADER, SOURCE_PORT),
            compare(CMP_EQUAL, &port.to_be_bytes()),
            field(TRANSPORT_HEADER, TCP_FLAGS_FIELD),
            mask(&[TCP_FLAG_RST]),
            compare(CMP_EQUAL, &[TCP_FLAG_RST]),
            field(TRANSPORT_HEADER, TCP_SEQUENCE_FIELD),
            compare(CMP_EQUAL, &[0; 4]),
            field(TRANSPORT_HEADER, TARGET_PORT),
        ]
    };
    let is_known = expression(
        "lookup",
        &NetlinkAttributes::default().text(1, REFUSED_PORTS_SET).number(2, DATA_REGISTER),
    );
    let note = expression(
        "dynset",
        &NetlinkAttributes::default().text(1, REFUSED_PORTS_SET).number(3, 0).number(4, DATA_REGISTER),
    );
    [
        [refusal(), vec![is_known, decide(VERDICT_ACCEPT)]].concat(),
        [refusal(), vec![note, decide(VERDICT_DROP)]].concat(),
    ]
}

fn chain(table: &str, name: &str, kind: &str, (hook, priority): (u32, i32)) -> NetlinkAttributes {
    let hook = NetlinkAttributes::default().number(1, hook).bytes(2, &priority.to_be_bytes());
    NetlinkAttributes::default().text(1, table).text(3, name).nested(4, &hook).text(7, kind)
}

/// The nftables set of caller source ports whose first RST was dropped.
fn refused_ports_set(table: &str) -> NetlinkAttributes {
    let size = NetlinkAttributes::default().number(1, u16::MAX.into());
    NetlinkAttributes::default()
        .text(1, table)
        .text(2, REFUSED_PORTS_SET)
        .number(3, SET_FLAGS_TIMEOUT_DYNAMIC)
        .number(4, TYPE_PORT)
        .number(5, 2)
        .nested(9, &size)
        .number(10, 1)
        .bytes(11, &REFUSED_PORT_TTL_MS.to_be_bytes())
}

fn rule(table: &str, chain: &str, expressions: &[NetlinkAttributes]) -> NetlinkAttributes {
    let list =
        expressions.iter().fold(NetlinkAttributes::default(), |list, expression| list.nested(1, expression));
    NetlinkAttributes::default().text(1, table).text(2, chain).nested(4, &list)
}

fn expression(name: &str, data: &NetlinkAttributes) -> NetlinkAttributes {
    NetlinkAttributes::default().text(1, name).nested(2, data)
}

fn value(bytes: &[u8]) -> NetlinkAttributes {
    NetlinkAttributes::default().bytes(1, bytes)
}

/// An nftables expression that loads packet metadata into the data register.
fn meta(key: u32) -> NetlinkAttributes {
    expression("meta", &NetlinkAttributes::default().number(2, key).number(1, DATA_REGISTER))
}

/// An nftables expression that loads a packet header field into the data register.
fn field(header: u32, (offset, length): (u32, u32)) -> NetlinkAttributes {
    let data = NetlinkAttributes::default()
        .number(1, DATA_REGISTER)
        .number(2, header)
        .number(3, offset)
        .number(4, length);
    expression("payload", &data)
}

/// An nftables expression that applies a bit mask to the data register.
fn mask(bits: &[u8]) -> NetlinkAttributes {
    let length = u32::try_from(bits.len()).expect("a mask is at most as long as an address");
    let data =
        NetlinkAttributes::default().number(1, DATA_REGISTER).number(2, DATA_REGISTER).number(3, length);
    expression("bitwise", &data.nested(4, &value(bits)).nested(5, &value(&vec![0; bits.len()])))
}

/// An nftables expression that compares the data register with a value. The rule ends for packets that fail the comparison.
fn compare(operation: u32, with: &[u8]) -> NetlinkAttributes {
    expression(
        "cmp",
        &NetlinkAttributes::default().number(1, DATA_REGISTER).number(2, operation).nested(3, &value(with)),
    )
}

fn decide(verdict: i32) -> NetlinkAttributes {
    let code = NetlinkAttributes::default().bytes(1, &verdict.to_be_bytes());
    let data = NetlinkAttributes::default().nested(2, &code);
    expression("immediate", &NetlinkAttributes::default().number(1, VERDICT_REGISTER).nested(2, &data))
}

/// An nftables expression that loads a constant into a register.
fn load(register: u32, bytes: &[u8]) -> NetlinkAttributes {
    expression("immediate", &NetlinkAttributes::default().number(1, register).nested(2, &value(bytes)))
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn redirect(port: u16) -> Vec<NetlinkAttributes> {
    vec![
        load(DATA_REGISTER, &port.to_be_bytes()),
        expression("redir", &NetlinkAttributes::default().number(1, DATA_REGISTER)),
    ]
}

/// Matches destinations in a range.
fn match_range(family: NftFamily, network: IpAddr, bits: u8) -> Vec<NetlinkAttributes> {
    let octets = octets(network);
    let netmask: Vec<u8> =
        (0..octets.len()).map(|at| prefix_mask(usize::from(bits).saturating_sub(at * 8))).collect();
    let network: Vec<u8> = octets.iter().zip(&netmask).map(|(octet, netmask)| octet & netmask).collect();
    vec![field(NETWORK_HEADER, family.target()), mask(&netmask), compare(CMP_EQUAL, &network)]
}

/// A byte with its first `bits` bits set, at most eight.
fn prefix_mask(bits: usize) -> u8 {
    match bits {
        0 => 0,
        1..8 => u8::MAX << (8 - bits),
        _ => u8::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn rules<'a>(
        ranges: &'a [Cidr],
        excluded_ranges: &'a [Cidr],
        excluded_ports: &'a [NonZeroU16],
    ) -> CaptureRules<'a> {
        CaptureRules {
            port: 15_001,
            user: 5678,
            ranges,
            all_outbound: None,
            api_server: None,
            excluded_ranges,
            excluded_ports,
            test_port: None,
            admin_port: None,
            inbound: None,
            peer_port: None,
            node: None,
            udp: UdpRules::default(),
        }
    }

    #[test]
    fn a_family_without_captured_addresses_has_no_rules() {
        let families = |ranges: &[&str]| {
            let ranges: Vec<Cidr> = ranges.iter().map(|range| range.parse().unwrap()).collect();
            let mut families: Vec<u8> =
                rules(&ranges, &[], &[]).messages().iter().map(|message| message.family).collect();
            families.dedup();
            families
        };
        assert_eq!(families(&["10.96.0.0/12"]), [2]);
        assert_eq!(families(&["fd00:1::/108"]), [10]);
        assert_eq!(families(&["fd00:1::/108", "10.96.0.0/12"]), [2, 10]);
    }

    #[test]
    fn exclusions_come_before_captures() {
        let range = |text: &str| text.parse::<Cidr>().unwrap();
        let (ranges, excluded) = ([range("10.96.0.5/12")], [range("10.96.7.0/24"), range("fd00::/8")]);
        let ports = [NonZeroU16::new(3306).unwrap()];
        let target = || field(NETWORK_HEADER, (16, 4));
        let expected = vec![
            vec![meta(META_L4_PROTOCOL), compare(CMP_NOT_EQUAL, &[6]), decide(VERDICT_RETURN)],
            vec![meta(META_SOCKET_UID), compare(CMP_EQUAL, &5678_u32.to_ne_bytes()), decide(VERDICT_RETURN)],
            vec![
                target(),
                mask(&[255, 0, 0, 0]),
                compare(CMP_EQUAL, &[127, 0, 0, 0]),
                decide(VERDICT_RETURN),
            ],
            vec![
                target(),
                mask(&[255, 255, 255, 0]),
                compare(CMP_EQUAL, &[10, 96, 7, 0]),
                decide(VERDICT_RETURN),
            ],
            vec![
                field(TRANSPORT_HEADER, TARGET_PORT),
                compare(CMP_EQUAL, &3306_u16.to_be_bytes()),
                decide(VERDICT_RETURN),
            ],
            [vec![target(), mask(&[255, 240, 0, 0]), compare(CMP_EQUAL, &[10, 96, 0, 0])], redirect(15_001)]
                .concat(),
        ];
        assert_eq!(rules(&ranges, &excluded, &ports).outbound(NftFamily::V4), expected);
    }

    #[test]
    fn all_outbound_covers_the_families_that_the_pod_has() {
        let families = |has_ipv6| {
            let all = CaptureRules { all_outbound: Some(AllOutbound { has_ipv6 }), ..rules(&[], &[], &[]) };
            all.messages().iter().map(|message| message.family).collect::<BTreeSet<u8>>()
        };
        assert_eq!([false, true].map(families), [BTreeSet::from([2]), BTreeSet::from([2, 10])]);
    }

    #[test]
    fn the_link_local_ranges_of_both_families_are_exempt_except_for_captured_dns() {
        for (family, network, bits, nameserver) in [
            (NftFamily::V4, "169.254.0.0", 16, "169.254.20.10:53"),
            (NftFamily::V6, "fd00:ec2::", 32, "[fd00:ec2::253]:53"),
        ] {
            let nameserver: SocketAddr = nameserver.parse().unwrap();
            let dns = vec![DnsRedirect { nameserver, listener: (family.loopback().0, 15_001).into() }];
            let (all_outbound, udp) = (
                Some(AllOutbound { has_ipv6: true }),
                UdpRules { dns, reject_except: Some(Vec::new()), is_reported: false },
            );
            let all = CaptureRules { all_outbound, udp, ..rules(&[], &[], &[]) };
            let exempt = |verdict| {
                [match_range(family, network.parse().unwrap(), bits), vec![decide(verdict)]].concat()
            };
            let queries =
                [match_range(family, nameserver.ip(), 128), match_port(53), redirect(15_001)].concat();
            let position = |rule| all.outbound(family).iter().position(|it| *it == rule).unwrap();
            assert!(position(queries) < position(exempt(VERDICT_RETURN)));
            assert!(all.udp_reject_rules(family).unwrap().contains(&exempt(VERDICT_ACCEPT)));
        }
    }

    #[test]
    fn the_sidecar_can_test_the_rules_from_one_port() {
        let tested = CaptureRules { test_port: Some(15_003), ..rules(&[], &[], &[]) }.outbound(NftFamily::V4);
        let user = vec![meta(META_SOCKET_UID), compare(CMP_EQUAL, &5678_u32.to_ne_bytes())];
        let port = vec![field(TRANSPORT_HEADER, (0, 2)), compare(CMP_EQUAL, &15_003_u16.to_be_bytes())];
        assert_eq!(tested[1], [user.clone(), port, redirect(15_001)].concat());
        assert_eq!(tested[2], [user, vec![decide(VERDICT_RETURN)]].concat());
    }

    #[test]
    fn connections_to_sidecar_wait_while_it_restarts() {
        let ranges = ["10.96.0.0/12".parse::<Cidr>().unwrap()];
        let inbound =
            Some(InboundRules { port: 15_006, only_ports: &[], excluded_ports: &[], has_ipv6: false });
        let messages =
            CaptureRules { inbound, peer_port: Some(15_008), ..rules(&ranges, &[], &[]) }.messages();
        let written: Vec<NetlinkAttributes> =
            messages.into_iter().map(|message| message.attributes).collect();
        for port in [15_001, 15_006, 15_008] {
            for expressions in restart_rules(port) {
                assert!(written.contains(&rule(SIDECAR_TABLE, RESTART_CHAIN, &expressions)), "{port}");
            }
        }
    }

    #[test]
    fn inbound_connections_are_captured_for_all_addresses_that_the_pod_has() {
        let ranges = ["10.96.0.0/12".parse::<Cidr>().unwrap()];
        let families = |has_ipv6| {
            let inbound = Some(InboundRules { port: 15_006, only_ports: &[], excluded_ports: &[], has_ipv6 });
            let messages = CaptureRules { inbound, ..rules(&ranges, &[], &[]) }.messages();
            messages.iter().map(|message| message.family).collect::<BTreeSet<u8>>()
        };
        assert_eq!(families(false), BTreeSet::from([2]));
        assert_eq!(families(true), BTreeSet::from([2, 10]));
        let ports = [NonZeroU16::new(15_008).unwrap()];
        let expected = vec![
            vec![meta(META_L4_PROTOCOL), compare(CMP_NOT_EQUAL, &[6]), decide(VERDICT_RETURN)],
            vec![
                meta(META_INPUT_INTERFACE),
                compare(CMP_EQUAL, &1_u32.to_ne_bytes()),
                decide(VERDICT_RETURN),
            ],
            vec![
                field(TRANSPORT_HEADER, TARGET_PORT),
                compare(CMP_EQUAL, &15_008_u16.to_be_bytes()),
                decide(VERDICT_RETURN),
            ],
            redirect(15_006),
        ];
        assert_eq!(
            InboundRules { port: 15_006, only_ports: &[], excluded_ports: &ports, has_ipv6: false }
                .rules(&[]),
            expected
        );
    }

    #[test]
    fn listed_inbound_ports_leave_other_ports_and_their_probes_alone() {
        let [listed, probed] = [80, 90].map(|port| NonZeroU16::new(port).unwrap());
        let inbound =
            InboundRules { port: 15_006, only_ports: &[listed], excluded_ports: &[], has_ipv6: false };
        let captured = [match_port(80), redirect(15_006)].concat();
        assert_eq!(inbound.rules(&[listed])[3..], [exclude_port(listed), captured.clone()]);
        assert_eq!(inbound.rules(&[probed])[2..], [captured]);
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn a_rule_is_written_as_the_kernel_reads_it() {
        let written = rule(SIDECAR_TABLE, "outbound", &[decide(VERDICT_RETURN)]);
        let verdict = [8, 0, 1, 0, 0xff, 0xff, 0xff, 0xfb];
        let data = [&[16, 0, 2, 0x80, 12, 0, 2, 0x80][..], &verdict].concat();
        let immediate = [&[28, 0, 2, 0x80, 8, 0, 1, 0, 0, 0, 0, 0][..], &data].concat();
        let name = [&[14, 0, 1, 0][..], b"immediate\0\0\0"].concat();
        let list = [&[52, 0, 4, 0x80, 48, 0, 1, 0x80][..], &name, &immediate].concat();
        let table = [&[12, 0, 1, 0][..], b"sealane\0"].concat();
        let chain = [&[13, 0, 2, 0][..], b"outbound\0\0\0\0"].concat();
        assert_eq!(written, NetlinkAttributes([&table[..], &chain, &list].concat()));
    }
}
