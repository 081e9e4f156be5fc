//! The listener for teams: the pages and the status API, for people who sign in at the operator's own identity provider. It has the
//! operator's certificate, because browsers do not believe the servers' own.
//!
//! Law: it is off by default, answers only reads, and answers nobody without a token of the configured issuer for the configured
//! audience. Who signed in is told to the handlers as [`SignedIn`], which no client can state.

mod auth;

pub(crate) use auth::{Role, SignedIn};

use crate::identity::jwks::{Issuers, Source};
use anyhow::Context;
use auth::Door;
use axum::{Router, middleware};
use sealane_core::state::Issuer;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_runtime::acceptor::{self, Acceptor, Limits};
use sealane_runtime::error_text::causes;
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

/// The largest file of a certificate or a key.
const MAX_FILE: u64 = 256 * 1024;
/// How often the certificate's files are looked at: whoever renews them tells nobody.
const LOOK: Duration = Duration::from_secs(60);
/// Room for the longest ID token, and for the session cookies of a sign-in proxy, which hold it again beside an access token.
const HEADERS: u32 = 3 * oidc::MAX_ID_TOKEN as u32;

/// What an operator says of this listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Where it listens.
    pub listen: SocketAddr,
    /// The file with the certificate chain.
    pub certificate: PathBuf,
    /// The file with its key.
    pub key: PathBuf,
    /// The issuer's https URL.
    pub issuer: String,
    /// The only authorities (DER) that the issuer is verified by; none for those of this machine.
    pub authorities: Vec<Vec<u8>>,
    /// For whom tokens must be.
    pub audience: String,
    /// The claim that names a person's groups.
    pub groups_claim: String,
    /// The groups whose members may read.
    pub readers: Vec<String>,
    /// The groups whose members may also download backups, and read the servers' logs.
    pub administrators: Vec<String>,
}

impl Config {
    /// Why it can not be served; `None` for a sound one.
    fn flaw(&self) -> Option<String> {
        let Ok(url) = self.issuer.parse() else {
            return Some(format!("--web-issuer: {:?} is not the URL of an issuer", self.issuer));
        };
        let issuer = Issuer::Discovery { url, authorities: self.authorities.clone() };
        if let Some(flaw) = issuer.flaw() {
            return Some(format!("--web-issuer: {flaw}"));
        }
        if self.audience.is_empty() {
            return Some("--web-audience: name the client that the issuer knows for these pages".to_owned());
        }
        let is_closed = self.readers.iter().chain(&self.administrators).all(String::is_empty);
        is_closed.then(|| {
            "nobody could read: name a group with --web-reader-group or --web-admin-group".to_owned()
        })
    }
}

/// The listener, before it serves.
#[derive(Debug)]
pub(crate) struct Web {
    address: SocketAddr,
    /// Why it is closed, where its certificate can not be used.
    opened: anyhow::Result<(TcpListener, Served)>,
    config: Config,
    router: Router,
    stop: CancellationToken,
}

/// The certificate, and the hash of its files as they were read last.
#[derive(Debug)]
struct Served {
    certificate: WebCertificate,
    known: [u8; 32],
}

impl Served {
    fn read(config: &Config) -> anyhow::Result<Self> {
        let (chain, key) = read(config)?;
        let certificate = WebCertificate::new(&chain, &key).context("--web-certificate, --web-key")?;
        Ok(Served { certificate, known: hash(&chain, &key) })
    }
}

/// Opens the listener, which serves what `pages` serves. A certificate that can not be used is no error: the federation needs the
/// server more than people need the pages. The listener stays closed then, and opens once the files are corrected.
///
/// # Errors
/// When something else of the configuration can not be used.
pub(crate) fn open(
    config: Config,
    issuers: Issuers,
    pages: Router,
    stop: &CancellationToken,
) -> anyhow::Result<Web> {
    if let Some(flaw) = config.flaw() {
        anyhow::bail!(flaw);
    }
    let listener = acceptor::bind(config.listen)
        .with_context(|| format!("--web-listen: cannot listen on {}", config.listen))?;
    let address = listener.local_addr()?;
    let opened = Served::read(&config).map(|served| (listener, served));
    let source = Source { url: config.issuer.clone(), authorities: config.authorities.clone() };
    let door = Arc::new(Door { config: config.clone(), issuers, source });
    let router = pages.layer(middleware::from_fn_with_state(door, auth::admit));
    Ok(Web { address, opened, config, router, stop: stop.clone() })
}

impl Web {
    /// Where it listens; `None` while it is closed.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.opened.is_ok().then_some(self.address)
    }

    /// Serves until shutdown, and follows the certificate's files. `closed` is told why nobody can connect, and when that is over.
    pub(crate) async fn serve(self, closed: impl Fn(Option<String>) + Send + Sync) {
        let Web { address, opened, config, router, stop } = self;
        let (listener, served) = match opened {
            Ok(opened) => opened,
            Err(error) => tokio::select! {
                () = stop.cancelled() => return,
                opened = reopen(address, &config, error, &closed) => opened,
            },
        };
        let acceptor = Acceptor {
            listener,
            tls: web_server_config(&served.certificate, &[ALPN_H2, ALPN_HTTP1]),
            // Nobody shows a certificate here, and a whole team may come through one proxy.
            limits: Limits {
                anonymous: 512,
                per_source: 512,
                streams: 64,
                header_list: HEADERS,
                ..Limits::default()
            },
            revocations: Revocations::none(),
            shutdown: stop,
        };
        tokio::select! {
            () = serve_http(acceptor, router) => {}
            () = follow(served, config) => {}
        }
    }
}

/// Opens the listener once its certificate can be used.
async fn reopen(
    address: SocketAddr,
    config: &Config,
    mut error: anyhow::Error,
    closed: &(impl Fn(Option<String>) + Sync),
) -> (TcpListener, Served) {
    loop {
        let why = causes(error.as_ref());
        tracing::error!(error = why, "cannot serve the pages for people who sign in");
        closed(Some(why));
        sleep(LOOK).await;
        match Served::read(config).and_then(|served| Ok((acceptor::bind(address)?, served))) {
            Ok(opened) => {
                tracing::info!(%address, "serves the pages for people who sign in");
                closed(None);
                return opened;
            }
            Err(other) => error = other,
        }
    }
}

fn read(config: &Config) -> anyhow::Result<(Vec<u8>, impl Deref<Target = Vec<u8>> + use<>)> {
    let certificate = file::read(&config.certificate, MAX_FILE).context("--web-certificate")?;
    let key = file::read_private(&config.key, MAX_FILE).context("--web-key")?;
    Ok((certificate, key))
}

/// What tells other files from these, without keeping the key.
fn hash(chain: &[u8], key: &[u8]) -> [u8; 32] {
    sha256(&[sha256(chain), sha256(key)].concat())
}

/// Takes a renewed certificate up. While its files can not be used, the former one is served.
async fn follow(served: Served, config: Config) {
    let Served { certificate, mut known } = served;
    loop {
        sleep(LOOK).await;
        let (chain, key) = match read(&config) {
            Ok(files) => files,
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "cannot read the certificate for browsers");
                continue;
            }
        };
        let found = hash(&chain, &key);
        if found == known {
            continue;
        }
        match certificate.replace(&chain, &key) {
            Ok(()) => tracing::info!(
                not_after = certificate.not_after().map(rfc3339),
                "took up a new certificate for browsers"
            ),
            // Perhaps one of the two files is still the former one.
            Err(error) => {
                tracing::warn!(%error, "cannot use the new certificate for browsers");
                continue;
            }
        }
        known = found;
    }
}

#[cfg(test)]
mod tests;
