//! rustls certificate verifiers that call a [`PeerPolicy`]. They ignore the dialed host name on purpose: a peer is
//! identified by its SPIFFE ID.

use super::PeerPolicy;
use crate::verify::{CertificateUsage, VerifyError};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, PeerIncompatible,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use sealane_core::time::Millis;
use std::sync::Arc;

fn check(
    policy: &dyn PeerPolicy,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
    usage: CertificateUsage,
) -> Result<(), Error> {
    // Copy at most one certificate more than the chain limit, which is enough for the policy to reject an overlong chain.
    let chain: Vec<CertificateDer<'_>> =
        std::iter::once(leaf).chain(intermediates).take(crate::verify::MAX_CHAIN + 1).map(borrow).collect();
    policy.check(&chain, Millis(now.as_secs().saturating_mul(1000)), usage).map(|_| ()).map_err(|refusal| {
        tracing::debug!(%refusal, "rejected the peer's certificate");
        to_rustls(refusal)
    })
}

fn borrow<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    CertificateDer::from(certificate.as_ref())
}

/// Converts a verification error to a rustls error, so that rustls sends the matching TLS alert and keeps the reason for the
/// local error message.
fn to_rustls(refusal: VerifyError) -> Error {
    let time = |ms: Millis| UnixTime::since_unix_epoch(std::time::Duration::from_millis(ms.0));
    Error::InvalidCertificate(match refusal {
        VerifyError::Expired { not_after, now } => {
            CertificateError::ExpiredContext { time: time(now), not_after: time(not_after) }
        }
        VerifyError::NotYetValid { not_before, now } => {
            CertificateError::NotValidYetContext { time: time(now), not_before: time(not_before) }
        }
        VerifyError::UnknownIssuer => CertificateError::UnknownIssuer,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

fn signature_schemes(policy: &dyn PeerPolicy) -> Vec<SignatureScheme> {
    match policy.accepts_foreign_keys() {
        true => super::provider().signature_verification_algorithms.supported_schemes(),
        false => vec![SignatureScheme::ECDSA_NISTP256_SHA256],
    }
}

fn verify_signature(
    policy: &dyn PeerPolicy,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if signature.scheme != SignatureScheme::ECDSA_NISTP256_SHA256 && !policy.accepts_foreign_keys() {
        return Err(PeerIncompatible::NoSignatureSchemesInCommon.into());
    }
    let algorithms = super::provider().signature_verification_algorithms;
    rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
}

/// Verifies the server's certificate on the client side.
#[derive(Debug)]
pub(super) struct ServerVerifier(Arc<dyn PeerPolicy>);

impl ServerVerifier {
    pub(super) fn new(policy: Arc<dyn PeerPolicy>) -> Arc<Self> {
        Arc::new(ServerVerifier(policy))
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check(&*self.0, leaf, intermediates, now, CertificateUsage::Server)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(&*self.0, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_schemes(&*self.0)
    }
}

/// Verifies the client's certificate on the server side.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    policy: Arc<dyn PeerPolicy>,
    mandatory: bool,
}

impl ClientVerifier {
    pub(super) fn new(policy: Arc<dyn PeerPolicy>, mandatory: bool) -> Arc<Self> {
        Arc::new(ClientVerifier { policy, mandatory })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check(&*self.policy, leaf, intermediates, now, CertificateUsage::Client)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(&*self.policy, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_schemes(&*self.policy)
    }
}
