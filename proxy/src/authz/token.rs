//! Checks the bearer token of a request against access rules.
//!
//! A cached token is checked without waiting. Any other needs a signature verification, which costs more CPU than a whole request.
//! Verifications therefore wait in one queue for each caller, and each lets the other tasks run first. A flood of bad tokens then
//! delays only the new tokens of its own caller, and no valid token is refused because of it.

mod cache;

use crate::config::key_sets::KeyStore;
use cache::{CachedToken, TokenCache};
use sealane_core::time::Millis;
use sealane_http::PeerBucket;
use sealane_jwt::{Token, bearer_token};
use sealane_route::access::{TokenError, TokenRule};
use std::sync::{Arc, OnceLock};
use tokio::sync::Mutex;

/// The token cache and the verification queues of a proxy.
#[derive(Debug, Default)]
pub(crate) struct TokenVerifier {
    cache: TokenCache,
    /// One for each [`PeerBucket`]. A proxy without token rules never allocates them.
    queues: OnceLock<Box<[Mutex<()>]>>,
}

/// The token of one request, and the results of its verifications so far.
#[derive(Debug, Clone)]
pub(crate) struct RequestToken {
    token: Result<Arc<CachedToken>, TokenError>,
    received: Millis,
    /// The results by key set, for those that the cache did not answer.
    verified: Vec<(String, Result<(), TokenError>)>,
    /// A key set against which [`TokenVerifier::verify`] must run before the request can be decided.
    unverified: Option<String>,
}

impl TokenVerifier {
    /// Reads the token of an `Authorization` header.
    pub(crate) fn read(&self, authorization: &[u8], now: Millis) -> RequestToken {
        let parse = |text| Token::parse(text).map(CachedToken::new);
        let token =
            bearer_token(authorization).and_then(|text| self.cache.get(text).map_or_else(|| parse(text), Ok));
        RequestToken { token, received: now, verified: Vec::new(), unverified: None }
    }

    /// Runs the verification that a token needs. A token with an unknown key first waits for a refresh of the key set.
    pub(crate) async fn verify(
        &self,
        mut request: RequestToken,
        store: &KeyStore,
        caller: PeerBucket,
    ) -> RequestToken {
        let (Some(id), Ok(token)) = (request.unverified.take(), &request.token) else { return request };
        let attempt = || async {
            let queues = self.queues.get_or_init(|| (0..=u8::MAX).map(|_| Mutex::new(())).collect());
            let _first_in_queue = queues[caller.index()].lock().await;
            tokio::task::yield_now().await;
            let keys = store.get(&id, request.received).ok_or(TokenError::NoKeys)?;
            token.verify(&id, &keys).map(|()| self.cache.insert(token))
        };
        let mut result = attempt().await;
        // A bad signature causes a refresh too, because some issuers rotate keys without IDs.
        if let Some(refresh) = result.err().and_then(|_| store.refresh(&id))
            && result == Err(TokenError::UnknownKey)
        {
            store.wait_refreshed(&id, refresh).await;
            result = attempt().await;
        }
        request.verified.push((id, result));
        request
    }
}

impl RequestToken {
    /// Checks the token against a rule. If it then [needs a verification](Self::needs_verification), the error is provisional.
    pub(crate) fn check(&mut self, rule: &TokenRule, store: &KeyStore) -> Result<(), TokenError> {
        let cached = self.token.as_ref().map_err(|error| *error)?;
        rule.check_issuer(cached.token.claims())?;
        if let Some((_, result)) = self.verified.iter().find(|(id, _)| *id == rule.key_set) {
            (*result)?;
        } else if !store.get(&rule.key_set, self.received).is_some_and(|keys| cached.is_signed_by(&keys)) {
            self.unverified.get_or_insert_with(|| rule.key_set.clone());
            return Err(TokenError::Signature);
        }
        cached.token.check_lifetime(self.received)?;
        rule.check_claims(cached.token.claims())
    }

    /// Whether a rule has asked for a signature that is not verified yet.
    pub(crate) fn needs_verification(&self) -> bool {
        self.unverified.is_some()
    }

    /// Checks the token of a running upgrade against a new rule. Neither its expiry nor a key rotation ends the upgrade.
    pub(crate) fn recheck(&self, rule: &TokenRule) -> Result<(), TokenError> {
        let cached = self.token.as_ref().map_err(|error| *error)?;
        rule.check_issuer(cached.token.claims())?;
        if !cached.was_signed_by(&rule.key_set) {
            return Err(TokenError::Signature);
        }
        cached.token.check_lifetime(self.received)?;
        rule.check_claims(cached.token.claims())
    }
}

#[cfg(test)]
pub(crate) mod tests;
