//! The certificates of both ends, on disk: P-256, leaf and root, SPIFFE IDs, as Sealane's.

use anyhow::Result;
use sealane_core::name::TrustDomain;
use sealane_runtime::key_file;
use sealane_trust::clock;
use sealane_trust::issue::{Authority, Leaf, Validity};
use sealane_trust::key::PrivateKey;
use std::path::Path;
use std::time::Duration;

/// The name that is asked for, as long as one of Sealane's.
pub(super) const SERVER_NAME: &str = "p80.echo.shop.west.sealane.internal";
const TRUST_DOMAIN: &str = "west.bench.local";
/// For how long they are valid: longer than any run.
const LIFE: Duration = Duration::from_secs(24 * 3600);

/// One end of a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct End {
    /// The name of its files, without their endings.
    pub(super) file: &'static str,
    /// Its SPIFFE ID.
    pub(super) id: &'static str,
}

/// Who opens it.
pub(super) const CALLER: End = End { file: "caller", id: "spiffe://west.bench.local/ns/shop/sa/client" };
/// Who answers.
pub(super) const CALLED: End = End { file: "called", id: "spiffe://west.bench.local/ns/shop/sa/echo" };
/// The file of the root certificate that both trust.
pub(super) const ROOT: &str = "root.pem";

/// Writes the files of both ends into a directory.
pub(crate) fn write(directory: &Path) -> Result<()> {
    let validity = Validity::starting(clock::now(), LIFE);
    let root = Authority::root(&TrustDomain::parse(TRUST_DOMAIN)?, "bench", validity)?;
    for End { file, id } in [CALLER, CALLED] {
        let key = PrivateKey::generate()?;
        // For a product that cannot check SPIFFE IDs.
        let dns_sans = vec![SERVER_NAME.parse()?];
        let leaf = Leaf { spiffe_id: id.parse()?, cluster_id: None, validity, dns_sans };
        let issued = root.issue(key.public(), &leaf)?;
        std::fs::write(directory.join(format!("{file}.pem")), issued.chain_pem())?;
        // HAProxy looks for a key under this name.
        key_file::write(&directory.join(format!("{file}.pem.key")), &key)?;
    }
    std::fs::write(directory.join(ROOT), root.chain_pem())?;
    Ok(())
}
