//! The seal of workload tokens: an HMAC that proves, without a lookup, that an agent of this cluster created a token.
//!
//! It is only a filter: a correctly sealed token may still be used, expired or unknown. Any client can send tokens, and each
//! lookup in a Secret costs an API request. With the seal, a forged token costs none.

use data_encoding::HEXLOWER;
use std::fmt;
use zeroize::Zeroizing;

const PURPOSE: &[u8] = b"sealane workload token";
const NONCE: usize = 32;
const TAG: usize = 32;

/// The HMAC key. It is derived from the root's key, so every replica has it.
#[derive(Clone)]
pub(crate) struct Seal(Zeroizing<[u8; 32]>);

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal(..)")
    }
}

impl Seal {
    /// Derives the seal key from a root's key in PEM.
    pub(crate) fn of_key(key: &str) -> Self {
        Seal(Zeroizing::new(sealane_trust::hmac_sha256(key.as_bytes(), PURPOSE)))
    }

    /// Encodes the key for storage beside the root's key.
    pub(crate) fn to_text(&self) -> String {
        HEXLOWER.encode(self.0.as_slice())
    }

    /// Decodes a stored key.
    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let key: [u8; TAG] = HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()?;
        Some(Seal(Zeroizing::new(key)))
    }

    /// A token's secret: the nonce followed by its HMAC.
    pub(crate) fn secret(&self, nonce: [u8; NONCE]) -> Vec<u8> {
        [nonce, sealane_trust::hmac_sha256(self.0.as_slice(), &nonce)].concat()
    }

    pub(crate) fn is_on(&self, secret: &[u8]) -> bool {
        secret.len() == NONCE + TAG
            && sealane_trust::is_hmac_sha256(self.0.as_slice(), &secret[..NONCE], &secret[NONCE..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::Ca;

    #[test]
    fn only_a_clusters_own_seal_is_right() {
        let seal = |domain: &str| Ca::make(&domain.parse().unwrap(), None).unwrap().seal();
        let (east, west) = (seal("east.fed"), seal("west.fed"));
        let secret = east.secret([7; 32]);
        assert!(east.is_on(&secret) && Seal::from_text(&east.to_text()).unwrap().is_on(&secret));
        assert!(!west.is_on(&secret) && Seal::from_text("00").is_none());
        for bad in [&secret[..32], &secret[..63], &[0; 64], b"", &[&secret[..], &[0]].concat()] {
            assert!(!east.is_on(bad), "{bad:?}");
        }
    }
}
