//! The decision about one request: first the deny rules, then the allow rules, which may name an authorizer.
//!
//! The rules that fit a caller and a port are selected once for each connection.

use super::authorizer::Authorizer;
use super::denial::{Denial, DenialCause};
use super::request_path::{NameMask, RequestPath};
use super::rule::{AccessRule, Caller, CallerIdentity, OutsideClient};
use super::table::{AccessTable, PolicyMode, RuleIndex};
use super::token::{TokenError, TokenRule};
use crate::matches::RouteRequest;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The rules for one caller's requests to one port.
#[derive(Debug)]
pub struct RequestRules {
    table: AccessTable,
    caller: Option<CallerIdentity>,
    outside: Option<OutsideClient>,
    port: u16,
    denies: SelectedRules,
    /// The mode of the allow rules; `None` if none of them checks this port's requests.
    allow_mode: Option<PolicyMode>,
    /// The first one that matches decides.
    allows: SelectedRules,
    /// Whether a rule's token may come from an authorizer.
    reads_authorizer_tokens: bool,
    /// The enforced token rules that set headers.
    header_tokens: Vec<Arc<TokenRule>>,
}

#[derive(Debug)]
struct SelectedRules {
    indexes: Vec<RuleIndex>,
    /// For each rule, the segments that a path needs to match it. Every request scans them, so they are contiguous.
    names: Vec<NameMask>,
}

impl<'a> FromIterator<(RuleIndex, &'a AccessRule)> for SelectedRules {
    fn from_iter<I: IntoIterator<Item = (RuleIndex, &'a AccessRule)>>(rules: I) -> Self {
        let (indexes, names) = rules.into_iter().map(|(index, rule)| (index, rule.path_names())).unzip();
        SelectedRules { indexes, names }
    }
}

/// What the policies of a pod say about a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RequestDecision {
    /// Why the request is refused; empty if it is not.
    pub denied: Vec<Denial>,
    /// Why audit policies would refuse it.
    pub audited: Vec<Denial>,
    /// The authorizer that must still be asked.
    pub authorizer: Option<AuthorizerCall>,
}

/// The authorizer of the rule that a request matched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorizerCall {
    /// The authorizer.
    pub authorizer: Arc<Authorizer>,
    /// Whether its refusal is enforced or only reported.
    pub mode: PolicyMode,
    table: AccessTable,
    index: RuleIndex,
}

impl AuthorizerCall {
    /// Names the authorizer's policy and rule.
    #[must_use]
    pub fn denial(&self, cause: DenialCause) -> Denial {
        self.table.denial(self.index, cause)
    }
}

impl RequestDecision {
    pub(super) fn add(&mut self, mode: PolicyMode, denials: impl IntoIterator<Item = Denial>) {
        match mode {
            PolicyMode::Enforce => self.denied.extend(denials),
            PolicyMode::Audit => self.audited.extend(denials),
        }
    }
}

impl AccessTable {
    /// Selects the rules for a caller's requests; `None` if the port's requests are not checked. A plaintext caller has no
    /// identity, so it gets every deny rule of the port, and only the allow rules that name no caller.
    #[must_use]
    pub fn request_rules(&self, caller: Option<&CallerIdentity>, port: u16) -> Option<RequestRules> {
        self.request_mode(port)?;
        Some(self.select_rules(caller.into(), port))
    }

