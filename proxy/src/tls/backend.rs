//! The TLS client for a backend with a BackendTLSPolicy. It verifies names by the Web PKI's rules, not by the mesh's.

use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error};
use sealane_ingress::config::{BackendRoots, BackendTls};
use sealane_runtime::native_roots::load_system_roots;
use sealane_trust::pem;
use sealane_trust::tls::{ALPN_H2, ALPN_HTTP1, WebRoots, WebServerVerifier, web_client_provider};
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

async fn system_roots() -> Option<Arc<WebRoots>> {
    static ROOTS: OnceCell<Option<Arc<WebRoots>>> = OnceCell::const_new();
    ROOTS.get_or_init(|| async { WebRoots::new(&load_system_roots().await).map(Arc::new) }).await.clone()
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
                pem::certificates(text.as_bytes()).ok().and_then(|roots| WebRoots::new(&roots)).map(Arc::new)
            }
        };
        let (roots, provider) = (roots.ok_or(BackendTlsError::NoRoots)?, Arc::new(web_client_provider()));
        let verifier =
            Arc::new(WebServerVerifier { roots, dns_names: dns_names.clone(), uris: uris.clone() });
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

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::{CertificateDer, UnixTime};

    /// A certificate as `openssl req -x509` makes it.
    fn self_signed_ca(last_year: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["app.test".to_owned()]).unwrap();
        (params.is_ca, params.not_after) =
            (IsCa::Ca(BasicConstraints::Unconstrained), date_time_ymd(last_year, 1, 1));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn a_backend_may_present_a_configured_root_within_its_lifetime_and_names() {
        let [valid, expired, other] = [4000, 2020, 4000].map(self_signed_ca);
        let roots = Arc::new(WebRoots::new(&[valid.clone(), expired.clone()]).unwrap());
        let verifier = WebServerVerifier { roots, dns_names: Vec::new(), uris: Vec::new() };
        for (leaf, name, expected) in [
            (&valid, "app.test", true),
            (&valid, "other.test", false),
            (&expired, "app.test", false),
            (&other, "app.test", false),
        ] {
            let result = verifier.verify_server_cert(
                leaf,
                &[],
                &ServerName::try_from(name).unwrap(),
                &[],
                UnixTime::now(),
            );
            assert_eq!(result.is_ok(), expected, "{name}: {result:?}");
        }
    }
}
