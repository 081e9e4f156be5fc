//! The UDP rules of a pod that an EgressPolicy selects: the DNS redirect, and the reject of UDP to the outside.

use super::*;
use sealane_core::net::ports::UDP_REJECTED_REPORT_PORT;
use sealane_core::net::resolv_conf::DNS_PORT;

pub(super) const UDP_CHAIN: &str = "udp-egress";
pub(super) const UDP: u8 = 17;
const CT_DIRECTION: u32 = 1;
const CT_ZONE: u32 = 17;
const PROXY_DNS_ZONE: u16 = 1;
const CT_DIRECTION_ORIGINAL: u8 = 0;
const CT_DIRECTION_REPLY: u8 = 1;
const ICMP_TYPE_AND_CODE: (u32, u32) = (0, 2);
const ICMP_HEADER_BYTES: u32 = 8;

impl CaptureRules<'_> {
    fn dns_redirects(&self, family: NftFamily) -> impl Iterator<Item = &DnsRedirect> {
        self.udp.dns.iter().filter(move |dns| NftFamily::of(dns.nameserver.ip()) == family)
    }

    /// Matches the queries to a nameserver: with `CMP_EQUAL` the proxy's, and with `CMP_NOT_EQUAL` all others.
    fn match_queries(&self, nameserver: SocketAddr, user_comparison: u32) -> Vec<NetlinkAttributes> {
        [
            vec![meta(META_L4_PROTOCOL), compare(CMP_EQUAL, &[UDP])],
            vec![meta(META_SOCKET_UID), compare(user_comparison, &self.user.to_ne_bytes())],
            match_range(NftFamily::of(nameserver.ip()), nameserver.ip(), 128),
            match_port(nameserver.port()),
        ]
        .concat()
    }

    /// Exclusions apply to DNS as to TCP.
    fn captures_nameserver(&self, to: SocketAddr) -> bool {
        !self.excluded_ports.iter().any(|port| port.get() == to.port())
            && !self.excluded_ranges.iter().any(|range| range.contains(to.ip()))
    }

    /// The first outbound NAT rules.
    pub(super) fn dns_rules(&self, family: NftFamily) -> Vec<Vec<NetlinkAttributes>> {
        let rule = |dns: &DnsRedirect| {
            [self.match_queries(dns.nameserver, CMP_NOT_EQUAL), redirect(dns.listener.port())].concat()
        };
        self.dns_redirects(family).filter(|dns| self.captures_nameserver(dns.nameserver)).map(rule).collect()
    }

    /// Rules that capture DNS over TCP to a link-local nameserver, such as NodeLocal DNSCache. The general rules capture all others.
    pub(super) fn tcp_dns_rules(&self, family: NftFamily) -> Vec<Vec<NetlinkAttributes>> {
        let is_link_local = |address| family.link_local().any(|range| range.contains(address));
        let nameservers = self.dns_redirects(family).map(|dns| dns.nameserver);
        nameservers
            .filter(|to| {
                self.all_outbound.is_some() && is_link_local(to.ip()) && self.captures_nameserver(*to)
            })
            .map(|to| {
                [match_range(family, to.ip(), 128), match_port(to.port()), redirect(self.port)].concat()
            })
            .collect()
    }

    /// Rules that give the proxy's queries their own conntrack zone. Otherwise an application's query that reuses the source port
    /// of one would match its entry, and skip the redirect. Replies stay in the default zone, and so need no rule.
    pub(super) fn dns_zone_rules(&self, family: NftFamily) -> Vec<Vec<NetlinkAttributes>> {
        let set = NetlinkAttributes::default()
            .number(2, CT_ZONE)
            .bytes(3, &[CT_DIRECTION_ORIGINAL])
            .number(4, DATA_REGISTER);
        let rule = |dns: &DnsRedirect| {
            let set_zone = vec![load(DATA_REGISTER, &PROXY_DNS_ZONE.to_ne_bytes()), expression("ct", &set)];
            [self.match_queries(dns.nameserver, CMP_EQUAL), set_zone].concat()
        };
        self.dns_redirects(family).filter(|dns| self.captures_nameserver(dns.nameserver)).map(rule).collect()
    }

    /// Rules that drop the ICMP error for a query while the proxy restarts, so that the client retries instead of failing.
    pub(super) fn dns_restart_rules(&self, family: NftFamily) -> Vec<Vec<NetlinkAttributes>> {
        let (icmp, port_unreachable, ip_header_bytes) = match family {
            NftFamily::V4 => (1, [3, 3], 20),
            NftFamily::V6 => (58, [1, 4], 40),
        };
        let quoted_port = (ICMP_HEADER_BYTES + ip_header_bytes + TARGET_PORT.0, TARGET_PORT.1);
        let rule = |dns: &DnsRedirect| {
            vec![
                meta(META_L4_PROTOCOL),
                compare(CMP_EQUAL, &[icmp]),
                field(TRANSPORT_HEADER, ICMP_TYPE_AND_CODE),
                compare(CMP_EQUAL, &port_unreachable),
                field(TRANSPORT_HEADER, quoted_port),
                compare(CMP_EQUAL, &dns.listener.port().to_be_bytes()),
                decide(VERDICT_DROP),
            ]
        };
        self.dns_redirects(family).map(rule).collect()
    }

    /// The rules of [`UDP_CHAIN`], if the pod has it. A drop in the output hook fails the `send` at once, with `EPERM`.
    pub(super) fn udp_reject_rules(&self, family: NftFamily) -> Option<Vec<Vec<NetlinkAttributes>>> {
        let allowed = self.udp.reject_except.as_ref().filter(|_| !self.is_bypassed())?;
        let mut rules = self.udp_exemptions(family);
        rules.extend(accept_destinations(family, allowed.iter().copied()));
        rules.extend(self.udp.is_reported.then(|| udp_report::copy_rule(family, UDP_REJECTED_REPORT_PORT)));
        rules.push(vec![decide(VERDICT_DROP)]);
        Some(rules)
    }

    pub(super) fn is_bypassed(&self) -> bool {
        self.node.is_some_and(|node| node.is_bypassed)
    }

    /// Rules that accept the packets to which no EgressPolicy applies.
    pub(super) fn udp_exemptions(&self, family: NftFamily) -> Vec<Vec<NetlinkAttributes>> {
        let direction = NetlinkAttributes::default().number(1, DATA_REGISTER).number(2, CT_DIRECTION);
        let (loopback, bits) = family.loopback();
        let matches = [
            vec![meta(META_L4_PROTOCOL), compare(CMP_NOT_EQUAL, &[UDP])],
            vec![expression("ct", &direction), compare(CMP_EQUAL, &[CT_DIRECTION_REPLY])],
            vec![meta(META_OUTPUT_INTERFACE), compare(CMP_EQUAL, &LOOPBACK_INTERFACE_INDEX.to_ne_bytes())],
            match_port(DNS_PORT),
            match_range(family, loopback, bits),
        ];
        let ports = self.excluded_ports.iter().map(|port| match_port(port.get()));
        let ranges =
            family.link_local().chain(self.excluded_ranges.iter().copied()).map(UdpDestination::all_ports);
        matches.into_iter().chain(ports).map(accept).chain(accept_destinations(family, ranges)).collect()
    }
}

fn accept(matches: Vec<NetlinkAttributes>) -> Vec<NetlinkAttributes> {
    [matches, vec![decide(VERDICT_ACCEPT)]].concat()
}

/// A rule for each destination of this address family.
fn accept_destinations(
    family: NftFamily,
    destinations: impl Iterator<Item = UdpDestination>,
) -> impl Iterator<Item = Vec<NetlinkAttributes>> {
    destinations.filter(move |to| NftFamily::of(to.range.network()) == family).map(move |to| {
        let mut matches = match_range(family, to.range.network(), to.range.bits());
        if to != UdpDestination::all_ports(to.range) {
            matches.extend([
                field(TRANSPORT_HEADER, TARGET_PORT),
                compare(CMP_AT_LEAST, &to.first_port.to_be_bytes()),
                compare(CMP_AT_MOST, &to.last_port.to_be_bytes()),
            ]);
        }
        accept(matches)
    })
}
