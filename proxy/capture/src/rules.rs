//! The nftables rules, for each address family that has something to capture.
//!
//! - Outbound TCP to the captured ranges is redirected to the sidecar, except the sidecar's own traffic, pod-local traffic
//!   and exclusions.
//! - If enabled, inbound TCP is redirected too, except pod-local traffic and excluded ports.
//! - While the sidecar restarts, its ports have no listener, and the kernel would refuse connections at once. The first RST
//!   to a caller is dropped, so that its kernel retransmits the SYN a second later. The second RST is delivered.

use super::nfnetlink::{Attributes, Message};
use sealane_core::net::cidr::Cidr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;

const TABLE: &str = "sealane";
const OUTBOUND: &str = "outbound";
const INBOUND: &str = "inbound";
const RESTART: &str = "restart";
const WAITED: &str = "waited";

/// How long a refused source port is remembered: longer than the SYN retransmission delay (1 s), and shorter than a busy
/// caller takes to reuse its ports.
const KNOWN_MS: u64 = 2_000;

// The following constants are from `linux/netfilter/nf_tables.h`, `linux/netfilter.h` and `linux/netlink.h`.
const NEW_TABLE: u8 = 0;
const DELETE_TABLE: u8 = 2;
const NEW_CHAIN: u8 = 3;
const NEW_RULE: u8 = 6;
const NEW_SET: u8 = 9;
const CREATE: u16 = 0x400;
const APPEND: u16 = 0x800;
const PREROUTING: u32 = 0;
const OUTPUT: u32 = 3;
const ACCEPT: i32 = 1;
const DROP: i32 = 0;
const RETURN: i32 = -5;
/// The registers: one for the verdict, one for data.
const VERDICT: u32 = 0;
const DATA: u32 = 1;
const EQUAL: u32 = 0;
const UNEQUAL: u32 = 1;
const FROM_INTERFACE: u32 = 4;
const USER: u32 = 10;
const PROTOCOL: u32 = 16;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const WITH_TIMEOUT_AND_WRITTEN_BY_RULES: u32 = 0x30;
/// The nftables data type of a port, which `nft list` shows as `inet_service`.
const TYPE_PORT: u32 = 13;
const TCP: u8 = 6;
/// The interface index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;
/// The offset and length of TCP header fields.
const SOURCE_PORT: (u32, u32) = (0, 2);
const TARGET_PORT: (u32, u32) = (2, 2);
const SEQUENCE: (u32, u32) = (4, 4);
const FLAGS: (u32, u32) = (13, 1);
const RESET: u8 = 0x04;

/// The settings for the capture rules.
#[derive(Debug)]
pub(super) struct Rules<'a> {
    /// The sidecar's capture port.
    pub(super) port: u16,
    /// The sidecar's user ID.
    pub(super) user: u32,
    /// The captured address ranges.
    pub(super) ranges: &'a [Cidr],
    /// The address ranges that are not captured.
    pub(super) excluded_ranges: &'a [Cidr],
    /// The ports that are not captured.
    pub(super) excluded_ports: &'a [NonZeroU16],
    /// The source port of the capture test, which is captured although it is the sidecar's.
    pub(super) test_port: Option<u16>,
    /// The inbound capture, if enabled.
    pub(super) inbound: Option<Inbound<'a>>,
    /// The port at which other proxies connect to the sidecar.
    pub(super) peer_port: Option<u16>,
}

/// The settings for inbound capture.
#[derive(Debug, Clone, Copy)]
pub(super) struct Inbound<'a> {
    /// The sidecar's inbound capture port.
    pub(super) port: u16,
    /// The ports that are not captured.
    pub(super) excluded_ports: &'a [NonZeroU16],
    /// Whether the pod has IPv6. A kernel without it may reject IPv6 rules.
    pub(super) has_ipv6: bool,
}

/// An address family. Each has its own table, because some kernels cannot do NAT in an `inet` table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Family {
    V4,
    V6,
}

impl Family {
    fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    fn number(self) -> u8 {
        match self {
            Family::V4 => 2,
            Family::V6 => 10,
        }
    }

    /// The offset and length of the destination address in the IP header.
    fn target(self) -> (u32, u32) {
        match self {
            Family::V4 => (16, 4),
            Family::V6 => (24, 16),
        }
    }

    fn loopback(self) -> (IpAddr, u8) {
        match self {
            Family::V4 => (Ipv4Addr::new(127, 0, 0, 0).into(), 8),
            Family::V6 => (Ipv6Addr::LOCALHOST.into(), 128),
        }
    }
}

