//! Admissions, which let clusters join with tokens from their own issuer.

use super::{Hash, NamespaceGrant};
use crate::name::{ClusterName, IssuerName, Subject, TrustDomain};
use crate::time::Millis;
use std::collections::BTreeMap;

/// Maximum number of keys per issuer.
pub const MAX_KEYS: usize = 32;
/// Maximum size of one key, enough for 8192-bit RSA.
pub const MAX_KEY_BYTES: usize = 1_100;
/// Maximum length of a key id (`kid`).
pub const MAX_KID: usize = 256;
/// Maximum number of CA certificates for verifying an issuer.
pub const MAX_AUTHORITIES: usize = 8;
/// Maximum size of one CA certificate.
pub const MAX_AUTHORITY_BYTES: usize = 8 * 1024;
/// Allowed clock skew between issuers and servers.
pub const TOKEN_CLOCK_SKEW_WINDOW_MS: u64 = 60_000;

/// A cluster's lasting permission to join with tokens of its own issuer, initially and whenever it loses its credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    /// The name of the admitted cluster.
    pub cluster: ClusterName,
    /// The trust domain that the cluster gets on joining. An existing member keeps its own.
    pub trust_domain: TrustDomain,
    /// The export grant that applies on joining.
    pub exports: NamespaceGrant,
    /// The import grant that applies on joining.
    pub imports: NamespaceGrant,
    /// The identity grant that applies on joining.
    pub identities: NamespaceGrant,
    /// Whether the cluster joins drained.
    pub drained: bool,
    /// The issuer that must sign the tokens.
    pub issuer: TokenIssuer,
    /// The subject (`sub` claim) that the cluster's tokens must have.
    pub subject: Subject,
    /// The log index of the admission's last update. A token verified against an older version of the admission is refused.
    pub put: u64,
    /// Used, unexpired tokens, by the hash of their signed content.
    pub used: BTreeMap<Hash, UsedToken>,
    /// When the cluster last joined through this admission.
    pub last_joined: Option<Millis>,
    /// Whether an Admission object in the servers' cluster declares this admission, which then ends with the object.
    pub declared: bool,
}

/// Records that an issuer token was used to join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UsedToken {
    /// The SHA-256 hash of the CSR's public key. Only this key may retry with the token.
    pub key: Hash,
    /// The token's expiry.
    pub expires: Millis,
}

/// A token issuer and how its signatures are verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenIssuer {
    /// An issuer with static public keys.
    Keys {
        /// The required `iss` claim. `None` accepts any.
        name: Option<IssuerName>,
        /// The issuer's public keys.
        keys: Vec<IssuerKey>,
    },
    /// An OpenID provider, whose keys the servers fetch.
    Discovery {
        /// The provider's https URL, which tokens name as their issuer.
        url: IssuerName,
        /// The only CA certificates (DER) trusted for the issuer. If empty, the servers' system roots are used.
        authorities: Vec<Vec<u8>>,
    },
}

/// A public key of an issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuerKey {
    /// The key id (`kid`) by which a JWT refers to this key.
    pub kid: Option<String>,
    /// The signature algorithm.
    pub algorithm: SignatureAlgorithm,
    /// The encoded public key. For RSA, the `RSAPublicKey` of RFC 8017 in DER. For ECDSA, the uncompressed point.
    pub key: Vec<u8>,
}

/// A JWT signature algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SignatureAlgorithm {
    /// RSASSA-PKCS1-v1_5 with SHA-256.
    Rs256,
    /// ECDSA with P-256 and SHA-256.
    Es256,
    /// ECDSA with P-384 and SHA-384.
    Es384,
}

impl TokenIssuer {
    /// The required `iss` claim.
    #[must_use]
    pub fn name(&self) -> Option<&IssuerName> {
        match self {
            TokenIssuer::Keys { name, .. } => name.as_ref(),
            TokenIssuer::Discovery { url, .. } => Some(url),
        }
    }

    /// Why the token issuer's keys, URL or CA certificates are invalid. `None` if they are valid.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        match self {
            TokenIssuer::Keys { keys, .. } => keys_error(keys),
            TokenIssuer::Discovery { url, authorities } => {
                url_error(url.as_str()).or_else(|| authorities_error(authorities))
            }
        }
    }
}

fn keys_error(keys: &[IssuerKey]) -> Option<String> {
    if keys.is_empty() || keys.len() > MAX_KEYS {
        return Some(format!("an issuer must have 1 to {MAX_KEYS} keys; this one has {}", keys.len()));
    }
    let bad = |k: &&IssuerKey| {
        k.key.is_empty()
            || k.key.len() > MAX_KEY_BYTES
            || k.kid.as_ref().is_some_and(|kid| kid.is_empty() || kid.len() > MAX_KID)
    };
    keys.iter().find(bad).map(|_| {
        format!(
            "an issuer key must have 1 to {MAX_KEY_BYTES} bytes, and its ID (`kid`), if any, 1 to {MAX_KID} bytes"
        )
    })
}

fn url_error(url: &str) -> Option<String> {
    let host = url.strip_prefix("https://").map(|rest| rest.split('/').next().unwrap_or_default());
    let valid = host.is_some_and(|host| !host.is_empty() && !host.contains('@'));
    if valid && !url.contains(['?', '#', '\\']) {
        return None;
    }
    Some(format!(
        "the issuer {url:?} must be an https URL without user, query and fragment, so that the servers can fetch its keys"
    ))
}

fn authorities_error(authorities: &[Vec<u8>]) -> Option<String> {
    let valid = authorities.len() <= MAX_AUTHORITIES
        && authorities.iter().all(|a| !a.is_empty() && a.len() <= MAX_AUTHORITY_BYTES);
    (!valid).then(|| {
        format!(
            "an issuer can have at most {MAX_AUTHORITIES} certificate authorities, each of 1 to {MAX_AUTHORITY_BYTES} \
             bytes"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_fetched_from_an_https_url_only() {
        let at = |url: &str| {
            TokenIssuer::Discovery { url: url.parse().unwrap(), authorities: Vec::new() }.validation_error()
        };
        assert_eq!(at("https://kubernetes.default.svc"), None);
        assert_eq!(at("https://oidc.example/id/1:2"), None);
        for bad in
            ["http://a.example", "https://", "https:///x", "https://a@b.example", "https://a.example?x", "a"]
        {
            assert!(at(bad).is_some(), "{bad}");
        }
        let many =
            TokenIssuer::Discovery { url: "https://a".parse().unwrap(), authorities: vec![vec![1]; 9] };
        assert!(many.validation_error().is_some());
    }

    #[test]
    fn given_keys_are_bounded() {
        let key = |kid: Option<&str>, length| IssuerKey {
            kid: kid.map(str::to_owned),
            algorithm: SignatureAlgorithm::Es256,
            key: vec![4; length],
        };
        let of = |keys| TokenIssuer::Keys { name: None, keys }.validation_error();
        assert_eq!(of(vec![key(Some("a"), 65), key(None, 65)]), None);
        for bad in [
            vec![],
            vec![key(None, 65); 33],
            vec![key(Some(""), 65)],
            vec![key(None, 0)],
            vec![key(None, 1_101)],
        ] {
            assert!(of(bad).is_some());
        }
    }
}
