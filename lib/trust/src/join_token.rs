//! Join tokens, and server verification for a client that has only a token.
//!
//! The format is `sealane-join-v1.` followed by unpadded base64url of: kind (1 byte: 1 cluster, 2 server), federation id
//! (16), secret (32), root hash (32), endpoint count (1), each endpoint as length (1) and text, and a checksum: the first 4
//! bytes of the SHA-256 of all preceding bytes. The checksum detects a truncated copy.

use crate::bundle::{Bundle, RootHash};
use crate::svid;
use crate::tls::PeerPolicy;
use crate::verify::{CertificateUsage, ExpiryPolicy, MAX_CHAIN, VerifiedSvid, VerifyError, verify_chain};
use arc_swap::ArcSwapOption;
use data_encoding::BASE64URL_NOPAD;
use rustls_pki_types::CertificateDer;
use sealane_core::identity::{FederationId, Principal};
use sealane_core::time::Millis;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use zeroize::{Zeroize, Zeroizing};

const JOIN_TOKEN_PREFIX: &str = "sealane-join-v1.";

/// The maximum number of server addresses in a join token.
pub const MAX_ENDPOINTS: usize = 16;

/// The maximum length of a join token's text, in bytes.
const MAX_TOKEN_BYTES: usize = 8 * 1024;

/// The kind of member that a token admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// A join token for a cluster's agent.
    Cluster,
    /// A join token for a federation server.
    Server,
}

/// Why a join token is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinTokenError {
    /// The text lacks the join token prefix `sealane-join-v1.`.
    #[error("this is not a join token: join tokens begin with sealane-join-v1.")]
    NotAToken,
    /// The token is mistyped, truncated or has trailing data.
    #[error("the join token is damaged or incomplete: copy all of it again")]
    Damaged,
    /// The token has no endpoints, too many, or one that is not HOST:PORT of at most 255 bytes.
    #[error("a join token must have 1 to 16 server addresses, each written HOST:PORT with at most 255 bytes")]
    BadEndpoints,
    /// The random source failed while generating the secret.
    #[error(transparent)]
    Random(#[from] crate::RandomError),
}

/// A join token: the federation's addresses, its pinned root, and a single-use secret.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The ID of the federation to join.
    pub federation: FederationId,
    /// The kind of member that the token admits.
    pub kind: TokenKind,
    /// The hash of the root that the servers' certificates must chain to.
    pub root_hash: RootHash,
    /// The servers' addresses, as HOST:PORT.
    pub endpoints: Vec<String>,
    secret: [u8; 32],
}

impl JoinToken {
    /// Creates a join token with a new secret.
    ///
    /// # Errors
    /// Fails if the endpoints are missing, too many or invalid, or the OS provides no random bytes.
    pub fn new(
        federation: FederationId,
        kind: TokenKind,
        root_hash: RootHash,
        endpoints: Vec<String>,
    ) -> Result<Self, JoinTokenError> {
        check_endpoints(&endpoints)?;
        Ok(JoinToken { federation, kind, root_hash, endpoints, secret: crate::random()? })
    }

    /// The token's secret. Send it only to a verified server.
    #[must_use]
    pub fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    /// The SHA-256 hash of the secret. Servers store only this hash.
    #[must_use]
    pub fn secret_hash(&self) -> [u8; 32] {
        crate::sha256(&self.secret)
    }

    /// The token as text. It is a secret: for a file of mode 0600 or standard input, never for a command line.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_TOKEN_BYTES));
        bytes.push(match self.kind {
            TokenKind::Cluster => 1,
            TokenKind::Server => 2,
        });
        bytes.extend_from_slice(&self.federation.0);
        bytes.extend_from_slice(&self.secret);
        bytes.extend_from_slice(&self.root_hash.0);
        bytes.push(u8::try_from(self.endpoints.len()).unwrap_or(u8::MAX));
        for endpoint in &self.endpoints {
            bytes.push(u8::try_from(endpoint.len()).unwrap_or(u8::MAX));
            bytes.extend_from_slice(endpoint.as_bytes());
        }
        let check = crate::sha256(&bytes);
        bytes.extend_from_slice(&check[..4]);
        let mut text = Zeroizing::new(String::with_capacity(MAX_TOKEN_BYTES));
        text.push_str(JOIN_TOKEN_PREFIX);
        BASE64URL_NOPAD.encode_append(&bytes, &mut text);
        text
    }

    /// Parses a token, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// Fails if the text is not a complete token.
    pub fn parse(text: &str) -> Result<Self, JoinTokenError> {
        let body = text.trim().strip_prefix(JOIN_TOKEN_PREFIX).ok_or(JoinTokenError::NotAToken)?;
        if body.len() > MAX_TOKEN_BYTES {
            return Err(JoinTokenError::Damaged);
        }
        let bytes = BASE64URL_NOPAD.decode(body.as_bytes()).map_err(|_| JoinTokenError::Damaged)?;
        let bytes = Zeroizing::new(bytes);
        let (body, check) = bytes.split_last_chunk::<4>().ok_or(JoinTokenError::Damaged)?;
        if crate::sha256(body)[..4] != *check {
            return Err(JoinTokenError::Damaged);
        }
        parse_body(body).ok_or(JoinTokenError::Damaged)
    }
}