    pub(super) fn select_rules(&self, caller: Caller<'_>, port: u16) -> RequestRules {
        // The host and the forwarded address can differ between the requests of one connection to a Gateway.
        let checks_all = caller.outside.is_some();
        let denies =
            self.deny_rules().filter(|(_, rule)| (checks_all || rule.is_http()) && rule.denies(caller, port));
        let mut allows: Vec<_> = self.allow_rules().filter(|(_, rule)| rule.allows(caller, port)).collect();
        // The sort is stable, so the authorizers of one policy keep their order.
        allows.sort_by_key(|(index, rule)| match &rule.authorizer {
            None => (None, rule.token.is_some()),
            Some(authorizer) => (Some((authorizer.policy_created, &self.policy(*index).name)), false),
        });
        let checks_port = checks_all || self.allow_rules().any(|(_, rule)| rule.checks_requests(port));
        let on_port = self.enforced_rules().filter(|rule| rule.has_port(port));
        let tokens = on_port.flat_map(AccessRule::with_exceptions).filter_map(|rule| rule.token.as_ref());
        let tokens = BTreeSet::from_iter(tokens);
        RequestRules {
            reads_authorizer_tokens: tokens.iter().any(|token| token.source.is_from_authorizer),
            header_tokens: tokens
                .into_iter()
                .filter(|token| token.header_names().next().is_some())
                .cloned()
                .collect(),
            table: self.clone(),
            caller: caller.identity.cloned(),
            outside: caller.outside.cloned(),
            port,
            denies: denies.collect(),
            allow_mode: self.allow_mode().filter(|_| checks_port),
            allows: allows.into_iter().collect(),
        }
    }
}

