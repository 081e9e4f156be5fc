//! The TLS client for a backend with a BackendTLSPolicy. It verifies names by the Web PKI's rules, not by the mesh's.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use sealane_ingress::config::{BackendRoots, BackendTls};
use sealane_runtime::native_roots::load_system_roots;
use sealane_trust::pem;
use sealane_trust::tls::{ALPN_H2, ALPN_HTTP1, web_client_provider};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};
use tokio::sync::OnceCell;

/// Why a policy allows no connection.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum BackendTlsError {
    #[error("it is invalid; its status says why")]
    InvalidPolicy,
    #[error("it has no usable root certificate")]
    NoRoots,
    #[error("its host name is invalid")]
    InvalidHostname,
    #[error("the Gateway's client certificate {0} is missing or invalid")]
    NoClientCertificate(String),
    #[error(transparent)]
    Config(#[from] Error),
}

/// What a connection to a backend carries, which decides its ALPN.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BackendProtocol {
    Http1,
    Http2,
    Opaque,
}

/// A BackendTLSPolicy with the Gateway's client certificate.
#[derive(Debug)]
pub(crate) struct BackendTlsClient {
    pub(crate) policy: BackendTls,
    certificate: Option<Arc<CertifiedKey>>,
    /// A hash of the policy and the certificate. Only requests with the same one share a connection.
    pub(crate) fingerprint: u64,
    /// The configuration for each protocol. Each is built at its first use, because that may read the system's roots.
    configs: [OnceCell<Result<Arc<ClientConfig>, BackendTlsError>>; 3],
}

fn root_store(roots: Vec<CertificateDer<'static>>) -> Arc<RootCertStore> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots);
    Arc::new(store)
}

async fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: OnceCell<Arc<RootCertStore>> = OnceCell::const_new();
    Arc::clone(ROOTS.get_or_init(|| async { root_store(load_system_roots().await) }).await)
}

impl BackendTlsClient {
    pub(crate) fn new(policy: BackendTls, certificate: Option<Arc<CertifiedKey>>) -> Self {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let chain: Vec<&[u8]> = certificate.iter().flat_map(|key| &key.cert).map(|der| &**der).collect();
        let fingerprint = KEY.hash_one((&policy, chain));
        BackendTlsClient { policy, certificate, fingerprint, configs: Default::default() }
    }

    /// The configuration and the server name for a new connection.
    pub(crate) async fn handshake_settings(
        &self,
        protocol: BackendProtocol,
    ) -> Result<(Arc<ClientConfig>, ServerName<'static>), BackendTlsError> {
        let config = self.config(protocol).await?;
        let name =
            ServerName::try_from(self.policy.hostname.clone()).or(Err(BackendTlsError::InvalidHostname))?;
        Ok((config, name))
    }

    /// The configuration for a new connection to any server name.
    pub(crate) async fn config(
        &self,
        protocol: BackendProtocol,
    ) -> Result<Arc<ClientConfig>, BackendTlsError> {
        self.configs[protocol as usize].get_or_init(|| self.build(protocol)).await.clone()
    }

    async fn build(&self, protocol: BackendProtocol) -> Result<Arc<ClientConfig>, BackendTlsError> {
        let BackendTls { roots, dns_names, uris, client_certificate, .. } = &self.policy;
        let roots = match roots {
            BackendRoots::Invalid => return Err(BackendTlsError::InvalidPolicy),
            BackendRoots::System => system_roots().await,
            BackendRoots::Given(text) => {
                root_store(pem::certificates(text.as_bytes()).or(Err(BackendTlsError::NoRoots))?)
            }
        };
        if roots.is_empty() {
            return Err(BackendTlsError::NoRoots);
        }
        let provider = Arc::new(web_client_provider());
        let algorithms = provider.signature_verification_algorithms;
        let verifier =
            Arc::new(BackendVerifier { roots, dns_names: dns_names.clone(), uris: uris.clone(), algorithms });
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match (&self.certificate, client_certificate) {
            (Some(key), _) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(key))))
            }
            (None, Some(secret)) => return Err(BackendTlsError::NoClientCertificate(secret.clone())),
            (None, None) => builder.with_no_client_auth(),
        };
        config.alpn_protocols = match protocol {
            BackendProtocol::Http1 => vec![ALPN_HTTP1.to_vec()],
            BackendProtocol::Http2 => vec![ALPN_H2.to_vec()],
            BackendProtocol::Opaque => Vec::new(),
        };
        Ok(Arc::new(config))
    }
}

/// Requires a chain to the roots, and one of the alternative names. Without any, it requires the server name.
#[derive(Debug)]
struct BackendVerifier {
    roots: Arc<RootCertStore>,
    dns_names: Vec<String>,
    uris: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl BackendVerifier {
    fn has_alternative_name(&self, leaf: &CertificateDer<'_>) -> bool {
        let Ok(leaf) = webpki::EndEntityCert::try_from(leaf) else { return false };
        let has_dns_name = |wanted: &String| match ServerName::try_from(wanted.as_str()) {
            Ok(name) => leaf.verify_is_valid_for_subject_name(&name).is_ok(),
            // A wildcard must be in the certificate as it is written.
            Err(_) => leaf.valid_dns_names().any(|name| name.eq_ignore_ascii_case(wanted)),
        };
        self.dns_names.iter().any(has_dns_name)
            || leaf.valid_uri_names().any(|uri| self.uris.iter().any(|wanted| wanted == uri))
    }
}

impl ServerCertVerifier for BackendVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        if self.dns_names.is_empty() && self.uris.is_empty() {
            verify_server_name(&parsed, server_name)?;
        } else if !self.has_alternative_name(leaf) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
