//! Rules that tell the proxy where the pod sends UDP. A sidecar has no privilege to read a counter or a log of nftables.
//!
//! The first datagram of a flow is copied to loopback. The copy passes the output hook again, and is rewritten there: its source
//! becomes the original destination, and its destination the proxy's port for passed or for rejected datagrams.
//!
//! Invariant: the application's datagram is neither changed nor delayed, and does not depend on the proxy.

use super::*;
use sealane_core::net::ports::{UDP_PASSED_REPORT_PORT, UDP_REJECTED_REPORT_PORT};

pub(super) const REPORT_CHAIN: &str = "udp-report";
/// The rate limit of the copies for each port, and their burst.
const COPIES_PER_SECOND: u32 = 100;
/// A copy has this packet mark, plus its port.
const COPY_MARK: u32 = 0x5ea1_0000;
const DEVICE_REGISTER: u32 = 2;
const CT_STATUS: u32 = 2;
/// Conntrack confirms a flow when its first packet leaves.
const CT_STATUS_CONFIRMED: u32 = 8;
const IPV4_CHECKSUM_OFFSET: u32 = 10;
const UDP_CHECKSUM_OFFSET: u32 = 6;

impl CaptureRules<'_> {
    /// The rules of [`REPORT_CHAIN`], if the pod has it.
    pub(super) fn udp_report_rules(&self, family: NftFamily) -> Option<Vec<Vec<NetlinkAttributes>>> {
        (self.udp.is_reported && !self.is_bypassed()).then(|| {
            let rewrites =
                [UDP_PASSED_REPORT_PORT, UDP_REJECTED_REPORT_PORT].map(|port| rewrite_rule(family, port));
            let copy = copy_rule(family, UDP_PASSED_REPORT_PORT);
            rewrites.into_iter().chain(self.udp_exemptions(family)).chain([copy]).collect()
        })
    }
}

/// Copies the first datagram of a flow to loopback, with the mark for `port`. The original gets its empty mark back.
pub(super) fn copy_rule(family: NftFamily, port: u16) -> Vec<NetlinkAttributes> {
    let empty = NetlinkAttributes::default;
    let set_mark = |mark: u32| {
        [
            load(DATA_REGISTER, &mark.to_ne_bytes()),
            expression("meta", &empty().number(2, META_MARK).number(3, DATA_REGISTER)),
        ]
    };
    let rate = empty().bytes(1, &u64::from(COPIES_PER_SECOND).to_be_bytes()).bytes(2, &1_u64.to_be_bytes());
    let is_first = [
        expression("ct", &empty().number(1, DATA_REGISTER).number(2, CT_STATUS)),
        mask(&CT_STATUS_CONFIRMED.to_ne_bytes()),
        compare(CMP_EQUAL, &[0; 4]),
        meta(META_MARK),
        compare(CMP_EQUAL, &[0; 4]),
        expression("limit", &rate.number(3, COPIES_PER_SECOND)),
    ];
    let copy = [
        load(DATA_REGISTER, &octets(family.localhost())),
        load(DEVICE_REGISTER, &LOOPBACK_INTERFACE_INDEX.to_ne_bytes()),
        expression("dup", &empty().number(1, DATA_REGISTER).number(2, DEVICE_REGISTER)),
    ];
    [&is_first[..], &set_mark(COPY_MARK + u32::from(port)), &copy, &set_mark(0)].concat()
}

/// Moves a copy's destination into its source, and sends it to `port` on loopback.
fn rewrite_rule(family: NftFamily, port: u16) -> Vec<NetlinkAttributes> {
    let (target, ip_checksum) = (family.target(), (family == NftFamily::V4).then_some(IPV4_CHECKSUM_OFFSET));
    let source = (target.0 - target.1, target.1);
    vec![
        meta(META_MARK),
        compare(CMP_EQUAL, &(COPY_MARK + u32::from(port)).to_ne_bytes()),
        field(NETWORK_HEADER, target),
        write(NETWORK_HEADER, source, ip_checksum),
        field(TRANSPORT_HEADER, TARGET_PORT),
        write(TRANSPORT_HEADER, SOURCE_PORT, Some(UDP_CHECKSUM_OFFSET)),
        load(DATA_REGISTER, &octets(family.localhost())),
        write(NETWORK_HEADER, target, ip_checksum),
        load(DATA_REGISTER, &port.to_be_bytes()),
        write(TRANSPORT_HEADER, TARGET_PORT, Some(UDP_CHECKSUM_OFFSET)),
        decide(VERDICT_ACCEPT),
    ]
}

/// An nftables expression that writes the data register into a header field, and updates the checksum at this offset of the header.
/// An address is also part of the UDP checksum.
fn write(header: u32, (offset, length): (u32, u32), checksum: Option<u32>) -> NetlinkAttributes {
    let data = NetlinkAttributes::default()
        .number(5, DATA_REGISTER)
        .number(2, header)
        .number(3, offset)
        .number(4, length);
    let data = data.number(6, checksum.is_some().into()).number(7, checksum.unwrap_or(0));
    expression("payload", &data.number(8, (header == NETWORK_HEADER).into()))
}

impl NftFamily {
    fn localhost(self) -> IpAddr {
        match self {
            NftFamily::V4 => Ipv4Addr::LOCALHOST.into(),
            NftFamily::V6 => Ipv6Addr::LOCALHOST.into(),
        }
    }
}
