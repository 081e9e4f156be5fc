//! The web listener: serves the web UI and the status API to users who sign in with the operator's OIDC identity provider.
//! It uses the operator's certificate, because browsers do not trust the servers' own.
//!
//! Invariant: the listener is off by default, serves only reads, and requires a token from the configured issuer for the
//! configured audience. Handlers get the user as the request extension [`SignedInUser`], which a client cannot set.

mod auth;

pub(crate) use auth::{SignedInUser, WebUserRole};

use crate::identity::jwks::{JwksCache, JwksSource};
use anyhow::Context;
use auth::WebAuthenticator;
use axum::{Router, middleware};
use sealane_core::state::TokenIssuer;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_runtime::acceptor::{self, AcceptorLimits, BoundedAcceptor};
use sealane_runtime::error_text::error_chain;
use sealane_runtime::file;
use sealane_runtime::grpc::serve_http;
use sealane_trust::clock::rfc3339;
use sealane_trust::tls::{ALPN_H2, ALPN_HTTP1, WebCertificate, web_server_config};
use sealane_trust::{oidc, sha256};
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The maximum size of a certificate or key file.
const MAX_PEM_FILE_BYTES: u64 = 256 * 1024;
/// How often the web certificate's files are checked for changes. Polling is needed because a renewal sends no notification.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The header size limit. It fits the longest ID token plus the session cookies of a sign-in proxy, which hold the ID token
/// again and an access token.
const MAX_HEADER_LIST_BYTES: u32 = 3 * oidc::MAX_ID_TOKEN as u32;

/// The configuration of the web listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebListenerConfig {
    /// The listen address.
    pub listen: SocketAddr,
    /// The file with the certificate chain.
    pub certificate: PathBuf,
    /// The file with the certificate's private key.
    pub key: PathBuf,
    /// The issuer's https URL.
    pub issuer: String,
    /// The CA certificates (DER) that verify the issuer. If empty, the system roots are used.
    pub authorities: Vec<Vec<u8>>,
    /// The audience that tokens must have.
    pub audience: String,
    /// The token claim that lists a user's groups.
    pub groups_claim: String,
    /// The groups whose members may read.
    pub readers: Vec<String>,
    /// The groups whose members may also download backups, and read the servers' logs.
    pub administrators: Vec<String>,
}

impl WebListenerConfig {
    /// Returns why the configuration is invalid, or `None` if it is valid.
    fn validation_error(&self) -> Option<String> {
        let Ok(url) = self.issuer.parse() else {
            return Some(format!("--web-issuer: {:?} is not a valid issuer URL", self.issuer));
        };
        let issuer = TokenIssuer::Discovery { url, authorities: self.authorities.clone() };
        if let Some(flaw) = issuer.validation_error() {
            return Some(format!("--web-issuer: {flaw}"));
        }
        if self.audience.is_empty() {
            return Some(
                "--web-audience: set the OIDC client ID that is registered for the web UI".to_owned(),
            );
        }
        let is_closed = self.readers.iter().chain(&self.administrators).all(String::is_empty);
        is_closed.then(|| {
            "no user would have access: specify a group with --web-reader-group or --web-admin-group"
                .to_owned()
        })
    }
}

/// The web listener, before it starts serving.
#[derive(Debug)]
pub(crate) struct WebListener {
    address: SocketAddr,
    /// The web listener's bound socket and loaded certificate, or the error if the certificate is unusable.
    opened: anyhow::Result<(TcpListener, LoadedWebCertificate)>,
    config: WebListenerConfig,
    router: Router,
    stop: CancellationToken,
}

/// The served certificate, and the hash of its files when they were last read.
#[derive(Debug)]
struct LoadedWebCertificate {
    certificate: WebCertificate,
    files_hash: [u8; 32],
}

impl LoadedWebCertificate {
    fn read(config: &WebListenerConfig) -> anyhow::Result<Self> {
        let (chain, key) = read(config)?;
        let certificate = WebCertificate::new(&chain, &key).context("--web-certificate, --web-key")?;
        Ok(LoadedWebCertificate { certificate, files_hash: hash(&chain, &key) })
    }
}

