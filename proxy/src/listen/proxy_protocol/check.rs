//! Invariants of the PROXY protocol parser, for property tests and the fuzz target `proxy_header`.

use super::{HEAD, MAX_REST, SIGNATURE, Whose, kind, whose};
use std::net::{IpAddr, SocketAddr};

/// Panics if the parser exceeds its length limit, rejects a complete payload, or returns a client that does not round-trip.
pub(crate) fn check(bytes: &[u8]) {
    let Some((head, rest)) = bytes.split_first_chunk::<HEAD>() else { return };
    let Ok((_, length)) = kind(head) else { return };
    assert!(length <= MAX_REST, "it asks for {length} bytes");
    let whose = read(bytes);
    assert_eq!(whose.is_some(), rest.len() >= length, "{length} bytes of {} are read", rest.len());
    if let Some(Whose::Client(client)) = whose {
        assert_eq!(read(&header(client)), whose);
    }
}

/// Parses a complete header; `None` if it is incomplete or invalid.
pub(super) fn read(bytes: &[u8]) -> Option<Whose> {
    let (head, rest) = bytes.split_first_chunk::<HEAD>()?;
    let (kind, length) = kind(head).ok()?;
    whose(kind, rest.get(..length)?).ok()
}

/// Builds the PROXY protocol header that a load balancer sends for a client.
pub(super) fn header(client: SocketAddr) -> Vec<u8> {
    let (family, address) = match client.ip() {
        IpAddr::V4(address) => ([0x21u8, 0x11, 0, 12], address.octets().to_vec()),
        IpAddr::V6(address) => ([0x21, 0x21, 0, 36], address.octets().to_vec()),
    };
    let ours = vec![0u8; address.len()];
    [&SIGNATURE[..], &family, &address, &ours, &client.port().to_be_bytes(), &[0x3c, 0x53]].concat()
}
