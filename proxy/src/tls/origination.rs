//! TLS origination at an exit. The client certificate comes from the gateway's own files, so it never passes through an agent.

use super::backend::{BackendProtocol, BackendTlsClient, BackendTlsError};
use super::public::{PublicTlsError, certified_key};
use rustls::ClientConfig;
use rustls::sign::CertifiedKey;
use sealane_core::name::ServiceKey;
use sealane_ingress::config::{BackendRoots, BackendTls};
use sealane_proto::agent::v1 as wire;
use sealane_runtime::file::{self, FileError};
use sealane_trust::web_certificate::{self, WebCertificateError};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a client certificate is used before its files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Why an exit cannot originate TLS.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OriginationError {
    #[error(
        "the gateway has no client certificates: set --exit-certificates (the chart value gateway.exitCertificates)"
    )]
    NoDirectory,
    #[error("the client certificate cannot be read: {0}")]
    File(#[from] FileError),
    #[error("the client certificate is invalid: {0}")]
    Certificate(#[from] WebCertificateError),
    #[error("the client certificate's key is invalid: {0}")]
    Key(#[from] PublicTlsError),
    #[error("spec.tls of the ForeignService: {0}")]
    Settings(#[from] BackendTlsError),
}

/// The TLS client of one exit.
#[derive(Debug)]
pub(crate) struct TlsOriginator {
    /// It has no alternative names, so a host's certificate must have the dialled name.
    settings: BackendTls,
    is_http2: bool,
    loaded: Mutex<Option<(Instant, Arc<BackendTlsClient>)>>,
}

impl PartialEq for TlsOriginator {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings && self.is_http2 == other.is_http2
    }
}

impl Eq for TlsOriginator {}

impl TlsOriginator {
    pub(crate) fn new(message: wire::ExitTls, service: &ServiceKey, is_http2: bool) -> Self {
        let settings = BackendTls {
            policy: service.to_string(),
            hostname: String::new(),
            roots: message.roots.map_or(BackendRoots::System, BackendRoots::Given),
            dns_names: Vec::new(),
            uris: Vec::new(),
            // The exit's own name selects the files, so no namespace can present the certificate of another.
            client_certificate: message.client_certificate.then(|| service.to_string()),
        };
        TlsOriginator { settings, is_http2, loaded: Mutex::default() }
    }

    /// The configuration for a new connection. `certificates` is the directory of `--exit-certificates`.
    pub(crate) async fn config(
        &self,
        certificates: Option<&Path>,
    ) -> Result<Arc<ClientConfig>, OriginationError> {
        let protocol = if self.is_http2 { BackendProtocol::Http2 } else { BackendProtocol::Opaque };
        let client = self.client(certificates)?;
        Ok(client.config(protocol).await?)
    }

    fn client(&self, certificates: Option<&Path>) -> Result<Arc<BackendTlsClient>, OriginationError> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, client)) = loaded.as_ref().filter(|(at, _)| at.elapsed() < RELOAD_INTERVAL) {
            return Ok(Arc::clone(client));
        }
        let read = |name| read_certificate(&certificates.ok_or(OriginationError::NoDirectory)?.join(name));
        let certificate = self.settings.client_certificate.as_ref().map(read).transpose()?;
        let client = Arc::new(BackendTlsClient::new(self.settings.clone(), certificate));
        *loaded = Some((Instant::now(), Arc::clone(&client)));
        Ok(client)
    }
}

fn read_certificate(directory: &Path) -> Result<Arc<CertifiedKey>, OriginationError> {
    let chain = file::read(&directory.join("tls.crt"), MAX_FILE_BYTES)?;
    let key = file::read_projected(&directory.join("tls.key"), MAX_FILE_BYTES)?;
    let parsed = web_certificate::CertifiedKey::from_pem(&chain, &key)?;
    Ok(certified_key(&parsed.chain, &parsed.key)?)
}
