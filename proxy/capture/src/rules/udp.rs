//! The UDP rules of a pod that an EgressPolicy selects: the DNS redirect, and the reject of UDP to the outside.
//!
//! A sidecar's rules never change, but its cluster may grow into any private range. So those ranges stay reachable, except at
//! the port of HTTP/3.

use super::*;
use sealane_core::net::resolv_conf::DNS_PORT;

pub(super) const UDP_CHAIN: &str = "udp-egress";
const UDP: u8 = 17;
const HTTP3_PORT: u16 = 443;
const CT_DIRECTION: u32 = 1;
const CT_ZONE: u32 = 17;
const PROXY_DNS_ZONE: u16 = 1;
const CT_DIRECTION_ORIGINAL: u8 = 0;
const CT_DIRECTION_REPLY: u8 = 1;
const ICMP_TYPE_AND_CODE: (u32, u32) = (0, 2);
const ICMP_HEADER_BYTES: u32 = 8;
/// The ranges from which clusters take the addresses of pods and nodes, and those for multicast and broadcast.
const PRIVATE_RANGES: [&str; 7] =
    ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "224.0.0.0/3", "fc00::/7", "ff00::/8"];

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
        let load = NetlinkAttributes::default()
            .number(1, DATA_REGISTER)
            .nested(2, &value(&PROXY_DNS_ZONE.to_ne_bytes()));
        let set = NetlinkAttributes::default()
            .number(2, CT_ZONE)
            .bytes(3, &[CT_DIRECTION_ORIGINAL])
            .number(4, DATA_REGISTER);
        let rule = |dns: &DnsRedirect| {
            let set_zone = vec![expression("immediate", &load), expression("ct", &set)];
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
        let is_bypassed = self.node.is_some_and(|node| node.is_bypassed);
        let cluster = self.udp.reject_outside.as_ref().filter(|_| !is_bypassed)?;
        let in_range = |range: &Cidr| {
            (NftFamily::of(range.network()) == family)
                .then(|| match_range(family, range.network(), range.bits()))
        };
        let direction = NetlinkAttributes::default().number(1, DATA_REGISTER).number(2, CT_DIRECTION);
        let mut allowed = vec![
            vec![meta(META_L4_PROTOCOL), compare(CMP_NOT_EQUAL, &[UDP])],
            vec![expression("ct", &direction), compare(CMP_EQUAL, &[CT_DIRECTION_REPLY])],
            vec![meta(META_OUTPUT_INTERFACE), compare(CMP_EQUAL, &LOOPBACK_INTERFACE_INDEX.to_ne_bytes())],
            match_port(DNS_PORT),
        ];
        allowed.extend(
            [family.loopback()]
                .into_iter()
                .chain(family.link_local().map(|it| (it.network(), it.bits())))
                .map(|(network, bits)| match_range(family, network, bits)),
        );
        allowed.extend(self.excluded_ports.iter().map(|port| match_port(port.get())));
        allowed.extend(cluster.iter().chain(self.excluded_ranges).filter_map(in_range));
        let is_not_http3 =
            vec![field(TRANSPORT_HEADER, TARGET_PORT), compare(CMP_NOT_EQUAL, &HTTP3_PORT.to_be_bytes())];
        let private = PRIVATE_RANGES.map(|range| range.parse::<Cidr>().expect("the constants are valid"));
        allowed
            .extend(private.iter().filter_map(in_range).map(|range| [range, is_not_http3.clone()].concat()));
        let accepts = allowed.into_iter().map(|matches| [matches, vec![decide(VERDICT_ACCEPT)]].concat());
        Some(accepts.chain([vec![decide(VERDICT_DROP)]]).collect())
    }
}
