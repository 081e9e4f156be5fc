//! The seal of workload tokens: an HMAC that proves, without a lookup, that an agent of this cluster created a token.
//!
//! The seal is only a filter: a correctly sealed token may still be used, expired or unknown. Any client can send tokens,
//! and each lookup in a Secret costs a Kubernetes API request. With the seal, a forged token causes no request.

use data_encoding::HEXLOWER;
use std::fmt;
use zeroize::Zeroizing;

const KEY_DERIVATION_LABEL: &[u8] = b"sealane workload token";
const NONCE_LEN: usize = 32;
const TAG_LEN: usize = 32;

/// The HMAC key for workload tokens. It is derived from the root CA's key, so every agent replica has it.
#[derive(Clone)]
pub(crate) struct TokenSealKey(Zeroizing<[u8; 32]>);

impl fmt::Debug for TokenSealKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal(..)")
    }
}

impl TokenSealKey {
    /// Derives the seal key from a root's key in PEM.
    pub(crate) fn of_key(key: &str) -> Self {
        TokenSealKey(Zeroizing::new(sealane_trust::hmac_sha256(key.as_bytes(), KEY_DERIVATION_LABEL)))
    }

    /// Encodes the key for storage beside the root's key.
    pub(crate) fn to_text(&self) -> String {
        HEXLOWER.encode(self.0.as_slice())
    }

    /// Decodes a stored key.
    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let key: [u8; TAG_LEN] = HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()?;
        Some(TokenSealKey(Zeroizing::new(key)))
    }

    /// A token's secret: the nonce followed by its HMAC.
    pub(crate) fn secret(&self, nonce: [u8; NONCE_LEN]) -> Vec<u8> {
        [nonce, sealane_trust::hmac_sha256(self.0.as_slice(), &nonce)].concat()
    }

    pub(crate) fn verify(&self, secret: &[u8]) -> bool {
        secret.len() == NONCE_LEN + TAG_LEN
            && sealane_trust::verify_hmac_sha256(
                self.0.as_slice(),
                &secret[..NONCE_LEN],
                &secret[NONCE_LEN..],
            )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::ClusterCa;

    #[test]
    fn only_own_clusters_seal_verifies() {
        let seal = |domain: &str| ClusterCa::generate(&domain.parse().unwrap(), None).unwrap().seal();
        let (east, west) = (seal("east.fed"), seal("west.fed"));
        let secret = east.secret([7; 32]);
        assert!(east.verify(&secret) && TokenSealKey::from_text(&east.to_text()).unwrap().verify(&secret));
        assert!(!west.verify(&secret) && TokenSealKey::from_text("00").is_none());
        for bad in [&secret[..32], &secret[..63], &[0; 64], b"", &[&secret[..], &[0]].concat()] {
            assert!(!east.verify(bad), "{bad:?}");
        }
    }
}
