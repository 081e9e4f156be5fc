//! The public keys that a foreign trust domain may use.

use std::ops::RangeInclusive;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384};
use x509_parser::public_key::PublicKey;

/// The sizes of an RSA modulus that aws-lc-rs verifies.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

/// A certificate's public key, as a JWK states it (RFC 7518, section 6).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyParameters {
    Ec { curve: &'static str, x: Vec<u8>, y: Vec<u8> },
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
}

impl KeyParameters {
    /// `None` for a weak key, or one of another type.
    pub(crate) fn of(certificate: &X509Certificate<'_>) -> Option<Self> {
        let info = certificate.public_key();
        match info.parsed().ok()? {
            PublicKey::EC(point) => {
                let (curve, size) = match info.algorithm.parameters.as_ref()?.as_oid().ok()? {
                    oid if oid == OID_EC_P256 => ("P-256", 32),
                    oid if oid == OID_NIST_EC_P384 => ("P-384", 48),
                    _ => return None,
                };
                // The first byte marks an uncompressed point.
                let (x, y) =
                    point.data().strip_prefix(&[4]).filter(|xy| xy.len() == 2 * size)?.split_at(size);
                Some(KeyParameters::Ec { curve, x: x.to_vec(), y: y.to_vec() })
            }
            PublicKey::RSA(key) => {
                let unsigned =
                    |bytes: &[u8]| bytes.iter().copied().skip_while(|byte| *byte == 0).collect::<Vec<u8>>();
                let modulus = unsigned(key.modulus);
                let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
                RSA_BITS
                    .contains(&bits)
                    .then(|| KeyParameters::Rsa { modulus, exponent: unsigned(key.exponent) })
            }
            _ => None,
        }
    }
}