impl RequestRules {
    fn caller(&self) -> Caller<'_> {
        Caller { identity: self.caller.as_ref(), outside: self.outside.as_ref() }
    }

    /// Decides about a CORS preflight that the proxy answers itself. Browsers send it without credentials, so it passes unless the
    /// rules refuse the client as such.
    #[must_use]
    pub fn decide_preflight(&self) -> RequestDecision {
        self.table.decide_caller(self.caller(), self.port)
    }

    /// Whether an enforced rule may refuse some request of the caller.
    #[must_use]
    pub fn restricts_caller(&self) -> bool {
        self.denies.indexes.iter().any(|deny| self.table.policy(*deny).mode == PolicyMode::Enforce)
            || self.allow_mode == Some(PolicyMode::Enforce)
                && self.allows.indexes.iter().all(|allow| self.table.rule(*allow).is_http())
    }

    /// Decides about a tunnel, or about bytes that are not HTTP. Either could hide requests from the rules.
    #[must_use]
    pub fn decide_opaque(&self) -> RequestDecision {
        let mut decision = RequestDecision::default();
        if let Some(mode) = self.allow_mode {
            decision.add(mode, self.table.no_rule_denials());
        }
        let mut denies: Vec<_> =
            self.table.deny_rules().filter(|(_, rule)| rule.checks_requests(self.port)).collect();
        denies.dedup_by_key(|(index, _)| index.policy);
        for (index, _) in denies {
            decision.add(self.table.policy(index).mode, [self.table.denial(index, DenialCause::NotHttp)]);
        }
        decision
    }

    /// The enforced token rules that set headers. Each does so for every admitted request that has its token.
    #[must_use]
    pub fn header_tokens(&self) -> &[Arc<TokenRule>] {
        &self.header_tokens
    }

    /// The names of the headers that the rules have conditions on.
    pub fn header_names(&self) -> impl Iterator<Item = &str> {
        let rules =
            self.denies.indexes.iter().chain(&self.allows.indexes).map(|index| self.table.rule(*index));
        rules
            .flat_map(AccessRule::with_exceptions)
            .flat_map(|rule| &rule.headers)
            .map(|header| header.name.as_str())
    }

    /// Whether a request that an authorizer has admitted still needs [`Self::decide_after_authorizers`].
    #[must_use]
    pub fn reads_authorizer_tokens(&self) -> bool {
        self.reads_authorizer_tokens
    }

    /// Decides about a request. `check_token` is called only for rules that match otherwise.
    ///
    /// If a request lacks only a token that its authorizer may supply, the decision is to ask that authorizer.
    pub fn decide(
        &self,
        request: &impl RouteRequest,
        mut check_token: impl FnMut(&TokenRule) -> Result<(), TokenError>,
    ) -> RequestDecision {
        let decision = self.decide_among(request, |_| true, &mut check_token);
        if decision.denied.is_empty() || !self.reads_authorizer_tokens {
            return decision;
        }
        let assume_supplied =
            |token: &TokenRule| if token.source.is_from_authorizer { Ok(()) } else { check_token(token) };
        let provisional = self.decide_among(request, |rule| rule.authorizer.is_some(), assume_supplied);
        let is_enforced =
            provisional.authorizer.as_ref().is_some_and(|call| call.mode == PolicyMode::Enforce);
        if is_enforced { provisional } else { decision }
    }

    /// The final decision about a request that these authorizers have admitted. No other is asked.
    pub fn decide_after_authorizers(
        &self,
        asked: &[Arc<Authorizer>],
        request: &impl RouteRequest,
        check_token: impl FnMut(&TokenRule) -> Result<(), TokenError>,
    ) -> RequestDecision {
        let is_answered = |rule: &AccessRule| {
            rule.authorizer.as_ref().is_none_or(|own| asked.iter().any(|asked| asked.is_same_check(own)))
        };
        RequestDecision { authorizer: None, ..self.decide_among(request, is_answered, check_token) }
    }

    /// Applies all deny rules, and the usable allow rules.
    fn decide_among(
        &self,
        request: &impl RouteRequest,
        is_usable: impl Fn(&AccessRule) -> bool,
        mut check_token: impl FnMut(&TokenRule) -> Result<(), TokenError>,
    ) -> RequestDecision {
        let (path, mut decision) = (RequestPath::new(request.path()), RequestDecision::default());
        for (index, rule) in
            self.candidates(&self.denies, &path).filter(|(_, rule)| rule.denies_request(request, &path))
        {
            let exceptions =
                rule.exceptions().iter().map(|exception| ((), exception)).filter(|(_, exception)| {
                    exception.allows(self.caller(), self.port) && exception.allows_request(request, &path)
                });
            if let Err(closest) = first_with_valid_token(exceptions, &mut check_token) {
                let cause = closest.map_or(DenialCause::DenyRule, |(_, error)| DenialCause::Token(error));
                decision.add(self.table.policy(index).mode, [self.table.denial(index, cause)]);
            }
        }
        // The first denial is the response. A deny that no token can lift comes before one that asks for a login.
        decision.denied.sort_by_key(|denial| denial.cause);
        let Some(mode) = self.allow_mode.filter(|_| decision.denied.is_empty()) else { return decision };
        let matching = self
            .candidates(&self.allows, &path)
            .filter(|(_, rule)| is_usable(rule) && rule.allows_request(request, &path));
        match first_with_valid_token(matching, &mut check_token) {
            Ok(index) => {
                let call = |authorizer| AuthorizerCall { authorizer, mode, table: self.table.clone(), index };
                decision.authorizer = self.table.rule(index).authorizer.clone().map(call);
            }
            Err(Some((index, error))) => {
                decision.add(mode, [self.table.denial(index, DenialCause::Token(error))])
            }
            Err(None) => decision.add(mode, self.table.no_rule_denials()),
        }
        decision
    }

    fn candidates<'a>(
        &'a self,
        rules: &'a SelectedRules,
        path: &RequestPath<'_>,
    ) -> impl Iterator<Item = (RuleIndex, &'a AccessRule)> {
        let present = path.names;
        let candidates =
            rules.names.iter().zip(&rules.indexes).filter(move |(names, _)| present.contains(**names));
        candidates.map(|(_, index)| (*index, self.table.rule(*index)))
    }
}

/// The key of the first rule that needs no token, or accepts the request's. Otherwise the rule whose token check got furthest.
fn first_with_valid_token<'a, K>(
    rules: impl Iterator<Item = (K, &'a AccessRule)>,
    mut check_token: impl FnMut(&TokenRule) -> Result<(), TokenError>,
) -> Result<K, Option<(K, TokenError)>> {
    let mut closest = None;
    for (key, rule) in rules {
        let Some(Err(error)) = rule.token.as_deref().map(&mut check_token) else { return Ok(key) };
        if error == TokenError::Missing && rule.token.as_ref().is_some_and(|token| token.is_optional) {
            return Ok(key);
        }
        if closest.as_ref().is_none_or(|(_, before)| error > *before) {
            closest = Some((key, error));
        }
    }
    Err(closest)
}

#[cfg(test)]
mod tests;
