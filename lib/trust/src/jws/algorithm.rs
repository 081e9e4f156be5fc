//! The public-key signature algorithms of JSON Web Signatures (RFC 7518, 8037, 8812 and 9864).

use aws_lc_rs::signature::{self, VerificationAlgorithm};
use serde::{Deserialize, Serialize};

/// The value of `alg`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es256k,
    Es384,
    Es512,
    #[serde(rename = "EdDSA", alias = "Ed25519")]
    EdDsa,
}

/// The type of a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyType {
    Rsa,
    P256,
    Secp256k1,
    P384,
    P521,
    Ed25519,
}

impl Algorithm {
    /// The type of the keys that sign with it, and its verification.
    pub(super) fn parameters(self) -> (KeyType, &'static dyn VerificationAlgorithm) {
        match self {
            Algorithm::Rs256 => (KeyType::Rsa, &signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::Rs384 => (KeyType::Rsa, &signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::Rs512 => (KeyType::Rsa, &signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::Ps256 => (KeyType::Rsa, &signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::Ps384 => (KeyType::Rsa, &signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::Ps512 => (KeyType::Rsa, &signature::RSA_PSS_2048_8192_SHA512),
            Algorithm::Es256 => (KeyType::P256, &signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::Es256k => (KeyType::Secp256k1, &signature::ECDSA_P256K1_SHA256_FIXED),
            Algorithm::Es384 => (KeyType::P384, &signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::Es512 => (KeyType::P521, &signature::ECDSA_P521_SHA512_FIXED),
            Algorithm::EdDsa => (KeyType::Ed25519, &signature::ED25519),
        }
    }
}
