//! Checks the token of a request against access rules.
//!
//! A cached token is checked without waiting. Any other needs a signature verification, which costs more CPU than a whole request.
//! Verifications therefore wait in one queue for each caller, and each lets the other tasks run first. A flood of bad tokens then
//! delays only the new tokens of its own caller.

mod cache;

use crate::authz::key_sets::KeyStore;
use cache::{CachedToken, TokenCache};
use sealane_core::time::Millis;
use sealane_http::PeerBucket;
use sealane_jwt::Token;
use sealane_route::access::{PolicyMode, TokenError, TokenRule};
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
    /// Reads what a request has as its token.
    pub(crate) fn read(&self, text: Result<&[u8], TokenError>, now: Millis) -> RequestToken {
        let parse = |text| Token::parse(text).map(CachedToken::new);
        let token = text.and_then(|text| self.cache.get(text).map_or_else(|| parse(text), Ok));
        RequestToken { token, received: now, verified: Vec::new(), unverified: None }
    }

    /// Runs the verification that a token needs. If the result is enforced, a token whose key is missing waits for a fetch.
    pub(crate) async fn verify(
        &self,
        mut request: RequestToken,
        store: &KeyStore,
        caller: PeerBucket,
        mode: PolicyMode,
    ) -> RequestToken {
        let Some(id) = request.unverified.take() else { return request };
        let mut result = self.verify_in_turn(&mut request, &id, store, caller).await;
        // A bad signature causes a refresh too, because some issuers reuse a key ID.
        if let Some(refresh) = result.err().and_then(|_| store.refresh(&id))
            && mode == PolicyMode::Enforce
            && (result == Err(TokenError::UnknownKey) || refresh.is_first_fetch)
        {
            store.wait_refreshed(&id, refresh).await;
            result = self.verify_in_turn(&mut request, &id, store, caller).await;
        }
        request.verified.push((id, result));
        request
    }

    async fn verify_in_turn(
        &self,
        request: &mut RequestToken,
        id: &str,
        store: &KeyStore,
        caller: PeerBucket,
    ) -> Result<(), TokenError> {
        let queues = self.queues.get_or_init(|| (0..=u8::MAX).map(|_| Mutex::new(())).collect());
        let _first_in_queue = queues[caller.index()].lock().await;
        tokio::task::yield_now().await;
        let token = request.token.as_mut().map_err(|error| *error)?;
        // A request before this one may have had the same token.
        if let Some(cached) = self.cache.get(token.token.as_bytes()) {
            *token = cached;
        }
        token.verify(id, &store.get(id, request.received).ok_or(TokenError::NoKeys)?)?;
        self.cache.insert(token);
        Ok(())
    }
}

impl RequestToken {
    /// Runs all checks of a rule. The cheap ones come first, so that an expired token causes no verification and no fetch.
    fn check_with(
        &self,
        rule: &TokenRule,
        check_signature: impl FnOnce(&CachedToken) -> Result<(), TokenError>,
    ) -> Result<(), TokenError> {
        let cached = self.token.as_ref().map_err(|error| *error)?;
        if cached.token.issuer() != Some(&rule.issuer) {
            return Err(TokenError::Issuer);
        }
        cached.token.check_lifetime(self.received)?;
        check_signature(cached)?;
        rule.check_claims(cached.token.claims())
    }

    /// Checks the token against a rule. If it then [needs a verification](Self::needs_verification), the error is provisional.
    pub(crate) fn check(&mut self, rule: &TokenRule, store: &KeyStore) -> Result<(), TokenError> {
        let mut unverified = self.unverified.take();
        let result =
            self.check_with(rule, |cached| match self.verified.iter().find(|(id, _)| *id == rule.key_set) {
                Some((_, result)) => *result,
                None if store
                    .get(&rule.key_set, self.received)
                    .is_some_and(|keys| cached.is_signed_by(&keys)) =>
                {
                    Ok(())
                }
                None => {
                    unverified.get_or_insert_with(|| rule.key_set.clone());
                    Err(TokenError::Signature)
                }
            });
        self.unverified = unverified;
        result
    }

    /// The headers that a rule sets. Call it only after [`Self::check`] has passed.
    pub(crate) fn header_values<'a>(
        &'a self,
        rule: &'a TokenRule,
    ) -> impl Iterator<Item = (&'a str, String)> {
        self.token.iter().flat_map(|cached| {
            let payload =
                rule.payload_header.as_deref().map(|name| (name, cached.token.encoded_payload().to_owned()));
            rule.claim_header_values(cached.token.claims()).chain(payload)
        })
    }

    /// Whether a rule has asked for a signature that is not verified yet.
    pub(crate) fn needs_verification(&self) -> bool {
        self.unverified.is_some()
    }

    /// Checks the token of a running upgrade against a new rule. Neither its expiry nor the issuer's key rotation ends the upgrade.
    pub(crate) fn recheck(&self, rule: &TokenRule, store: &KeyStore) -> Result<(), TokenError> {
        self.check_with(rule, |cached| match cached.was_signed_by(&rule.key_set) {
            true => Ok(()),
            false => cached
                .verify(&rule.key_set, &store.get(&rule.key_set, self.received).ok_or(TokenError::NoKeys)?),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