impl Rules<'_> {
    /// All messages for the kernel. They replace the rules of an earlier run.
    pub(super) fn messages(&self) -> Vec<Message> {
        let families = [Family::V4, Family::V6].into_iter();
        let captured = families.filter(|f| {
            self.ranges.iter().any(|range| Family::of(range.network()) == *f)
                || self.inbound.is_some_and(|inbound| *f == Family::V4 || inbound.has_ipv6)
        });
        captured.flat_map(|family| self.of(family)).collect()
    }

    fn of(&self, family: Family) -> Vec<Message> {
        let message = |name, kind, flags, attributes| Message {
            name,
            kind,
            flags,
            family: family.number(),
            attributes,
        };
        let table = || Attributes::default().text(1, TABLE);
        let mut messages = vec![
            message("a table", NEW_TABLE, CREATE, table()),
            message("to replace its previous table", DELETE_TABLE, 0, table()),
            message("a table", NEW_TABLE, CREATE, table()),
            message("a NAT chain", NEW_CHAIN, CREATE, chain(OUTBOUND, "nat", (OUTPUT, -100))),
            // Run before conntrack, which would treat the RST as the end of the connection.
            message("a filter chain", NEW_CHAIN, CREATE, chain(RESTART, "filter", (OUTPUT, -300))),
            message("a set of ports", NEW_SET, CREATE, waited()),
        ];
        if self.inbound.is_some() {
            let chain = chain(INBOUND, "nat", (PREROUTING, -100));
            messages.push(message("an inbound NAT chain", NEW_CHAIN, CREATE, chain));
        }
        let rule = |chain, expressions: Vec<Attributes>| {
            message("a rule", NEW_RULE, CREATE | APPEND, rule(chain, &expressions))
        };
        messages.extend(self.outbound(family).into_iter().map(|e| rule(OUTBOUND, e)));
        messages.extend(self.inbound.iter().flat_map(Inbound::rules).map(|e| rule(INBOUND, e)));
        let listeners = [Some(self.port), self.inbound.map(|inbound| inbound.port), self.peer_port];
        messages.extend(listeners.into_iter().flatten().flat_map(restart).map(|e| rule(RESTART, e)));
        messages
    }

    /// The outbound rules. The first match wins.
    fn outbound(&self, family: Family) -> Vec<Vec<Attributes>> {
        let mut rules = vec![
            vec![meta(PROTOCOL), compare(UNEQUAL, &[TCP]), decide(RETURN)],
            vec![meta(USER), compare(EQUAL, &self.user.to_ne_bytes()), decide(RETURN)],
        ];
        if let Some(port) = self.test_port {
            let is_sidecar = vec![meta(USER), compare(EQUAL, &self.user.to_ne_bytes())];
            let is_test = vec![field(TRANSPORT_HEADER, SOURCE_PORT), compare(EQUAL, &port.to_be_bytes())];
            // Before the rule that excludes the sidecar's other traffic.
            rules.insert(1, [is_sidecar, is_test, redirect(self.port)].concat());
        }
        let of_family = |ranges: &[Cidr]| -> Vec<(IpAddr, u8)> {
            let all = ranges.iter().map(|range| (range.network(), range.bits()));
            all.filter(|(network, _)| Family::of(*network) == family).collect()
        };
        for (network, bits) in [vec![family.loopback()], of_family(self.excluded_ranges)].concat() {
            rules.push([within(family, network, bits), vec![decide(RETURN)]].concat());
        }
        rules.extend(self.excluded_ports.iter().map(|port| not_to(*port)));
        for (network, bits) in of_family(self.ranges) {
            rules.push([within(family, network, bits), redirect(self.port)].concat());
        }
        rules
    }
}

impl Inbound<'_> {
    /// The inbound rules. The first match wins.
    fn rules(&self) -> Vec<Vec<Attributes>> {
        let mut rules = vec![
            vec![meta(PROTOCOL), compare(UNEQUAL, &[TCP]), decide(RETURN)],
            // Exclude pod-local traffic, including the sidecar's connections to the application.
            vec![meta(FROM_INTERFACE), compare(EQUAL, &LOOPBACK.to_ne_bytes()), decide(RETURN)],
        ];
        rules.extend(self.excluded_ports.iter().map(|port| not_to(*port)));
        rules.push(redirect(self.port));
        rules
    }
}

/// A rule that excludes a destination port.
fn not_to(port: NonZeroU16) -> Vec<Attributes> {
    let is_port = compare(EQUAL, &port.get().to_be_bytes());
    vec![field(TRANSPORT_HEADER, TARGET_PORT), is_port, decide(RETURN)]
}

