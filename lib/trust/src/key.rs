//! P-256 keys.

use crate::pem;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The prefix of a P-256 SubjectPublicKeyInfo, before the uncompressed point: SEQUENCE { SEQUENCE { id-ecPublicKey,
/// prime256v1 }, BIT STRING }. DER allows no other encoding.
const P256_PREFIX: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// A key that could not be generated or parsed.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The bytes are not a PKCS #8 private key on P-256.
    #[error("this is not an ECDSA private key on the curve P-256")]
    NotP256,
    /// The key text is an RSA key in PKCS #1, which is what cert-manager generates by default.
    #[error("this is an RSA key, but it must be an ECDSA key on the curve P-256")]
    Rsa,
    /// The key text has no usable PEM section.
    #[error(transparent)]
    Pem(#[from] pem::PemError),
    /// The random source failed.
    #[error(transparent)]
    Random(#[from] crate::RandomError),
}

/// A public key on P-256, as DER (SubjectPublicKeyInfo).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PublicKey([u8; 91]);

impl PublicKey {
    /// Parses a SubjectPublicKeyInfo. Returns `None` unless it holds a P-256 key.
    #[must_use]
    pub fn from_der(spki: &[u8]) -> Option<Self> {
        let der: [u8; 91] = spki.try_into().ok()?;
        (der.starts_with(&P256_PREFIX) && der[P256_PREFIX.len()] == 4).then_some(PublicKey(der))
    }

    /// The key's SubjectPublicKeyInfo, as DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.0
    }

    /// The SHA-256 of the SubjectPublicKeyInfo.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        crate::sha256(&self.0)
    }

    /// The key's uncompressed elliptic curve point.
    pub(crate) fn point(&self) -> &[u8] {
        &self.0[P256_PREFIX.len()..]
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey(sha256 {})", data_encoding::HEXLOWER.encode(&self.hash()))
    }
}

impl rcgen::PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        self.point()
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// A private key on P-256. Its bytes are zeroized when the last clone is dropped, and are never printed.
#[derive(Clone)]
pub struct PrivateKey {
    pkcs8: Arc<Zeroizing<Vec<u8>>>,
    public: PublicKey,
}

impl PrivateKey {
    /// Generates a new P-256 key.
    ///
    /// # Errors
    /// Fails if the OS provides no random bytes.
    pub fn generate() -> Result<Self, KeyError> {
        let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &SystemRandom::new())
            .map_err(|_| crate::RandomError)?;
        PrivateKey::from_pkcs8_der(document.as_ref())
    }

    /// Parses a PKCS #8 document.
    ///
    /// # Errors
    /// Fails unless the document is a P-256 private key.
    pub fn from_pkcs8_der(der: &[u8]) -> Result<Self, KeyError> {
        let pair = key_pair(der)?;
        let mut spki = P256_PREFIX.to_vec();
        spki.extend_from_slice(pair.public_key().as_ref());
        let public = PublicKey::from_der(&spki).ok_or(KeyError::NotP256)?;
        Ok(PrivateKey { pkcs8: Arc::new(Zeroizing::new(der.to_vec())), public })
    }

    /// Parses the first `PRIVATE KEY` section of a PEM text, or else the first `EC PRIVATE KEY`, the default format of
    /// OpenSSL and cert-manager.
    ///
    /// # Errors
    /// Fails if there is no such section or it is not a P-256 private key.
    pub fn from_pem(text: &[u8]) -> Result<Self, KeyError> {
        let text = &pem::decode(text);
        if let Ok(der) = PrivatePkcs8KeyDer::from_pem_slice(text) {
            return PrivateKey::from_pkcs8_der(der.secret_pkcs8_der());
        }
        match PrivateSec1KeyDer::from_pem_slice(text) {
            Ok(der) => {
                PrivateKey::from_pkcs8_der(&sec1_to_pkcs8(der.secret_sec1_der()).ok_or(KeyError::NotP256)?)
            }
            Err(_) if PrivatePkcs1KeyDer::from_pem_slice(text).is_ok() => Err(KeyError::Rsa),
            Err(_) => Err(pem::PemError::Missing("PKCS #8 private key").into()),
        }
    }

    /// The private key as PKCS #8 DER.
    #[must_use]
    pub fn to_pkcs8_der(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.pkcs8.to_vec())
    }

    /// The key as a `PRIVATE KEY` PEM section.
    #[must_use]
    pub fn to_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(pem::encode("PRIVATE KEY", &self.pkcs8))
    }

    /// The public key.
    #[must_use]
    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    /// Converts the key to the rustls type.
    pub(crate) fn to_rustls(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.pkcs8.to_vec()))
    }
}