fn parse_body(bytes: &[u8]) -> Option<JoinToken> {
    let (kind, rest) = bytes.split_first()?;
    let kind = match kind {
        1 => TokenKind::Cluster,
        2 => TokenKind::Server,
        _ => return None,
    };
    let (federation, rest) = rest.split_first_chunk::<16>()?;
    let (secret, rest) = rest.split_first_chunk::<32>()?;
    let (root_hash, rest) = rest.split_first_chunk::<32>()?;
    let (count, mut rest) = rest.split_first()?;
    let mut endpoints = Vec::new();
    for _ in 0..*count {
        let (length, tail) = rest.split_first()?;
        let (endpoint, tail) = tail.split_at_checked(usize::from(*length))?;
        endpoints.push(std::str::from_utf8(endpoint).ok()?.to_owned());
        rest = tail;
    }
    check_endpoints(&endpoints).ok()?;
    rest.is_empty().then_some(JoinToken {
        federation: FederationId(*federation),
        kind,
        root_hash: RootHash(*root_hash),
        endpoints,
        secret: *secret,
    })
}

fn check_endpoints(endpoints: &[String]) -> Result<(), JoinTokenError> {
    let good = |e: &String| {
        e.len() <= 255
            && e.bytes().all(|b| b.is_ascii_graphic())
            && e.rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|p| p > 0))
    };
    if endpoints.is_empty() || endpoints.len() > MAX_ENDPOINTS || !endpoints.iter().all(good) {
        return Err(JoinTokenError::BadEndpoints);
    }
    Ok(())
}

impl FromStr for JoinToken {
    type Err = JoinTokenError;
    fn from_str(s: &str) -> Result<Self, JoinTokenError> {
        JoinToken::parse(s)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("federation", &self.federation)
            .field("kind", &self.kind)
            .field("root_hash", &self.root_hash)
            .field("endpoints", &self.endpoints)
            .field("secret", &"[secret]")
            .finish()
    }
}

impl Drop for JoinToken {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

/// A peer policy that accepts a federation server based only on the hash of its root certificate.
///
/// The presented certificate with the pinned hash becomes the only trust anchor, for the trust domain that it names. The
/// leaf must chain to that root and have a federation server's identity: merely including the root proves nothing. Servers
/// send their root in the chain for this purpose.
pub struct PinnedRoot {
    pin: RootHash,
    /// The roots that the pinned root must replace; `None` for a client that has no roots yet.
    replaced: Option<Bundle>,
    found: ArcSwapOption<Bundle>,
}

impl PinnedRoot {
    /// Creates a policy that pins the given root hash.
    #[must_use]
    pub fn new(pin: RootHash) -> Self {
        PinnedRoot { pin, replaced: None, found: ArcSwapOption::empty() }
    }

    /// Creates a policy that accepts the pinned root only if it is newer than all roots of `replaced`, and the server's
    /// chain has none of them. The hash authenticates the root's sequence number, so a stolen older key cannot pass.
    #[must_use]
    pub fn replacing(pin: RootHash, replaced: Bundle) -> Self {
        PinnedRoot { pin, replaced: Some(replaced), found: ArcSwapOption::empty() }
    }

    /// The bundle of the pinned root, available once a server has been verified.
    #[must_use]
    pub fn bundle(&self) -> Option<Bundle> {
        self.found.load_full().map(|b| Bundle::clone(&b))
    }

    fn pinned(&self, chain: &[CertificateDer<'_>]) -> Result<Bundle, VerifyError> {
        if chain.len() > MAX_CHAIN {
            return Err(VerifyError::TooLarge);
        }
        let root = chain.iter().find(|c| RootHash::of(c) == self.pin).ok_or(VerifyError::PinNotFound)?;
        // The first root has no sequence number, and `None` is less than any number.
        let replaces = |old: &CertificateDer<'static>| {
            svid::sequence(old) < svid::sequence(root) && chain.iter().all(|c| c.as_ref() != old.as_ref())
        };
        if self.replaced.as_ref().is_some_and(|bundle| !bundle.roots().iter().all(replaces)) {
            return Err(VerifyError::PinNotAReplacement);
        }
        let parsed = svid::x509(root).map_err(|_| VerifyError::BadPin)?;
        let domain = svid::signing_domain(&parsed).ok_or(VerifyError::BadPin)?;
        Bundle::new(domain, vec![root.clone().into_owned()]).map_err(|_| VerifyError::BadPin)
    }
}

impl fmt::Debug for PinnedRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PinnedRoot").field(&self.pin).finish()
    }
}

impl PeerPolicy for PinnedRoot {
    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        now: Millis,
        usage: CertificateUsage,
    ) -> Result<VerifiedSvid, VerifyError> {
        let bundle = self.pinned(chain)?;
        let verified = verify_chain(&bundle, chain, now, usage, ExpiryPolicy::Strict)?;
        match verified.spiffe_id.principal(bundle.trust_domain()) {
            Some(Principal::Server(_)) => {
                self.found.store(Some(Arc::new(bundle)));
                Ok(verified)
            }
            _ => Err(VerifyError::WrongIdentity(verified.spiffe_id.clone())),
        }
    }
}

#[cfg(test)]
mod tests;