/// Rules that drop the first RST from a port without a listener. Such an RST follows no data, so its sequence number is 0.
fn restart(port: u16) -> [Vec<Attributes>; 2] {
    let refusal = || {
        vec![
            meta(PROTOCOL),
            compare(EQUAL, &[TCP]),
            field(TRANSPORT_HEADER, SOURCE_PORT),
            compare(EQUAL, &port.to_be_bytes()),
            field(TRANSPORT_HEADER, FLAGS),
            mask(&[RESET]),
            compare(EQUAL, &[RESET]),
            field(TRANSPORT_HEADER, SEQUENCE),
            compare(EQUAL, &[0; 4]),
            field(TRANSPORT_HEADER, TARGET_PORT),
        ]
    };
    let is_known = expression("lookup", &Attributes::default().text(1, WAITED).number(2, DATA));
    let note = expression("dynset", &Attributes::default().text(1, WAITED).number(3, 0).number(4, DATA));
    [[refusal(), vec![is_known, decide(ACCEPT)]].concat(), [refusal(), vec![note, decide(DROP)]].concat()]
}

fn chain(name: &str, kind: &str, (hook, priority): (u32, i32)) -> Attributes {
    let hook = Attributes::default().number(1, hook).bytes(2, &priority.to_be_bytes());
    Attributes::default().text(1, TABLE).text(3, name).nested(4, &hook).text(7, kind)
}

/// The set of source ports that were refused once.
fn waited() -> Attributes {
    let size = Attributes::default().number(1, u16::MAX.into());
    Attributes::default()
        .text(1, TABLE)
        .text(2, WAITED)
        .number(3, WITH_TIMEOUT_AND_WRITTEN_BY_RULES)
        .number(4, TYPE_PORT)
        .number(5, 2)
        .nested(9, &size)
        .number(10, 1)
        .bytes(11, &KNOWN_MS.to_be_bytes())
}

fn rule(chain: &str, expressions: &[Attributes]) -> Attributes {
    let list = expressions.iter().fold(Attributes::default(), |list, expression| list.nested(1, expression));
    Attributes::default().text(1, TABLE).text(2, chain).nested(4, &list)
}

fn expression(name: &str, data: &Attributes) -> Attributes {
    Attributes::default().text(1, name).nested(2, data)
}

fn value(bytes: &[u8]) -> Attributes {
    Attributes::default().bytes(1, bytes)
}

/// Loads packet metadata.
fn meta(key: u32) -> Attributes {
    expression("meta", &Attributes::default().number(2, key).number(1, DATA))
}

/// An nftables expression that loads a packet header field into the data register.
fn field(header: u32, (place, length): (u32, u32)) -> Attributes {
    let data = Attributes::default().number(1, DATA).number(2, header).number(3, place).number(4, length);
    expression("payload", &data)
}

/// Masks the loaded value.
fn mask(bits: &[u8]) -> Attributes {
    let length = u32::try_from(bits.len()).expect("a mask is at most as long as an address");
    let data = Attributes::default().number(1, DATA).number(2, DATA).number(3, length);
    expression("bitwise", &data.nested(4, &value(bits)).nested(5, &value(&vec![0; bits.len()])))
}

/// Ends the rule for packets that fail the comparison.
fn compare(operation: u32, with: &[u8]) -> Attributes {
    expression("cmp", &Attributes::default().number(1, DATA).number(2, operation).nested(3, &value(with)))
}

fn decide(verdict: i32) -> Attributes {
    let code = Attributes::default().bytes(1, &verdict.to_be_bytes());
    let data = Attributes::default().nested(2, &code);
    expression("immediate", &Attributes::default().number(1, VERDICT).nested(2, &data))
}

fn redirect(port: u16) -> Vec<Attributes> {
    let load = Attributes::default().number(1, DATA).nested(2, &value(&port.to_be_bytes()));
    vec![expression("immediate", &load), expression("redir", &Attributes::default().number(1, DATA))]
}

