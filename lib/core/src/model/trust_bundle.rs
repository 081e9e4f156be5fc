//! The trust bundle data type. The crate `sealane-trust` does the verification.

use crate::name::TrustDomain;

/// The roots of one trust domain (SPIFFE Trust Domain and Bundle, section 4).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bundle {
    /// The trust domain of these roots. It must be the one bound to the publishing cluster.
    pub trust_domain: TrustDomain,
    /// The bundle's sequence number, incremented on every change of the roots. A bundle with a lower number is refused.
    pub sequence: u64,
    /// How often to poll for a newer bundle, in seconds.
    pub refresh_hint_s: u32,
    /// The root certificates: 1 to 8 in DER, each at most 8 KiB.
    pub roots: Vec<Vec<u8>>,
}
