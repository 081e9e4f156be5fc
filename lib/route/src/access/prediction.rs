//! Predicts a proxy's decision from a description of a request. It verifies no token, and asks no authorizer.

use super::{
    AccessDecision, AccessTable, CallerIdentity, Denial, OutsideClient, PolicyMode, RequestRules, TokenError,
};
use crate::matches::DescribedRequest;
use sealane_core::name::ServiceKey;
use std::collections::BTreeSet;

/// With more address ranges than this, a prediction assumes that the address matters.
const MAX_COMPARED_RANGES: usize = 256;

/// One thing that a pod's policies would do to a caller's traffic, other than to allow it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessRestriction {
    /// A policy denies it.
    Denied(Denial),
    /// A policy denies it without a valid token of one of these issuers.
    NeedsToken(Denial, BTreeSet<String>),
    /// A policy asks this authorizer.
    NeedsAuthorizer(Denial, ServiceKey),
    /// No request or no client address was described, and the policies may deny some requests.
    DependsOnRequest,
    /// An audit policy would deny it if it were enforced.
    Audited(Denial),
}

impl AccessTable {
    /// The restrictions on a caller's connection to a port of the pod, and on its request. None means that it is allowed.
    #[must_use]
    pub fn predict(
        &self,
        caller: &CallerIdentity,
        port: u16,
        request: Option<&DescribedRequest>,
    ) -> BTreeSet<AccessRestriction> {
        let mut found = match self.decide(caller, port) {
            AccessDecision::Denied(denials) => {
                return denials.into_iter().map(AccessRestriction::Denied).collect();
            }
            AccessDecision::Audited(denials) => denials.into_iter().map(AccessRestriction::Audited).collect(),
            AccessDecision::Allowed => BTreeSet::new(),
        };
        let Some(rules) = self.request_rules(Some(caller), port) else { return found };
        let Some(request) = request else {
            found.extend(rules.restricts_caller().then_some(AccessRestriction::DependsOnRequest));
            return found;
        };
        rules.predict(request, found)
    }

    /// The restrictions of a Gateway's policies on a request with a normalized path.
    #[must_use]
    pub fn predict_outside(
        &self,
        client: &OutsideClient,
        port: u16,
        request: &DescribedRequest,
    ) -> BTreeSet<AccessRestriction> {
        let predict = |address| {
            let rules =
                self.outside_request_rules(&OutsideClient { address, host: client.host.clone() }, port);
            rules.map(|rules| rules.predict(request, BTreeSet::new())).unwrap_or_default()
        };
        let found = predict(client.address);
        let rules = self.policies().iter().flat_map(|policy| &policy.rules);
        let ranges =
            rules.flat_map(|rule| rule.exceptions().iter().chain([rule])).flat_map(|rule| &rule.addresses);
        let depends_on_address = client.address.is_none()
            && ranges
                .enumerate()
                .any(|(at, range)| at >= MAX_COMPARED_RANGES || predict(Some(range.network())) != found);
        if depends_on_address { [AccessRestriction::DependsOnRequest].into() } else { found }
    }
}

impl RequestRules {
    /// Adds the restrictions on a request to those on its connection.
    fn predict(
        &self,
        request: &DescribedRequest,
        mut found: BTreeSet<AccessRestriction>,
    ) -> BTreeSet<AccessRestriction> {
        let with_token = self.decide(request, |_| Ok(()));
        if !with_token.denied.is_empty() {
            return with_token.denied.into_iter().map(AccessRestriction::Denied).collect();
        }
        let mut issuers = BTreeSet::new();
        let without = self.decide(request, |rule| {
            issuers.insert(rule.issuer.clone());
            Err(TokenError::Missing)
        });
        found.extend(
            without.denied.into_iter().map(|denial| AccessRestriction::NeedsToken(denial, issuers.clone())),
        );
        found.extend(without.audited.into_iter().map(AccessRestriction::Audited));
        if let Some(call) =
            without.authorizer.or(with_token.authorizer).filter(|call| call.mode == PolicyMode::Enforce)
        {
            let denial = call.denial(super::DenialCause::AuthorizerDenied);
            found.insert(AccessRestriction::NeedsAuthorizer(denial, call.authorizer.service.clone()));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{AccessPolicy, AccessRule, DenialCause, TokenRule};
    use AccessRestriction::{Audited, Denied, DependsOnRequest, NeedsToken};
    use sealane_core::identity::SpiffeId;
    use std::sync::Arc;

    #[test]
    fn prediction_tells_denials_from_conditions() {
        let token = TokenRule { issuer: "login".into(), ..TokenRule::default() };
        let rule = |method: &str| AccessRule {
            clusters: vec!["east".into()],
            methods: vec![method.into()],
            ..AccessRule::default()
        };
        let rules = vec![rule("GET"), AccessRule { token: Some(Arc::new(token)), ..rule("PUT") }];
        let id = SpiffeId::parse("spiffe://example.org/ns/shop/sa/client").unwrap();
        let denial = |rule, cause| Denial { policy: "shop/api".into(), rule, cause };
        let no_rule = || denial(None, DenialCause::NoRule);
        let needs_token =
            NeedsToken(denial(Some(1), DenialCause::Token(TokenError::Missing)), ["login".into()].into());
        for (mode, cluster, method, expected) in [
            (PolicyMode::Enforce, "east", Some("GET"), None),
            (PolicyMode::Enforce, "east", Some("POST"), Some(Denied(no_rule()))),
            (PolicyMode::Enforce, "east", Some("PUT"), Some(needs_token)),
            (PolicyMode::Enforce, "east", None, Some(DependsOnRequest)),
            (PolicyMode::Enforce, "west", None, Some(Denied(no_rule()))),
            (PolicyMode::Audit, "east", Some("POST"), Some(Audited(no_rule()))),
        ] {
            let table = AccessTable::from_iter([AccessPolicy {
                name: "shop/api".into(),
                mode,
                rules: rules.clone(),
                route: None,
            }]);
            let request = method.map(|method| DescribedRequest {
                method: method.into(),
                target: "/".into(),
                headers: Vec::new(),
            });
            let found =
                table.predict(&CallerIdentity::new(&id, &cluster.parse().unwrap()), 8080, request.as_ref());
            assert_eq!(found, BTreeSet::from_iter(expected), "{mode:?} {cluster} {method:?}");
        }
    }
}