/// Wraps an `ECPrivateKey` (RFC 5915) in PKCS #8. Returns `None` if its length does not fit a P-256 key.
fn sec1_to_pkcs8(sec1: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    // Accept only a SEC1 key of 102 to 127 bytes. Then the inner DER lengths take one byte and the outer length two, as the
    // fixed PKCS #8 header below assumes.
    let length = u8::try_from(sec1.len()).ok().filter(|length| (102..128).contains(length))?;
    let algorithm = &P256_PREFIX[2..23];
    let parts: [&[u8]; 4] = [&[0x30, 0x81, 26 + length, 0x02, 0x01, 0x00], algorithm, &[0x04, length], sec1];
    Some(Zeroizing::new(parts.concat()))
}

fn key_pair(pkcs8: &[u8]) -> Result<EcdsaKeyPair, KeyError> {
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8).map_err(|_| KeyError::NotP256)
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey(of {:?})", self.public)
    }
}

impl rcgen::PublicKeyData for PrivateKey {
    fn der_bytes(&self) -> &[u8] {
        self.public.point()
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let pair = key_pair(&self.pkcs8).map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
        let signature =
            pair.sign(&SystemRandom::new(), message).map_err(|_| rcgen::Error::RingUnspecified)?;
        Ok(signature.as_ref().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_keys_from_openssl_and_cert_manager() {
        let key = PrivateKey::generate().unwrap();
        let pkcs8 = key.to_pkcs8_der();
        let sec1 = &pkcs8[29..];
        let pem = |der: &[u8]| pem::encode("EC PRIVATE KEY", der);
        assert_eq!(PrivateKey::from_pem(pem(sec1).as_bytes()).unwrap().public(), key.public());
        // OpenSSL and cert-manager put the curve's OID between the private and the public key.
        let curve = [0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
        let mut named = [&sec1[..39], &curve, &sec1[39..]].concat();
        named[1] += 12;
        assert_eq!(PrivateKey::from_pem(pem(&named).as_bytes()).unwrap().public(), key.public());
        for damaged in [&sec1[..60], &[0x30; 110]] {
            assert!(matches!(PrivateKey::from_pem(pem(damaged).as_bytes()), Err(KeyError::NotP256)));
        }
    }

    /// Released versions store and read keys with ring. An upgrade must read their keys, and a downgrade must read ours.
    #[test]
    fn keys_have_the_pkcs8_format_of_released_versions() {
        let made_by_ring = b"MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgHCBeddbwL6swwLQT\
            T46r7z88j9oDncd+Y5honzIvXqahRANCAATlq+TWtC0tKXbsuzGPcykRY8Xr2w4L\
            O4F0oIMi5EKeLLOJRB6Awhi3n+XpEtfVI9og1YqOo+/Q76bKS9liCuTl";
        let released = data_encoding::BASE64.decode(made_by_ring).unwrap();
        let (private, public) = (36..68, 73);
        assert_eq!(PrivateKey::from_pkcs8_der(&released).unwrap().public().point(), &released[public..]);

        let structure = |der: &[u8]| (der.len(), [&der[..private.start], &der[private.end..public]].concat());
        assert_eq!(structure(&PrivateKey::generate().unwrap().to_pkcs8_der()), structure(&released));
    }

    #[test]
    fn an_rsa_key_is_refused_by_name() {
        let text = pem::encode("RSA PRIVATE KEY", &[0x30, 0]);
        assert!(matches!(PrivateKey::from_pem(text.as_bytes()), Err(KeyError::Rsa)));
    }

    #[test]
    fn a_key_of_another_curve_is_refused() {
        let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        assert!(matches!(PrivateKey::from_pem(other.serialize_pem().as_bytes()), Err(KeyError::NotP256)));
        assert!(
            PublicKey::from_der(rcgen::PublicKeyData::subject_public_key_info(&other).as_slice()).is_none()
        );
    }
}