/// Opens the web listener for the router `pages`. An unusable certificate is not an error, because the server must run even
/// without the web UI. The listener then stays closed until the files are corrected.
///
/// # Errors
/// Fails if any other part of the configuration is unusable.
pub(crate) fn open(
    config: WebListenerConfig,
    issuers: JwksCache,
    pages: Router,
    stop: &CancellationToken,
) -> anyhow::Result<WebListener> {
    if let Some(flaw) = config.validation_error() {
        anyhow::bail!(flaw);
    }
    let listener = acceptor::bind(config.listen)
        .with_context(|| format!("--web-listen: cannot listen on {}", config.listen))?;
    let address = listener.local_addr()?;
    let opened = LoadedWebCertificate::read(&config).map(|served| (listener, served));
    let source = JwksSource { url: config.issuer.clone(), authorities: config.authorities.clone() };
    let authenticator = Arc::new(WebAuthenticator { config: config.clone(), issuers, source });
    let router = pages.layer(middleware::from_fn_with_state(authenticator, auth::admit));
    Ok(WebListener { address, opened, config, router, stop: stop.clone() })
}

impl WebListener {
    /// The listen address; `None` while the listener is closed.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.opened.is_ok().then_some(self.address)
    }

    /// Serves until shutdown and reloads the certificate when its files change. Calls `closed` with the reason while the
    /// listener is closed, and with `None` once it opens.
    pub(crate) async fn serve(self, closed: impl Fn(Option<String>) + Send + Sync) {
        let WebListener { address, opened, config, router, stop } = self;
        let (listener, served) = match opened {
            Ok(opened) => opened,
            Err(error) => tokio::select! {
                () = stop.cancelled() => return,
                opened = reopen(address, &config, error, &closed) => opened,
            },
        };
        let acceptor = BoundedAcceptor {
            listener,
            tls: web_server_config(&served.certificate, &[ALPN_H2, ALPN_HTTP1]),
            // Raise the anonymous and per-source connection limits: web clients present no certificate, and a whole team may
            // connect through one proxy.
            limits: AcceptorLimits {
                anonymous: 512,
                per_source: 512,
                streams: 64,
                header_list: MAX_HEADER_LIST_BYTES,
                ..AcceptorLimits::default()
            },
            revocations: Revocations::none(),
            shutdown: stop,
        };
        tokio::select! {
            () = serve_http(acceptor, router) => {}
            () = reload_certificate_loop(served, config) => {}
        }
    }
}

/// Retries until the certificate is usable, then opens the listener.
async fn reopen(
    address: SocketAddr,
    config: &WebListenerConfig,
    mut error: anyhow::Error,
    closed: &(impl Fn(Option<String>) + Sync),
) -> (TcpListener, LoadedWebCertificate) {
    loop {
        let why = error_chain(error.as_ref());
        tracing::error!(error = why, "cannot open the web listener");
        closed(Some(why));
        sleep(CERTIFICATE_POLL_INTERVAL).await;
        match LoadedWebCertificate::read(config).and_then(|served| Ok((acceptor::bind(address)?, served))) {
            Ok(opened) => {
                tracing::info!(%address, "web listener opened");
                closed(None);
                return opened;
            }
            Err(other) => error = other,
        }
    }
}

fn read(config: &WebListenerConfig) -> anyhow::Result<(Vec<u8>, impl Deref<Target = Vec<u8>> + use<>)> {
    let certificate = file::read(&config.certificate, MAX_PEM_FILE_BYTES).context("--web-certificate")?;
    let key = file::read_private(&config.key, MAX_PEM_FILE_BYTES).context("--web-key")?;
    Ok((certificate, key))
}

/// Hashes the certificate and key to detect changes without keeping the key.
fn hash(chain: &[u8], key: &[u8]) -> [u8; 32] {
    sha256(&[sha256(chain), sha256(key)].concat())
}

/// Polls the certificate files and loads a renewed certificate. While the files are unusable, the previous certificate is
/// served.
async fn reload_certificate_loop(served: LoadedWebCertificate, config: WebListenerConfig) {
    let LoadedWebCertificate { certificate, mut files_hash } = served;
    loop {
        sleep(CERTIFICATE_POLL_INTERVAL).await;
        let (chain, key) = match read(&config) {
            Ok(files) => files,
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "cannot read the web certificate");
                continue;
            }
        };
        let found = hash(&chain, &key);
        if found == files_hash {
            continue;
        }
        match certificate.replace(&chain, &key) {
            Ok(()) => tracing::info!(
                not_after = certificate.not_after().map(rfc3339),
                "loaded a new web certificate"
            ),
            // Try again at the next poll: only one of the certificate and key files may have been replaced so far.
            Err(error) => {
                tracing::warn!(%error, "cannot use the new web certificate");
                continue;
            }
        }
        files_hash = found;
    }
}

#[cfg(test)]
mod tests;
