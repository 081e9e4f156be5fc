//! Invariants of the ClientHello parser, for property tests and the fuzz target `client_hello`.

use super::{MAX_HELLO_SIZE, MAX_PROTOCOLS, parse};
use rustls::server::Acceptor;

/// Panics if the parser waits beyond its size limit, depends on how the bytes are split, or disagrees with rustls.
pub(crate) fn check(bytes: &[u8]) {
    let read = parse(bytes);
    assert!(
        read != Ok(None) || bytes.len() < MAX_HELLO_SIZE,
        "the parser still waits for input after {} bytes",
        bytes.len()
    );
    for length in (0..bytes.len()).step_by(bytes.len() / 64 + 1) {
        let sooner = parse(&bytes[..length]);
        assert!(sooner == Ok(None) || sooner == read, "{sooner:?} after {length} bytes, then {read:?}");
    }
    if let Ok(Some(ours)) = read
        && let Some((name, protocols)) = parse_with_rustls(bytes)
    {
        // rustls ignores an IP address in the SNI.
        if let Some(name) = name {
            assert_eq!(ours.server_name.map(|ours| ours.to_ascii_lowercase()), Some(name));
        }
        assert_eq!(ours.alpn, protocols);
    }
}

/// The lowercase server name and the protocols, as rustls parses them; `None` if it rejects the ClientHello.
fn parse_with_rustls(mut bytes: &[u8]) -> Option<(Option<String>, Vec<Vec<u8>>)> {
    let mut acceptor = Acceptor::default();
    while acceptor.read_tls(&mut bytes).ok()? > 0 {
        if let Some(accepted) = acceptor.accept().ok()? {
            let asks = accepted.client_hello();
            let name = asks.server_name().map(str::to_ascii_lowercase);
            let protocols = asks.alpn().into_iter().flatten().take(MAX_PROTOCOLS);
            return Some((name, protocols.map(<[u8]>::to_vec).collect()));
        }
    }
    None
}
