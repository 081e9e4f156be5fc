//! The TLS listener that proxies connect to.

use sealane_agent_identity::ca::Gate;
use sealane_runtime::acceptor::{Acceptor, Limits};
use sealane_trust::tls::{self, ClientAuth, Identity};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Lifetime of a connection that a proxy opened with an expired certificate. Keep it short: the proxy requests its
/// configuration on a new connection after the renewal.
const TO_RENEW: Duration = Duration::from_secs(5);

/// The TLS acceptor for proxies. A proxy presents a certificate of this cluster, or none if it has a token.
pub(crate) fn proxies(
    listener: TcpListener,
    gate: &Gate,
    serving: &Identity,
    stop: &CancellationToken,
) -> Acceptor {
    Acceptor {
        listener,
        tls: tls::server_config(serving, ClientAuth::Optional(gate.policy()), &[tls::ALPN_H2]),
        limits: Limits { drain: Duration::from_secs(2), expired_peer: TO_RENEW, ..Limits::default() },
        revocations: gate.revocations(),
        shutdown: stop.clone(),
    }
}
