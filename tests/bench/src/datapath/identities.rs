//! Writes the certificates of both TLS peers to disk. Like Sealane's, they use P-256, a leaf and a root, and SPIFFE IDs.

use anyhow::Result;
use sealane_core::name::TrustDomain;
use sealane_runtime::key_file;
use sealane_trust::clock;
use sealane_trust::issue::{CertificateAuthority, LeafParams, Validity};
use sealane_trust::key::PrivateKey;
use std::path::Path;
use std::time::Duration;

/// The SNI name that the compared proxies use. It is as long as Sealane's.
pub(super) const SERVER_NAME: &str = "p80.echo.shop.west.sealane.internal";
const TRUST_DOMAIN: &str = "west.bench.local";
/// The lifetime of the benchmark's certificates: longer than any run.
const CERTIFICATE_TTL: Duration = Duration::from_secs(24 * 3600);

/// The identity of one side of a TLS connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct TlsPeerFiles {
    /// The base name of the peer's certificate and key files.
    pub(super) file: &'static str,
    /// The peer's SPIFFE ID.
    pub(super) id: &'static str,
}

/// The TLS client.
pub(super) const CALLER: TlsPeerFiles =
    TlsPeerFiles { file: "caller", id: "spiffe://west.bench.local/ns/shop/sa/client" };
/// The TLS server.
pub(super) const CALLED: TlsPeerFiles =
    TlsPeerFiles { file: "called", id: "spiffe://west.bench.local/ns/shop/sa/echo" };
/// The file name of the root certificate that both peers trust.
pub(super) const ROOT_CERT_FILE: &str = "root.pem";

/// Writes the certificates and keys of both peers into a directory.
pub(crate) fn write(directory: &Path) -> Result<()> {
    let validity = Validity::starting(clock::now(), CERTIFICATE_TTL);
    let root = CertificateAuthority::root(&TrustDomain::parse(TRUST_DOMAIN)?, "bench", validity)?;
    for TlsPeerFiles { file, id } in [CALLER, CALLED] {
        let key = PrivateKey::generate()?;
        // A DNS SAN, for products that cannot check SPIFFE IDs.
        let dns_sans = vec![SERVER_NAME.parse()?];
        let leaf = LeafParams { spiffe_id: id.parse()?, cluster_id: None, validity, dns_sans };
        let issued = root.issue(key.public(), &leaf)?;
        std::fs::write(directory.join(format!("{file}.pem")), issued.chain_pem())?;
        // HAProxy looks for the private key under the certificate's file name plus `.key`.
        key_file::write(&directory.join(format!("{file}.pem.key")), &key)?;
    }
    std::fs::write(directory.join(ROOT_CERT_FILE), root.chain_pem())?;
    Ok(())
}