/// Matches destinations in a range.
fn within(family: Family, network: IpAddr, bits: u8) -> Vec<Attributes> {
    let octets = match network {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let kept: Vec<u8> =
        (0..octets.len()).map(|at| leading(usize::from(bits).saturating_sub(at * 8))).collect();
    let network: Vec<u8> = octets.iter().zip(&kept).map(|(octet, kept)| octet & kept).collect();
    vec![field(NETWORK_HEADER, family.target()), mask(&kept), compare(EQUAL, &network)]
}

/// A byte with its first `bits` bits set, at most eight.
fn leading(bits: usize) -> u8 {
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
    ) -> Rules<'a> {
        Rules {
            port: 15_001,
            user: 5678,
            ranges,
            excluded_ranges,
            excluded_ports,
            test_port: None,
            inbound: None,
            peer_port: None,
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
    fn what_is_excluded_comes_before_what_is_captured() {
        let range = |text: &str| text.parse::<Cidr>().unwrap();
        let (ranges, excluded) = ([range("10.96.0.5/12")], [range("10.96.7.0/24"), range("fd00::/8")]);
        let ports = [NonZeroU16::new(3306).unwrap()];
        let target = || field(NETWORK_HEADER, (16, 4));
        let expected = vec![
            vec![meta(PROTOCOL), compare(UNEQUAL, &[6]), decide(RETURN)],
            vec![meta(USER), compare(EQUAL, &5678_u32.to_ne_bytes()), decide(RETURN)],
            vec![target(), mask(&[255, 0, 0, 0]), compare(EQUAL, &[127, 0, 0, 0]), decide(RETURN)],
            vec![target(), mask(&[255, 255, 255, 0]), compare(EQUAL, &[10, 96, 7, 0]), decide(RETURN)],
            vec![
                field(TRANSPORT_HEADER, TARGET_PORT),
                compare(EQUAL, &3306_u16.to_be_bytes()),
                decide(RETURN),
            ],
            [vec![target(), mask(&[255, 240, 0, 0]), compare(EQUAL, &[10, 96, 0, 0])], redirect(15_001)]
                .concat(),
        ];
        assert_eq!(rules(&ranges, &excluded, &ports).outbound(Family::V4), expected);
    }

    #[test]
    fn the_sidecar_can_test_the_rules_from_one_port() {
        let tested = Rules { test_port: Some(15_003), ..rules(&[], &[], &[]) }.outbound(Family::V4);
        let user = vec![meta(USER), compare(EQUAL, &5678_u32.to_ne_bytes())];
        let port = vec![field(TRANSPORT_HEADER, (0, 2)), compare(EQUAL, &15_003_u16.to_be_bytes())];
        assert_eq!(tested[1], [user.clone(), port, redirect(15_001)].concat());
        assert_eq!(tested[2], [user, vec![decide(RETURN)]].concat());
    }

    #[test]
    fn whoever_connects_to_the_sidecar_waits_while_it_restarts() {
        let ranges = ["10.96.0.0/12".parse::<Cidr>().unwrap()];
        let inbound = Some(Inbound { port: 15_006, excluded_ports: &[], has_ipv6: false });
        let messages = Rules { inbound, peer_port: Some(15_008), ..rules(&ranges, &[], &[]) }.messages();
        let written: Vec<Attributes> = messages.into_iter().map(|message| message.attributes).collect();
        for port in [15_001, 15_006, 15_008] {
            for expressions in restart(port) {
                assert!(written.contains(&rule(RESTART, &expressions)), "{port}");
            }
        }
    }

    #[test]
    fn inbound_connections_are_captured_for_all_addresses_that_the_pod_has() {
        let ranges = ["10.96.0.0/12".parse::<Cidr>().unwrap()];
        let families = |has_ipv6| {
            let inbound = Some(Inbound { port: 15_006, excluded_ports: &[], has_ipv6 });
            let messages = Rules { inbound, ..rules(&ranges, &[], &[]) }.messages();
            messages.iter().map(|message| message.family).collect::<BTreeSet<u8>>()
        };
        assert_eq!(families(false), BTreeSet::from([2]));
        assert_eq!(families(true), BTreeSet::from([2, 10]));
        let ports = [NonZeroU16::new(15_008).unwrap()];
        let expected = vec![
            vec![meta(PROTOCOL), compare(UNEQUAL, &[6]), decide(RETURN)],
            vec![meta(FROM_INTERFACE), compare(EQUAL, &1_u32.to_ne_bytes()), decide(RETURN)],
            vec![
                field(TRANSPORT_HEADER, TARGET_PORT),
                compare(EQUAL, &15_008_u16.to_be_bytes()),
                decide(RETURN),
            ],
            redirect(15_006),
        ];
        assert_eq!(Inbound { port: 15_006, excluded_ports: &ports, has_ipv6: false }.rules(), expected);
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn a_rule_is_written_as_the_kernel_reads_it() {
        let written = rule("outbound", &[decide(RETURN)]);
        let verdict = [8, 0, 1, 0, 0xff, 0xff, 0xff, 0xfb];
        let data = [&[16, 0, 2, 0x80, 12, 0, 2, 0x80][..], &verdict].concat();
        let immediate = [&[28, 0, 2, 0x80, 8, 0, 1, 0, 0, 0, 0, 0][..], &data].concat();
        let name = [&[14, 0, 1, 0][..], b"immediate\0\0\0"].concat();
        let list = [&[52, 0, 4, 0x80, 48, 0, 1, 0x80][..], &name, &immediate].concat();
        let table = [&[12, 0, 1, 0][..], b"sealane\0"].concat();
        let chain = [&[13, 0, 2, 0][..], b"outbound\0\0\0\0"].concat();
        assert_eq!(written, Attributes([&table[..], &chain, &list].concat()));
    }
}
