//! What holds of the first bytes of every connection. Property tests and the fuzz target `client_hello` ask it.

use super::{MAX_HELLO, MAX_PROTOCOLS, parse};
use rustls::server::Acceptor;

/// Panics where the parser waits for more than it may hold, where its answer depends on the pieces in which the bytes come, or
/// where the TLS library understands the same ClientHello otherwise.
pub(crate) fn check(bytes: &[u8]) {
    let read = parse(bytes);
    assert!(read != Ok(None) || bytes.len() < MAX_HELLO, "it waits after {} bytes", bytes.len());
    for length in (0..bytes.len()).step_by(bytes.len() / 64 + 1) {
        let sooner = parse(&bytes[..length]);
        assert!(sooner == Ok(None) || sooner == read, "{sooner:?} after {length} bytes, then {read:?}");
    }
    if let Ok(Some(ours)) = read
        && let Some((name, protocols)) = by_library(bytes)
    {
        // The library passes over an address that stands for a name.
        if let Some(name) = name {
            assert_eq!(ours.server_name.map(|ours| ours.to_ascii_lowercase()), Some(name));
        }
        assert_eq!(ours.alpn, protocols);
    }
}

/// The server name in small letters, and the protocols, as the TLS library reads them; `None` where it refuses the ClientHello.
fn by_library(mut bytes: &[u8]) -> Option<(Option<String>, Vec<Vec<u8>>)> {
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
