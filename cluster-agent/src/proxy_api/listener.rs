//! The TLS listener that proxies connect to.

use sealane_agent_identity::ca::ProxyAuthenticator;
use sealane_runtime::acceptor::{AcceptorLimits, BoundedAcceptor};
use sealane_trust::tls::{self, ClientAuth, TlsIdentity};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Lifetime of a connection that a proxy opened with an expired certificate. Keep it short: after renewing the certificate,
/// the proxy requests its configuration on a new connection.
const EXPIRED_PEER_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The TLS acceptor for proxies. A proxy presents a certificate of this cluster, or none if it has a token.
pub(crate) fn proxy_acceptor(
    listener: TcpListener,
    gate: &ProxyAuthenticator,
    serving: &TlsIdentity,
    stop: &CancellationToken,
) -> BoundedAcceptor {
    BoundedAcceptor {
        listener,
        tls: tls::server_config(serving, ClientAuth::Optional(gate.policy()), &[tls::ALPN_H2]),
        limits: AcceptorLimits {
            drain: Duration::from_secs(2),
            expired_peer_timeout: EXPIRED_PEER_GRACE_PERIOD,
            ..AcceptorLimits::default()
        },
        revocations: gate.revocations(),
        shutdown: stop.clone(),
    }
}
