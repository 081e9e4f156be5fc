//! Certificate signing requests (CSRs). A CSR only proves that the requester holds a key.
//!
//! The requested subject, SANs and usages are ignored: the issuer decides the identity.

use crate::key::{PrivateKey, PublicKey};
use crate::pem;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::OID_SIG_ECDSA_WITH_SHA256;
use x509_parser::prelude::FromDer;

/// The maximum size of a CSR in bytes.
pub const MAX_CSR: usize = 8 * 1024;

/// Why a CSR was rejected or could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    /// The CSR is larger than [`MAX_CSR`].
    #[error("the certificate request is larger than 8 KiB")]
    TooLarge,
    /// The input is not a PKCS #10 request.
    #[error("this is not a PKCS #10 certificate request")]
    Malformed,
    /// The CSR's key is not on P-256.
    #[error("the certificate request's key is not on the curve P-256")]
    NotP256,
    /// The CSR is not signed by its own key.
    #[error("the certificate request is not signed by its own key")]
    BadSignature,
    /// Signing the CSR with the local private key failed.
    #[error("cannot sign the certificate request: {0}")]
    Sign(String),
}

/// A CSR whose self-signature has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Csr {
    der: Vec<u8>,
    key: PublicKey,
}

impl Csr {
    /// Creates a CSR for a key.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn create(key: &PrivateKey) -> Result<Self, CsrError> {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        let request = params.serialize_request(key).map_err(|e| CsrError::Sign(e.to_string()))?;
        Ok(Csr { der: request.der().to_vec(), key: *key.public() })
    }

    /// Parses a CSR in DER or PEM and verifies its signature.
    ///
    /// # Errors
    /// Fails if the CSR is too large, malformed, not on P-256 or not signed by its own key.
    pub fn parse(bytes: &[u8]) -> Result<Self, CsrError> {
        if bytes.len() > MAX_CSR {
            return Err(CsrError::TooLarge);
        }
        let text = pem::decode(bytes);
        if text.starts_with(b"-----BEGIN") {
            use rustls_pki_types::pem::PemObject;
            let der = rustls_pki_types::CertificateSigningRequestDer::from_pem_slice(&text)
                .map_err(|_| CsrError::Malformed)?;
            return Csr::parse_der(&der);
        }
        Csr::parse_der(bytes)
    }

    fn parse_der(der: &[u8]) -> Result<Self, CsrError> {
        let (rest, request) = X509CertificationRequest::from_der(der).map_err(|_| CsrError::Malformed)?;
        if !rest.is_empty() {
            return Err(CsrError::Malformed);
        }
        let info = &request.certification_request_info;
        let key = PublicKey::from_der(info.subject_pki.raw).ok_or(CsrError::NotP256)?;
        if request.signature_algorithm.algorithm != OID_SIG_ECDSA_WITH_SHA256 {
            return Err(CsrError::BadSignature);
        }
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key.point())
            .verify(info.raw, &request.signature_value.data)
            .map_err(|_| CsrError::BadSignature)?;
        Ok(Csr { der: der.to_vec(), key })
    }

    /// The CSR as DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// The CSR as PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        pem::encode("CERTIFICATE REQUEST", &self.der)
    }

    /// The public key in the CSR.
    #[must_use]
    pub fn public_key(&self) -> &PublicKey {
        &self.key
    }

    /// The SHA-256 of the key's SubjectPublicKeyInfo.
    #[must_use]
    pub fn public_key_hash(&self) -> [u8; 32] {
        self.key.hash()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csr_round_trips() {
        let key = PrivateKey::generate().unwrap();
        let made = Csr::create(&key).unwrap();
        assert_eq!(Csr::parse(made.der()).unwrap(), made);
        assert_eq!(Csr::parse(made.pem().as_bytes()).unwrap(), made);
        assert_eq!(made.public_key_hash(), key.public().hash());
    }

    #[test]
    fn a_request_of_someone_elses_key_is_refused() {
        let made = Csr::create(&PrivateKey::generate().unwrap()).unwrap();
        let other = Csr::create(&PrivateKey::generate().unwrap()).unwrap();
        let mut forged = made.der.clone();
        let at = forged.windows(65).position(|w| w == made.key.point()).unwrap();
        forged[at..at + 65].copy_from_slice(other.key.point());
        assert_eq!(Csr::parse(&forged), Err(CsrError::BadSignature));
    }

    #[test]
    fn bounds_and_garbage_are_refused() {
        assert_eq!(Csr::parse(&[0u8; MAX_CSR + 1]), Err(CsrError::TooLarge));
        assert_eq!(Csr::parse(b"nonsense"), Err(CsrError::Malformed));
        let mut trailing = Csr::create(&PrivateKey::generate().unwrap()).unwrap().der;
        trailing.push(0);
        assert_eq!(Csr::parse(&trailing), Err(CsrError::Malformed));
        let ed = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let request = rcgen::CertificateParams::default().serialize_request(&ed).unwrap();
        assert_eq!(Csr::parse(request.der()), Err(CsrError::NotP256));
    }
}
