//! An issuer for tests and benchmarks. It signs without the crate that verifies.

#![allow(clippy::unwrap_used, reason = "only tests and benchmarks use it")]

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    self as algorithms, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
};
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};

enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// A random signing key.
pub struct TestKey {
    /// The header of the tokens that it signs.
    pub header: Value,
    key: PrivateKey,
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(bytes.as_ref())
}

impl TestKey {
    /// Generates a key for an algorithm such as `RS256`.
    #[must_use]
    pub fn generate(algorithm: &str, key_id: &str) -> Self {
        let rsa = |padding| PrivateKey::Rsa(RsaKeyPair::generate(KeySize::Rsa2048).unwrap(), padding);
        let ecdsa = |curve| PrivateKey::Ecdsa(EcdsaKeyPair::generate(curve).unwrap());
        let key = match algorithm {
            "RS256" => rsa(&algorithms::RSA_PKCS1_SHA256),
            "RS384" => rsa(&algorithms::RSA_PKCS1_SHA384),
            "RS512" => rsa(&algorithms::RSA_PKCS1_SHA512),
            "PS256" => rsa(&algorithms::RSA_PSS_SHA256),
            "PS384" => rsa(&algorithms::RSA_PSS_SHA384),
            "PS512" => rsa(&algorithms::RSA_PSS_SHA512),
            "ES512" => ecdsa(&algorithms::ECDSA_P521_SHA512_FIXED_SIGNING),
            "ES256" => ecdsa(&algorithms::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => ecdsa(&algorithms::ECDSA_P384_SHA384_FIXED_SIGNING),
            "EdDSA" => PrivateKey::Ed25519(Ed25519KeyPair::generate().unwrap()),
            other => panic!("unknown algorithm {other}"),
        };
        TestKey { header: json!({"alg": algorithm, "kid": key_id}), key }
    }

    /// The public key as a JSON Web Key.
    #[must_use]
    pub fn jwk(&self) -> Value {
        let kid = &self.header["kid"];
        match &self.key {
            PrivateKey::Rsa(key, _) => {
                let n = encode(key.public_key().modulus().big_endian_without_leading_zero());
                json!({"kid": kid, "kty": "RSA", "n": n, "e": "AQAB"})
            }
            PrivateKey::Ecdsa(key) => {
                let point = &key.public_key().as_ref()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                json!({"kid": kid, "kty": "EC", "crv": format!("P-{}", (x.len() * 8).min(521)), "x": encode(x), "y": encode(y)})
            }
            PrivateKey::Ed25519(key) => {
                json!({"kid": kid, "kty": "OKP", "crv": "Ed25519", "x": encode(key.public_key())})
            }
        }
    }

    /// A key set with only this key.
    #[must_use]
    pub fn jwks(&self) -> String {
        json!({"keys": [self.jwk()]}).to_string()
    }

    /// Signs a token.
    #[must_use]
    pub fn sign(&self, claims: &Value) -> String {
        self.sign_encoded(&format!("{}.{}", encode(self.header.to_string()), encode(claims.to_string())))
    }

    /// Signs a header and a payload that are already encoded.
    #[must_use]
    pub fn sign_encoded(&self, message: &str) -> String {
        let signature = match &self.key {
            PrivateKey::Rsa(key, padding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*padding, &SystemRandom::new(), message.as_bytes(), &mut signature).unwrap();
                encode(signature)
            }
            PrivateKey::Ecdsa(key) => encode(key.sign(&SystemRandom::new(), message.as_bytes()).unwrap()),
            PrivateKey::Ed25519(key) => encode(key.sign(message.as_bytes())),
        };
        format!("{message}.{signature}")
    }
}
