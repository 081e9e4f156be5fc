//! The timeouts and hedge delays of connection setup, for all hops: caller, gateway, called proxy, application.
//!
//! After a hedge delay, the next endpoint is tried while the slow attempt keeps running. So the delays are short, and the
//! timeouts are long: a busy endpoint is given up only when nothing else has answered either.
//!
//! Invariant: an inner hop acts before the hop outside it, so the hop next to a failure is the one that handles it.

use std::time::Duration;

/// From a proxy to an application.
pub(crate) const APP_HEDGE_DELAY: Duration = Duration::from_millis(200);
/// From a gateway to a sidecar, until the answer to the ClientHello.
pub(crate) const SIDECAR_HEDGE_DELAY: Duration = Duration::from_millis(400);
/// From a caller to one address of a gateway's DNS name, until the end of the handshake.
pub(crate) const ADDRESS_HEDGE_DELAY: Duration = Duration::from_millis(800);
/// From a caller to a gateway or a sidecar, until the end of the handshake.
pub(crate) const CALLER_HEDGE_DELAY: Duration = Duration::from_millis(1200);
/// The minimum time after which a session counts as stalled if it answers no new stream.
pub(crate) const MIN_STALL_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a handshake may take, from the first byte on.
pub(crate) const HANDSHAKE: Duration = Duration::from_secs(5);
/// A TCP connection to another proxy. It allows two SYN retransmits.
pub(crate) const PROXY_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The first lookup of a name. The system resolver waits 5 s for each silent name server.
pub(crate) const DNS_TIMEOUT: Duration = Duration::from_secs(12);
/// How long endpoints are tried if the connection can go elsewhere afterwards. It allows one SYN retransmit.
pub(crate) const FALLBACK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a caller waits for the answer to a stream of an established session. Released callers wait as long.
pub(crate) const STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a caller waits for a candidate that is known to be silent. It is tried only if nothing else answers.
pub(crate) const SILENT_CANDIDATE_TIMEOUT: Duration = HANDSHAKE;

/// How long a connect goes on for a client that has reset. What it sent before a quick reset is delivered, as without a proxy.
pub(crate) const CLIENT_RESET_DELAY: Duration = Duration::from_secs(1);

/// How long a proxy waits for room in an application's listen queue.
pub(crate) const APP_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a gateway waits for a sidecar, which connects to its application before it answers.
pub(crate) const SIDECAR_TIMEOUT: Duration = Duration::from_secs(33);
/// How long a caller waits for one candidate: for the handshake, or for the first stream of a new session.
pub(crate) const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(36);
/// All attempts of one call together.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(40);

const fn is_ascending(durations: &[Duration]) -> bool {
    match durations {
        [inner, outer, ..] => inner.as_millis() < outer.as_millis() && is_ascending(durations.split_at(1).1),
        _ => true,
    }
}

const _: () = {
    assert!(is_ascending(&[APP_HEDGE_DELAY, SIDECAR_HEDGE_DELAY, ADDRESS_HEDGE_DELAY, CALLER_HEDGE_DELAY]));
    assert!(is_ascending(&[CALLER_HEDGE_DELAY, FALLBACK_TIMEOUT, PROXY_CONNECT_TIMEOUT, HANDSHAKE]));
    assert!(is_ascending(&[MIN_STALL_TIMEOUT, FALLBACK_TIMEOUT, STREAM_TIMEOUT]));
    assert!(is_ascending(&[APP_CONNECT_TIMEOUT, SIDECAR_TIMEOUT, CANDIDATE_TIMEOUT, CALL_TIMEOUT]));
    assert!(is_ascending(&[FALLBACK_TIMEOUT.saturating_add(SIDECAR_TIMEOUT), CANDIDATE_TIMEOUT]));
    assert!(is_ascending(&[DNS_TIMEOUT, CANDIDATE_TIMEOUT]));
};
