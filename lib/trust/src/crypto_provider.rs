//! The rustls crypto providers, made of aws-lc-rs (docs/adr/0038-crypto-provider.md).
//!
//! Invariant: key exchange groups and signature algorithms are listed here, and never taken from the library's defaults. Those
//! include keys that an SVID must not have, and would send the large post-quantum ClientHello to servers outside Sealane.

use crate::post_quantum::PostQuantumMode;
use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, WebPkiSupportedAlgorithms};
use std::sync::{Arc, OnceLock};
use webpki::aws_lc_rs as algorithm;

/// The signature algorithms of peers outside the federation: foreign trust domains and web servers. `all` applies to
/// certificates, and `mapping` to handshakes. TLS 1.3 uses only the first algorithm of each scheme.
/// A backend with a P-521 key needs TLS 1.3: in TLS 1.2 a client must offer the curve for the key exchange too.
pub(crate) static EXTERNAL_SIGNATURE_ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[
        algorithm::ECDSA_P256_SHA256,
        algorithm::ECDSA_P256_SHA384,
        algorithm::ECDSA_P384_SHA256,
        algorithm::ECDSA_P384_SHA384,
        algorithm::ECDSA_P256_SHA512,
        algorithm::ECDSA_P384_SHA512,
        algorithm::ECDSA_P521_SHA256,
        algorithm::ECDSA_P521_SHA384,
        algorithm::ECDSA_P521_SHA512,
        algorithm::ED25519,
        algorithm::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
        algorithm::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
        algorithm::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
        algorithm::RSA_PKCS1_2048_8192_SHA256,
        algorithm::RSA_PKCS1_2048_8192_SHA384,
        algorithm::RSA_PKCS1_2048_8192_SHA512,
        algorithm::RSA_PKCS1_2048_8192_SHA256_ABSENT_PARAMS,
        algorithm::RSA_PKCS1_2048_8192_SHA384_ABSENT_PARAMS,
        algorithm::RSA_PKCS1_2048_8192_SHA512_ABSENT_PARAMS,
    ],
    mapping: &[
        (
            SignatureScheme::ECDSA_NISTP384_SHA384,
            &[algorithm::ECDSA_P384_SHA384, algorithm::ECDSA_P256_SHA384, algorithm::ECDSA_P521_SHA384],
        ),
        (
            SignatureScheme::ECDSA_NISTP256_SHA256,
            &[algorithm::ECDSA_P256_SHA256, algorithm::ECDSA_P384_SHA256, algorithm::ECDSA_P521_SHA256],
        ),
        (
            SignatureScheme::ECDSA_NISTP521_SHA512,
            &[algorithm::ECDSA_P521_SHA512, algorithm::ECDSA_P384_SHA512, algorithm::ECDSA_P256_SHA512],
        ),
        (SignatureScheme::ED25519, &[algorithm::ED25519]),
        (SignatureScheme::RSA_PSS_SHA512, &[algorithm::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA384, &[algorithm::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA256, &[algorithm::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (SignatureScheme::RSA_PKCS1_SHA512, &[algorithm::RSA_PKCS1_2048_8192_SHA512]),
        (SignatureScheme::RSA_PKCS1_SHA384, &[algorithm::RSA_PKCS1_2048_8192_SHA384]),
        (SignatureScheme::RSA_PKCS1_SHA256, &[algorithm::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

/// Adds the hybrid group to classical groups, or replaces them with it. A client sends a key share for the first group. rustls
/// also sends the hybrid's X25519 half as a share of its own, so a classical server needs no HelloRetryRequest.
fn key_exchange_groups(
    mode: PostQuantumMode,
    classical: &[&'static dyn SupportedKxGroup],
) -> Vec<&'static dyn SupportedKxGroup> {
    match mode {
        PostQuantumMode::Prefer => [&[kx_group::X25519MLKEM768][..], classical].concat(),
        PostQuantumMode::Require => vec![kx_group::X25519MLKEM768],
        PostQuantumMode::Off => classical.to_vec(),
    }
}

/// Sealane's provider without post-quantum key exchange. It is installed as the process default only for the agent's
/// Kubernetes client, which accepts a provider in no other way.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    provider_for(PostQuantumMode::Off)
}

/// The provider for Sealane's own TLS: TLS 1.3 suites with AES-128-GCM first.
pub(crate) fn provider_for(mode: PostQuantumMode) -> Arc<CryptoProvider> {
    const MODES: usize = PostQuantumMode::ALL.len();
    static PROVIDERS: [OnceLock<Arc<CryptoProvider>>; MODES] = [const { OnceLock::new() }; MODES];
    let provider = PROVIDERS[mode as usize].get_or_init(|| {
        Arc::new(CryptoProvider {
            cipher_suites: vec![
                cipher_suite::TLS13_AES_128_GCM_SHA256,
                cipher_suite::TLS13_AES_256_GCM_SHA384,
                cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
            ],
            kx_groups: key_exchange_groups(mode, &[kx_group::X25519, kx_group::SECP256R1]),
            ..web_client_provider()
        })
    });
    Arc::clone(provider)
}

/// The provider for clients of other products' servers. It adds the TLS 1.2 suites and P-384 key exchange, because some of
/// those servers support nothing else.
#[must_use]
pub fn web_client_provider() -> CryptoProvider {
    CryptoProvider {
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
        signature_verification_algorithms: EXTERNAL_SIGNATURE_ALGORITHMS,
        ..default_provider()
    }
}

/// The provider for the listeners of an ingress. It also accepts post-quantum key exchange, unless that is off.
#[must_use]
pub fn web_server_provider() -> CryptoProvider {
    let (mode, classical) = (PostQuantumMode::current().for_public_listener(), web_client_provider());
    CryptoProvider { kx_groups: key_exchange_groups(mode, &classical.kx_groups), ..classical }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::NamedGroup::{X25519, secp256r1, secp384r1};
    use rustls::server::Acceptor;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};

    #[test]
    fn client_hello_is_small_and_offers_only_the_listed_algorithms() {
        for (provider, groups) in [
            (provider(), &[X25519, secp256r1][..]),
            (Arc::new(web_client_provider()), &[X25519, secp256r1, secp384r1]),
        ] {
            let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
            let config =
                builder.unwrap().with_root_certificates(RootCertStore::empty()).with_no_client_auth();
            let mut client = ClientConnection::new(Arc::new(config), "a.test".try_into().unwrap()).unwrap();
            let mut bytes = Vec::new();
            client.write_tls(&mut bytes).unwrap();
            assert!(bytes.len() < 300, "{} bytes", bytes.len());

            let mut acceptor = Acceptor::default();
            acceptor.read_tls(&mut bytes.as_slice()).unwrap();
            let accepted = acceptor.accept().unwrap().unwrap();
            let hello = accepted.client_hello();
            assert_eq!(hello.named_groups(), Some(groups));
            assert_eq!(hello.signature_schemes(), EXTERNAL_SIGNATURE_ALGORITHMS.supported_schemes());
        }
    }
}
