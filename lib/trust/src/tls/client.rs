//! The TLS configuration of a client, and its fallback without post-quantum key exchange.

use super::verifier::ServerVerifier;
use super::{PeerPolicy, TlsIdentity};
use crate::crypto_provider::provider_for;
use crate::post_quantum::PostQuantumMode;
use rustls::ClientConfig;
use std::sync::Arc;

/// A rustls client configuration, and what is needed to derive its fallback. rustls cannot change the key exchange groups of
/// an existing configuration.
#[derive(Debug, Clone)]
pub struct TlsClientConfig {
    preferred: Arc<ClientConfig>,
    /// Set only if the client may fall back. The fallback is built on demand, because few clients ever need it.
    fallback_policy: Option<Arc<dyn PeerPolicy>>,
    is_external: bool,
}

impl TlsClientConfig {
    /// Like [`super::client_config`], with another mode than that of the process.
    #[must_use]
    pub fn new(
        mode: PostQuantumMode,
        identity: Option<&TlsIdentity>,
        policy: Arc<dyn PeerPolicy>,
        alpn: &[&[u8]],
    ) -> Arc<Self> {
        let is_external = policy.accepts_foreign_keys();
        let mode = if is_external { PostQuantumMode::Off } else { mode };
        let fallback_policy = (mode == PostQuantumMode::Prefer).then(|| Arc::clone(&policy));
        let mut config = anonymous_config(mode, policy);
        if let Some(identity) = identity {
            config.client_auth_cert_resolver = Arc::new(identity.clone());
        }
        config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
        Arc::new(TlsClientConfig { preferred: Arc::new(config), fallback_policy, is_external })
    }

    /// Wraps the configuration for a server outside Sealane.
    #[must_use]
    pub fn external(config: ClientConfig) -> Arc<Self> {
        Arc::new(TlsClientConfig { preferred: Arc::new(config), fallback_policy: None, is_external: true })
    }

    /// Whether the server is outside Sealane, so that the post-quantum mode does not apply.
    #[must_use]
    pub fn is_external(&self) -> bool {
        self.is_external
    }

    /// The configuration to try first.
    #[must_use]
    pub fn preferred(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.preferred)
    }

    /// Whether [`Self::fallback`] differs from [`Self::preferred`].
    #[must_use]
    pub fn has_fallback(&self) -> bool {
        self.fallback_policy.is_some()
    }

    /// The same configuration without post-quantum key exchange, if the mode allows that. Otherwise the preferred one.
    #[must_use]
    pub fn fallback(&self) -> Arc<ClientConfig> {
        let Some(policy) = &self.fallback_policy else { return self.preferred() };
        let mut config = anonymous_config(PostQuantumMode::Off, Arc::clone(policy));
        config.client_auth_cert_resolver = Arc::clone(&self.preferred.client_auth_cert_resolver);
        config.alpn_protocols.clone_from(&self.preferred.alpn_protocols);
        Arc::new(config)
    }

    /// Copies the configuration with another client identity. That is cheap, because all large parts are shared.
    #[must_use]
    pub fn with_identity(&self, identity: &TlsIdentity) -> Arc<Self> {
        self.edited(|config| config.client_auth_cert_resolver = Arc::new(identity.clone()))
    }

    /// Copies the configuration with an edited list of ALPN protocols.
    #[must_use]
    pub fn with_alpn(&self, edit: impl FnOnce(&mut Vec<Vec<u8>>)) -> Arc<Self> {
        self.edited(|config| edit(&mut config.alpn_protocols))
    }

    fn edited(&self, edit: impl FnOnce(&mut ClientConfig)) -> Arc<Self> {
        let mut copy = self.clone();
        edit(Arc::make_mut(&mut copy.preferred));
        Arc::new(copy)
    }
}

fn anonymous_config(mode: PostQuantumMode, policy: Arc<dyn PeerPolicy>) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(provider_for(mode))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("our provider has TLS 1.3 suites")
        .dangerous()
        .with_custom_certificate_verifier(ServerVerifier::new(policy))
        .with_no_client_auth();
    config.resumption = rustls::client::Resumption::disabled();
    config.enable_early_data = false;
    config
}
