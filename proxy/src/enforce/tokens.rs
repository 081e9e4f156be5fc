//! The tokens of one request, and the wait for their signatures.

use super::Enforcer;
use super::protected_headers::VisibleRequest;
use crate::authz::ext_authz::answer::HeaderField;
use crate::authz::key_sets::KeyStore;
use crate::authz::token::RequestToken;
use futures::future::BoxFuture;
use sealane_route::access::{DenialCause, PolicyMode, RequestDecision, TokenError, TokenRule, TokenSource};
use sealane_trust::clock;
use std::task::{Context, Poll, ready};

/// The tokens that rules have looked for.
#[derive(Default)]
pub(crate) struct RequestTokens {
    found: Vec<(TokenSource, RequestToken)>,
    /// The request headers that authorizers have set.
    pub(super) from_authorizers: Vec<HeaderField>,
}

impl RequestTokens {
    pub(super) fn get(&self, rule: &TokenRule) -> Option<&RequestToken> {
        self.found.iter().find(|(source, _)| *source == rule.source).map(|(_, token)| token)
    }

    /// Makes the rules with `fromAuthorizer` look for their tokens again.
    pub(super) fn add_authorizer_headers(&mut self, headers: Vec<HeaderField>) {
        self.from_authorizers.retain(|(old, _)| headers.iter().all(|(new, _)| new != old));
        self.from_authorizers.extend(headers);
        self.found.retain(|(source, _)| !source.is_from_authorizer);
    }

    /// Takes the tokens, for an upgrade that outlasts its request.
    pub(super) fn take(&mut self) -> Self {
        RequestTokens { found: std::mem::take(&mut self.found), from_authorizers: Vec::new() }
    }

    /// Checks the token of a running upgrade against a new rule.
    pub(super) fn recheck(&self, rule: &TokenRule, keys: &KeyStore) -> Result<(), TokenError> {
        self.get(rule).ok_or(TokenError::Missing)?.recheck(rule, keys)
    }
}

/// Checks a request's token against a rule.
pub(super) type CheckToken<'a> = &'a mut dyn FnMut(&TokenRule) -> Result<(), TokenError>;

/// Runs a decision until no token in it has an unverified signature.
#[derive(Default)]
pub(super) struct TokenVerification<'a>(Option<(TokenSource, BoxFuture<'a, RequestToken>)>);

impl<'a> TokenVerification<'a> {
    /// If `decide` needs a signature that is not cached, it is verified, and `decide` runs again.
    pub(super) fn poll(
        &mut self,
        enforcer: &impl Enforcer<'a>,
        tokens: &mut RequestTokens,
        request: VisibleRequest<'_>,
        cx: &mut Context<'_>,
        mut decide: impl FnMut(CheckToken<'_>) -> RequestDecision,
    ) -> Poll<RequestDecision> {
        let (verifier, keys) = (&enforcer.context().tokens, &enforcer.context().current.key_sets);
        let RequestTokens { found, from_authorizers } = tokens;
        loop {
            if let Some((source, verification)) = &mut self.0 {
                let token = ready!(verification.as_mut().poll(cx));
                found.push((std::mem::take(source), token));
                self.0 = None;
            }
            let decision = decide(&mut |rule| {
                let at = found.iter().position(|(source, _)| *source == rule.source).unwrap_or_else(|| {
                    let replaced = if rule.source.is_from_authorizer { &from_authorizers[..] } else { &[] };
                    let request = VisibleRequest { replaced, ..request };
                    let text = rule.source.find(&request);
                    found.push((
                        rule.source.clone(),
                        verifier.read(text.as_deref().map_err(|error| *error), clock::now()),
                    ));
                    found.len() - 1
                });
                found[at].1.check(rule, keys)
            });
            let is_final =
                decision.denied.first().is_some_and(|denial| denial.cause == DenialCause::DenyRule);
            let Some(at) = found.iter().position(|(_, token)| token.needs_verification() && !is_final) else {
                return Poll::Ready(decision);
            };
            let mode = match &decision.authorizer {
                Some(call) => call.mode,
                None if decision.denied.is_empty() => PolicyMode::Audit,
                None => PolicyMode::Enforce,
            };
            let (source, token) = found.swap_remove(at);
            self.0 = Some((source, Box::pin(verifier.verify(token, keys, enforcer.token_queue(), mode))));
        }
    }
}
