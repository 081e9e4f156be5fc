//! The TLS of a BackendTLSPolicy on an opaque connection. To a meshed pod, it runs inside the mesh's mTLS.

use super::failure::RelayFailure;
use super::upstream::Upstream;
use crate::balance::retry::RetryDecision;
use crate::telemetry::metrics::ConnectionResult;
use crate::timeouts::HANDSHAKE_TIMEOUT;
use crate::tls::backend::{BackendProtocol, BackendTlsClient};
use crate::tls::error_text;
use sealane_core::diagnostics::summary::CallFailureReason;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Makes the handshake. Nothing of the client's has been sent before it, so another endpoint can be tried.
pub(super) async fn handshake(upstream: Upstream, tls: &BackendTlsClient) -> Result<Upstream, RelayFailure> {
    let failure = |decision, cause: String| RelayFailure {
        decision,
        verdict: ConnectionResult::Refused,
        why: format!("BackendTLSPolicy {}: {cause}", tls.policy.policy),
        reason: Some(CallFailureReason::Broken),
        reset_by: None,
    };
    let settings = tls.handshake_settings(BackendProtocol::Opaque).await;
    let (config, name) = settings.map_err(|error| failure(RetryDecision::Fail, error.to_string()))?;
    let connected = timeout(HANDSHAKE_TIMEOUT, TlsConnector::from(config).connect(name, upstream)).await;
    match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(stream) => Ok(Upstream::BackendTls(Box::new(stream))),
        Err(error) => Err(failure(
            RetryDecision::EjectAndRetry,
            format!("the TLS handshake failed: {}", error_text(&error)),
        )),
    }
}
