//! The root certificates that agents generate, and when they are due for renewal.
//!
//! Invariant: every version has given its roots the same name. So the certificate alone tells agents and servers whether an
//! agent generated it or a user supplied it.

use crate::issue::{CertificateAuthority, IssueError, Validity};
use crate::svid;
use rustls_pki_types::CertificateDer;
use sealane_core::name::TrustDomain;
use sealane_core::time::Millis;

/// Generates a cluster's root for the trust bundle with this sequence number.
///
/// # Errors
/// Fails if the validity is invalid or the OS provides no random bytes.
pub fn generate(
    domain: &TrustDomain,
    validity: Validity,
    sequence: u64,
) -> Result<CertificateAuthority, IssueError> {
    CertificateAuthority::numbered_root(domain, &common_name(domain), validity, sequence)
}

/// The time at which a third of a generated root's lifetime remains; `None` for a CA that a user supplied.
#[must_use]
pub fn renewal_time(root: &CertificateDer<'_>) -> Option<Millis> {
    let parsed = svid::x509(root).ok()?;
    let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
    let is_generated = name == common_name(&svid::signing_domain(&parsed)?)
        && parsed.issuer().as_raw() == parsed.subject().as_raw();
    let Validity { not_before, not_after } = Validity::of(root)?;
    is_generated.then(|| Millis(not_after.0 - not_after.since(not_before) / 3))
}

fn common_name(domain: &TrustDomain) -> String {
    format!("Sealane root of {domain}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::PrivateKey;

    #[test]
    fn only_generated_roots_have_a_renewal_time() {
        let east = TrustDomain::parse("east.fed").unwrap();
        let validity = Validity { not_before: Millis(10_000), not_after: Millis(100_000) };
        let name = "Sealane root of east.fed";
        let unnumbered = CertificateAuthority::root(&east, name, validity).unwrap();
        let company = CertificateAuthority::root(&east, "Company", validity).unwrap();
        let namesake = company.intermediate(PrivateKey::generate().unwrap(), name, validity).unwrap();
        let times = [generate(&east, validity, 7).unwrap(), unnumbered, company, namesake]
            .map(|ca| renewal_time(&ca.chain()[0]));
        assert_eq!(times, [Some(Millis(70_000)), Some(Millis(70_000)), None, None]);
    }
}
