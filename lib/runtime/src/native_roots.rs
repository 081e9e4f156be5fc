//! The root certificates of the operating system.

use crate::file;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sealane_core::text::encoding;
use sealane_trust::pem::decode;
use sealane_trust::tls::web_client;

/// The maximum size of a CA bundle. The bundles of Linux distributions are about 250 KiB.
const MAX_CA_BUNDLE: u64 = 16 * 1024 * 1024;

/// Loads the system's root certificates. If there are none, [`web_client`] reports it.
pub async fn load_system_roots() -> Vec<CertificateDer<'static>> {
    let read = tokio::task::spawn_blocking(system_roots);
    let found = read.await.unwrap_or_default();
    // Skip the certificates in the system's trust store that rustls cannot use.
    found.into_iter().filter(|root| web_client(std::slice::from_ref(root)).is_ok()).collect()
}

/// The system's root certificates. `rustls_native_certs` skips certificates after a byte-order mark, so `SSL_CERT_FILE` is
/// decoded here.
fn system_roots() -> Vec<CertificateDer<'static>> {
    let mut roots = rustls_native_certs::load_native_certs().certs;
    let file =
        std::env::var_os("SSL_CERT_FILE").and_then(|path| file::read(path.as_ref(), MAX_CA_BUNDLE).ok());
    if let Some(bytes) = file.filter(|bytes| !encoding::is_plain_utf8(bytes)) {
        roots.extend(CertificateDer::pem_slice_iter(&decode(&bytes)).flatten());
    }
    roots
}
