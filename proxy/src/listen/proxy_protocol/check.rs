//! Invariants of the PROXY protocol parser, for property tests and the fuzz target `proxy_header`.

use super::{
    FIXED_HEADER_LEN, MAX_PAYLOAD_LEN, PROXY_V2_SIGNATURE, ProxyHeaderSource, parse_fixed_header,
    parse_source, parse_v1,
};
use std::net::{IpAddr, SocketAddr};

/// Panics if the parser exceeds its length limit, rejects a complete payload, or returns a client that does not round-trip.
pub(crate) fn check(bytes: &[u8]) {
    if let Some(ProxyHeaderSource::Client(client)) = parse_v1(bytes) {
        assert_eq!(read(&header(client)), Some(ProxyHeaderSource::Client(client)));
    }
    let Some((head, rest)) = bytes.split_first_chunk::<FIXED_HEADER_LEN>() else { return };
    let Ok((_, length)) = parse_fixed_header(head) else { return };
    assert!(length <= MAX_PAYLOAD_LEN, "it asks for {length} bytes");
    let source = read(bytes);
    assert_eq!(source.is_some(), rest.len() >= length, "{length} bytes of {} are read", rest.len());
    if let Some(ProxyHeaderSource::Client(client)) = source {
        assert_eq!(read(&header(client)), source);
    }
}

/// Parses a complete header; `None` if it is incomplete or invalid.
pub(super) fn read(bytes: &[u8]) -> Option<ProxyHeaderSource> {
    let (head, rest) = bytes.split_first_chunk::<FIXED_HEADER_LEN>()?;
    let (kind, length) = parse_fixed_header(head).ok()?;
    parse_source(kind, rest.get(..length)?).ok()
}

/// Builds the PROXY protocol header that a load balancer sends for a client.
pub(super) fn header(client: SocketAddr) -> Vec<u8> {
    let (family, address) = match client.ip() {
        IpAddr::V4(address) => ([0x21u8, 0x11, 0, 12], address.octets().to_vec()),
        IpAddr::V6(address) => ([0x21, 0x21, 0, 36], address.octets().to_vec()),
    };
    let ours = vec![0u8; address.len()];
    [&PROXY_V2_SIGNATURE[..], &family, &address, &ours, &client.port().to_be_bytes(), &[0x3c, 0x53]].concat()
}
