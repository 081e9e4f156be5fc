//! Statements signed with a member's certificate key. Anyone with the trust domain's roots can verify them.

use crate::bundle::Bundle;
use crate::tls::{IdentityError, TlsIdentity};
use crate::verify::{CertificateUsage, ExpiryPolicy, VerifiedSvid, VerifyError, verify_chain};
use rustls::SignatureScheme;
use rustls_pki_types::CertificateDer;
use sealane_core::time::Millis;
use std::time::Duration;

/// A statement with its signature and the signer's certificate chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedStatement {
    /// The signed bytes.
    pub statement: Vec<u8>,
    /// The DER-encoded ECDSA P-256 SHA-256 signature over the purpose, a zero byte and the statement.
    pub signature: Vec<u8>,
    /// The signer's certificate chain, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
}

/// Why a statement failed verification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StatementError {
    /// The signer's certificate chain is invalid.
    #[error(transparent)]
    Chain(#[from] VerifyError),
    /// The signature does not match the leaf's key, the statement or the purpose.
    #[error("the signature does not match the statement")]
    Signature,
}

fn message(purpose: &str, statement: &[u8]) -> Vec<u8> {
    let mut message = purpose.as_bytes().to_vec();
    message.push(0);
    message.extend_from_slice(statement);
    message
}

impl SignedStatement {
    /// Signs a statement with the identity's private key. `purpose` is signed too, so that a signature for one kind of
    /// statement is not valid for another (domain separation).
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn new(identity: &TlsIdentity, purpose: &str, statement: Vec<u8>) -> Result<Self, IdentityError> {
        let certified = identity.certified();
        let signer = certified.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]);
        let signer = signer.ok_or_else(|| IdentityError::Key("it is not on the curve P-256".to_owned()))?;
        let signature = signer.sign(&message(purpose, &statement));
        let signature = signature.map_err(|e| IdentityError::Key(e.to_string()))?;
        Ok(SignedStatement { statement, signature, chain: certified.cert.clone() })
    }

    /// Verifies the chain at `now` and the signature, and returns the signer.
    ///
    /// # Errors
    /// Fails if the chain or the signature is invalid.
    pub fn verify(
        &self,
        bundle: &Bundle,
        purpose: &str,
        now: Millis,
    ) -> Result<VerifiedSvid, StatementError> {
        self.verify_with_expiry(bundle, purpose, now, ExpiryPolicy::Strict)
    }

    /// Verifies the statement but accepts an expired certificate of any age. The caller must separately prove that the
    /// statement is fresh and the signer is authorized.
    ///
    /// # Errors
    /// Fails if the chain or the signature is invalid.
    pub fn verify_expired(
        &self,
        bundle: &Bundle,
        purpose: &str,
        now: Millis,
    ) -> Result<VerifiedSvid, StatementError> {
        self.verify_with_expiry(bundle, purpose, now, ExpiryPolicy::Grace(Duration::MAX))
    }

    fn verify_with_expiry(
        &self,
        bundle: &Bundle,
        purpose: &str,
        now: Millis,
        expiry: ExpiryPolicy,
    ) -> Result<VerifiedSvid, StatementError> {
        let verified = verify_chain(bundle, &self.chain, now, CertificateUsage::Server, expiry)?;
        let leaf = self.chain.first().ok_or(VerifyError::Empty)?;
        let leaf = webpki::EndEntityCert::try_from(leaf).map_err(|_| StatementError::Signature)?;
        let message = message(purpose, &self.statement);
        leaf.verify_signature(webpki::aws_lc_rs::ECDSA_P256_SHA256, &message, &self.signature)
            .map_err(|_| StatementError::Signature)?;
        Ok(verified)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::fixture::TestPki;

    #[test]
    fn verify_expired_accepts_a_long_expired_signer() {
        let (federation, now) = (TestPki::generate(), clock::now());
        let signed =
            SignedStatement::new(&federation.identity("agent/west"), "test 1", b"so".to_vec()).unwrap();
        let later = now.plus(3 * 365 * 86_400_000);
        let expired = signed.verify(&federation.bundle(), "test 1", later);
        assert!(matches!(expired, Err(StatementError::Chain(VerifyError::Expired { .. }))), "{expired:?}");
        let verified = signed.verify_expired(&federation.bundle(), "test 1", later).unwrap();
        assert_eq!(verified.spiffe_id.to_string(), "spiffe://fed.example/agent/west");
        let untrusted = signed.verify_expired(&TestPki::generate().bundle(), "test 1", later);
        assert_eq!(untrusted, Err(StatementError::Chain(VerifyError::UnknownIssuer)));
        let changed = SignedStatement { statement: b"otherwise".to_vec(), ..signed };
        let refused = changed.verify_expired(&federation.bundle(), "test 1", later);
        assert_eq!(refused, Err(StatementError::Signature));
    }

    #[test]
    fn signature_binds_signer_purpose_and_content() {
        let (federation, now) = (TestPki::generate(), clock::now());
        let signed =
            SignedStatement::new(&federation.identity("server/1"), "test 1", b"so".to_vec()).unwrap();
        let verified = signed.verify(&federation.bundle(), "test 1", now).unwrap();
        assert_eq!(verified.spiffe_id.to_string(), "spiffe://fed.example/server/1");
        let signature = Err(StatementError::Signature);
        let changed = SignedStatement { statement: b"otherwise".to_vec(), ..signed.clone() };
        assert_eq!(changed.verify(&federation.bundle(), "test 1", now), signature);
        assert_eq!(signed.verify(&federation.bundle(), "test 2", now), signature);
        let swapped = SignedStatement { chain: federation.identity("server/2").chain(), ..signed.clone() };
        assert_eq!(swapped.verify(&federation.bundle(), "test 1", now), signature);
        let untrusted = signed.verify(&TestPki::generate().bundle(), "test 1", now);
        assert_eq!(untrusted, Err(StatementError::Chain(VerifyError::UnknownIssuer)));
        let unsigned = SignedStatement { signature: Vec::new(), ..signed };
        assert_eq!(unsigned.verify(&federation.bundle(), "test 1", now), signature);
    }
}
