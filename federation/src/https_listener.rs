//! An HTTPS listener with a certificate from the operator's files, which it reloads.
//!
//! Invariant: an unusable certificate never stops the server. The listener stays closed until the files are corrected.

use anyhow::Context;
use axum::Router;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_runtime::acceptor::{self, AcceptorLimits, BoundedAcceptor};
use sealane_runtime::error_text::error_chain;
use sealane_runtime::file;
use sealane_runtime::grpc::serve_http;
use sealane_trust::clock::rfc3339;
use sealane_trust::sha256;
use sealane_trust::tls::{ALPN_H2, ALPN_HTTP1, WebCertificate, web_server_config};
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The maximum size of a certificate or key file.
const MAX_PEM_FILE_BYTES: u64 = 256 * 1024;
/// How often the certificate's files are checked for changes. Polling is needed because a renewal sends no notification.
pub(crate) const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The files of a certificate chain and its key.
#[derive(Debug)]
pub(crate) struct CertificateFiles {
    /// The start of the listener's flags, for messages.
    pub(crate) flag_prefix: &'static str,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// The listener, before it starts serving.
#[derive(Debug)]
pub(crate) struct HttpsListener {
    address: SocketAddr,
    /// The bound socket and loaded certificate, or the error if the certificate is unusable.
    opened: anyhow::Result<(TcpListener, LoadedCertificate)>,
    files: CertificateFiles,
    router: Router,
    limits: AcceptorLimits,
    stop: CancellationToken,
}

/// The served certificate, and the hash of its files when they were last read.
#[derive(Debug)]
struct LoadedCertificate {
    certificate: WebCertificate,
    files_hash: [u8; 32],
}

impl LoadedCertificate {
    fn read(files: &CertificateFiles) -> anyhow::Result<Self> {
        let (chain, key) = read(files)?;
        let certificate = WebCertificate::new(&chain, &key)
            .with_context(|| format!("{0}-certificate, {0}-key", files.flag_prefix))?;
        Ok(LoadedCertificate { certificate, files_hash: hash(&chain, &key) })
    }
}

impl HttpsListener {
    /// Binds the address, and reads the certificate.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub(crate) fn open(
        listen: SocketAddr,
        files: CertificateFiles,
        (router, limits): (Router, AcceptorLimits),
        stop: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let listener = acceptor::bind(listen)
            .with_context(|| format!("{}-listen: cannot listen on {listen}", files.flag_prefix))?;
        let address = listener.local_addr()?;
        let opened = LoadedCertificate::read(&files).map(|served| (listener, served));
        Ok(HttpsListener { address, opened, files, router, limits, stop: stop.clone() })
    }

    /// The listen address; `None` while the listener is closed.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.opened.is_ok().then_some(self.address)
    }

    /// Serves until shutdown and reloads the certificate when its files change. Calls `closed` with the reason while the
    /// listener is closed, and with `None` once it opens.
    pub(crate) async fn serve(self, closed: impl Fn(Option<String>) + Send + Sync) {
        let HttpsListener { address, opened, files, router, limits, stop } = self;
        let (listener, served) = match opened {
            Ok(opened) => opened,
            Err(error) => tokio::select! {
                () = stop.cancelled() => return,
                opened = reopen(address, &files, error, &closed) => opened,
            },
        };
        let tls = web_server_config(&served.certificate, &[ALPN_H2, ALPN_HTTP1]);
        let acceptor =
            BoundedAcceptor { listener, tls, limits, revocations: Revocations::none(), shutdown: stop };
        tokio::select! {
            () = serve_http(acceptor, router) => {}
            () = reload_certificate_loop(served, files) => {}
        }
    }
}

/// Retries until the certificate is usable, then opens the listener.
async fn reopen(
    address: SocketAddr,
    files: &CertificateFiles,
    mut error: anyhow::Error,
    closed: &(impl Fn(Option<String>) + Sync),
) -> (TcpListener, LoadedCertificate) {
    loop {
        let why = error_chain(error.as_ref());
        tracing::error!(error = why, %address, "cannot open the HTTPS listener");
        closed(Some(why));
        sleep(CERTIFICATE_POLL_INTERVAL).await;
        match LoadedCertificate::read(files).and_then(|served| Ok((acceptor::bind(address)?, served))) {
            Ok(opened) => {
                tracing::info!(%address, "HTTPS listener opened");
                closed(None);
                return opened;
            }
            Err(other) => error = other,
        }
    }
}

fn read(files: &CertificateFiles) -> anyhow::Result<(Vec<u8>, impl Deref<Target = Vec<u8>> + use<>)> {
    let certificate = file::read(&files.certificate, MAX_PEM_FILE_BYTES)
        .with_context(|| format!("{}-certificate", files.flag_prefix))?;
    let key = file::read_private(&files.key, MAX_PEM_FILE_BYTES)
        .with_context(|| format!("{}-key", files.flag_prefix))?;
    Ok((certificate, key))
}

/// Hashes the certificate and key to detect changes without keeping the key.
fn hash(chain: &[u8], key: &[u8]) -> [u8; 32] {
    sha256(&[sha256(chain), sha256(key)].concat())
}

/// Polls the certificate files and loads a renewed certificate. While the files are unusable, the previous certificate is
/// served.
async fn reload_certificate_loop(served: LoadedCertificate, files: CertificateFiles) {
    let LoadedCertificate { certificate, mut files_hash } = served;
    loop {
        sleep(CERTIFICATE_POLL_INTERVAL).await;
        let (chain, key) = match read(&files) {
            Ok(read) => read,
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
