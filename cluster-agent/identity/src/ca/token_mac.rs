//! What shows that a token was made by an agent of this cluster, before anybody is asked about it.
//!
//! It decides nothing: a token whose seal is right may be used up, expired or unknown. But whoever may dial the agent may send
//! it tokens, and each that is looked up in a Secret costs the API server a request; an invented one costs nothing.

use data_encoding::HEXLOWER;
use std::fmt;
use zeroize::Zeroizing;

const PURPOSE: &[u8] = b"sealane workload token";
const NONCE: usize = 32;
const TAG: usize = 32;

/// A key that every replica has, because it is made from that of the cluster's root.
#[derive(Clone)]
pub(crate) struct Seal(Zeroizing<[u8; 32]>);

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal(..)")
    }
}

impl Seal {
    /// That of a root, by its key in PEM.
    pub(crate) fn of_key(key: &str) -> Self {
        Seal(Zeroizing::new(sealane_trust::hmac_sha256(key.as_bytes(), PURPOSE)))
    }

    /// As text, to be kept where the root's key is.
    pub(crate) fn to_text(&self) -> String {
        HEXLOWER.encode(self.0.as_slice())
    }

    /// What was kept.
    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let key: [u8; TAG] = HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()?;
        Some(Seal(Zeroizing::new(key)))
    }

    /// The secret of a token: random bytes, and that they are ours.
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
