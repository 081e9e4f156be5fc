//! A RequestAuthentication gives the issuers for the conditions on tokens. It requires no token, so it gives a policy only to set headers.

use super::call_set::{CallSet, intersect_tokens, matches_wildcard};
use super::targets::{GatewayPods, scopes, targets};
use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, list};
use crate::rule_spec::CLUSTER_KEYS;
use crate::scope::PodScope;
use crate::scope_index::ScopeIndex;
use sealane_route::access::{AccessRule, TokenLocation, TokenRule, TokenSource};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct RequestAuthentication<'a> {
    pub(super) object: &'a InputObject,
    scopes: Vec<PodScope>,
    /// Without audiences, a rule stands for any audience.
    issuers: Vec<TokenRule>,
    /// Whether Istio splits the claim `scp` of every issuer at spaces, as Sealane does.
    splits_scp: bool,
}

impl<'a> RequestAuthentication<'a> {
    /// Reads the object, and returns it once for each of its targets.
    pub(super) fn read(
        inventory: &Inventory<'_>,
        gateways: &GatewayPods<'_>,
        object: &'a InputObject,
    ) -> Vec<(PodScope, Self)> {
        let spec = object.access_spec();
        let issuers: Vec<_> = spec.get("jwtRules").items().iter().map(jwt_rule).collect();
        let splits_scp = list(spec.get("jwtRules").peek())
            .all(|rule| list(&rule["spaceDelimitedClaims"]).any(|name| name == "scp"));
        let scopes: Vec<_> = scopes(inventory, gateways, &spec).into_iter().map(|(scope, _)| scope).collect();
        object.report_unread();
        if issuers.is_empty() {
            spec.warn("is not converted: it names no issuer");
        } else if scopes.iter().all(|scope| scope.gateway.is_some()) {
            spec.warn(
                "a token needs exp here, but no sub, and ?access_token= counts only if fromParams lists it",
            );
        } else {
            spec.widens(
                "admits more than in Istio: a token is verified only if a rule requires one, so other requests reach the application \
                 even with an invalid token. A required token needs exp, but no sub, and ?access_token= counts only if fromParams lists it",
            );
        }
        let read = RequestAuthentication { object, scopes, issuers, splits_scp };
        read.scopes.iter().map(|scope| (scope.clone(), read.clone())).collect()
    }

    /// The requests with an invalid token, at a Gateway or if a valid one sets headers. Denying them makes the proxy verify every token.
    /// `others` are the objects that may apply to the same pods, whose tokens are valid too.
    pub(super) fn invalid_token_calls<'s>(
        &'s self,
        scope: &PodScope,
        others: impl Iterator<Item = &'s Self>,
    ) -> Option<Vec<CallSet>> {
        let mut issuers = Vec::from_iter(&self.issuers);
        let sources = BTreeSet::from_iter(issuers.iter().map(|issuer| &issuer.source));
        issuers
            .extend(others.flat_map(|other| &other.issuers).filter(|issuer| !self.issuers.contains(issuer)));
        let optional = |issuer: &&TokenRule| AccessRule {
            token: Some(Arc::new(TokenRule { is_optional: true, ..TokenRule::clone(issuer) })),
            ..AccessRule::default()
        };
        let of_source = |source: &TokenSource| {
            CallSet::all_except(issuers.iter().filter(|it| it.source == *source).map(optional).collect())
        };
        let sets_headers = self.issuers.iter().any(|issuer| issuer.header_names().next().is_some());
        (sets_headers || scope.gateway.is_some() && !sources.is_empty())
            .then(|| sources.into_iter().map(of_source).collect())
    }
}

/// The source of an issuer's keys, in the form of [`TokenRule::key_set`] in this crate.
fn key_set(rule: &Field<'_>) -> String {
    let (issuer, uri) = (rule.get("issuer"), rule.get("jwksUri"));
    let (keys, address) = (rule.get("jwks").text(), uri.text());
    if keys.is_some() && address.is_some() {
        uri.fail("set only one of jwks and jwksUri: which of them Istio uses depends on its settings");
    }
    let fetched = if address.is_some() { &uri } else { &issuer };
    let Some(url) = fetched.text().filter(|_| keys.is_none()) else {
        return keys.unwrap_or_default().trim().to_owned();
    };
    let host = url.split(['/', ':']).nth(3).unwrap_or_default();
    if host == "kubernetes.default" || host.starts_with("kubernetes.default.svc") {
        return CLUSTER_KEYS.to_owned();
    }
    if url.starts_with("http://") && host.split('.').nth(2) == Some("svc") {
        fetched.warn(
            "the agent fetches these keys in plaintext, and has no sidecar: let the issuer's pods admit that, and add the Service's \
             address to the agent's --jwks-allowed-ranges",
        );
    } else if !url.starts_with("https://") {
        fetched.fail("keys are fetched only over HTTPS, or from NAME.NAMESPACE.svc: set such a jwksUri, or put the keys into jwks");
    }
    address.unwrap_or_default().trim().to_owned()
}

fn jwt_rule(rule: &Field<'_>) -> TokenRule {
    let (key_set, locations) = (key_set(rule), token_locations(rule));
    if !rule.get("forwardOriginalToken").flag() {
        rule.warn("Istio removes the token from the request, but here the application gets it");
    }
    let claim_header = |item: &Field<'_>| {
        Some((
            item.get("header").required_text()?.to_ascii_lowercase(),
            item.get("claim").required_text()?.to_owned(),
        ))
    };
    rule.get("spaceDelimitedClaims").items().iter().for_each(|name| _ = name.accept_if(&["scope", "scp"]));
    for field in ["timeout", "spaceDelimitedClaims"].iter().flat_map(|name| rule.get(name).unread()) {
        field.accept();
        field.warn("has no counterpart, and is left out");
    }
    TokenRule {
        issuer: rule.get("issuer").required_text().unwrap_or_default().to_owned(),
        audiences: rule.get("audiences").texts().into_iter().map(str::to_owned).collect(),
        key_set,
        source: TokenSource { locations, is_from_authorizer: false },
        claim_headers: rule.get("outputClaimToHeaders").items().iter().filter_map(claim_header).collect(),
        payload_header: rule.get("outputPayloadToHeader").text().map(str::to_ascii_lowercase),
        ..TokenRule::default()
    }
}

fn token_locations(rule: &Field<'_>) -> Vec<TokenLocation> {
    let header = |item: &Field<'_>| {
        let (name, prefix) =
            (item.get("name").required_text()?.to_ascii_lowercase(), item.get("prefix").text());
        Some(TokenLocation::Header { name, prefix: prefix.unwrap_or_default().to_owned() })
    };
    let names = |list| rule.get(list).texts().into_iter().map(str::to_owned);
    let mut locations = Vec::from_iter(rule.get("fromHeaders").items().iter().filter_map(header));
    locations.extend(
        names("fromCookies")
            .map(TokenLocation::Cookie)
            .chain(names("fromParams").map(TokenLocation::QueryParameter)),
    );
    if matches!(&locations[..], [TokenLocation::Header { name, prefix }] if name == "authorization" && prefix.trim_end() == "Bearer")
    {
        locations.clear();
    }
    locations
}

/// The issuers that all these pods trust.
pub(super) fn trusted_issuers(
    all: &ScopeIndex<RequestAuthentication<'_>>,
    pods: &PodScope,
    field: &Field<'_>,
    reads_scp: bool,
) -> Vec<TokenRule> {
    let mut trusted = Vec::new();
    // A waypoint and a pod's own proxy do not share verified tokens.
    let is_at_pod = |object: &InputObject| targets(&object.access_spec()).is_empty();
    let at_same_proxy = all
        .overlapping(pods)
        .filter(|it| pods.gateway.is_some() || is_at_pod(it.object) == is_at_pod(field.object));
    for RequestAuthentication { object, scopes, issuers, splits_scp } in at_same_proxy {
        if scopes.iter().any(|scope| scope.covers(pods)) {
            if object.has_errors() {
                field.fail(format!("depends on {object}, which has errors"));
            }
            if reads_scp && !splits_scp {
                field.fail(format!("scp is always split at spaces, which may admit more tokens: list it in spaceDelimitedClaims of {object}"));
            }
            // The RequestAuthentication's own policy sets the headers.
            let without_headers = |issuer: &TokenRule| TokenRule {
                claim_headers: Default::default(),
                payload_header: None,
                ..issuer.clone()
            };
            trusted.extend(issuers.iter().map(without_headers));
        } else {
            field.warn(format!(
                "accepts no token of {object}, which may select only some of this policy's pods"
            ));
        }
    }
    if trusted.is_empty() {
        field.fail("needs a RequestAuthentication for all pods of this policy: add it to the input. Both or neither must have targetRefs");
    }
    trusted.sort();
    trusted.dedup();
    trusted
}

fn with_claim(issuer: &TokenRule, name: &str, values: Vec<String>) -> TokenRule {
    TokenRule { claims: [(name.to_owned(), values)].into(), ..issuer.clone() }
}

/// The tokens with one of these principals, which have the form `ISSUER/SUBJECT`.
pub(super) fn principal_tokens(issuers: &[TokenRule], list: &Field<'_>) -> Vec<TokenRule> {
    let mut principals = Vec::new();
    for item in list.items() {
        let Some(text) = item.required_text() else { continue };
        // Istio splits at the last slash. If the text begins with a wildcard, it reads a second one literally.
        match text.rsplit_once('/') {
            None if text == "*" || text.find('*') == Some(text.len() - 1) => principals.push((text, "*")),
            Some((issuer, "*")) if !issuer.contains('*') => principals.push((issuer, "*")),
            Some(parts) if text.rfind('*').is_none_or(|at| at == 0) => principals.push(parts),
            _ => item.fail("must be *, ISSUER/* or ISSUER/SUBJECT: a claim is compared as a whole"),
        }
    }
    let of_issuer = |issuer: &TokenRule| {
        let own = principals.iter().filter(|(pattern, _)| matches_wildcard(pattern, &issuer.issuer));
        let subjects: Vec<String> = own.map(|(_, subject)| (*subject).to_owned()).collect();
        match subjects.iter().any(|subject| subject == "*") {
            true => Some(issuer.clone()),
            false => (!subjects.is_empty()).then(|| with_claim(issuer, "sub", subjects)),
        }
    };
    issuers.iter().filter_map(of_issuer).collect()
}

/// The tokens whose claim has one of these values.
pub(super) fn claim_tokens(issuers: &[TokenRule], name: &str, list: &Field<'_>) -> Vec<TokenRule> {
    let values: Vec<String> = list.texts().into_iter().map(str::to_owned).collect();
    if name != "iss" && values.iter().any(|value| value.starts_with('*') || value.ends_with('*')) {
        list.fail("may have no wildcard: a claim is compared as a whole");
    }
    if name == "permission" {
        list.warn("may admit fewer tokens than in Istio: permission is not split at spaces");
    }
    if name.contains('.') {
        list.widens(format!("{name} matches both a nested claim and a claim with dots in its name"));
    }
    if values.iter().any(|value| value.parse::<bool>().is_ok() || value.parse::<serde_json::Number>().is_ok())
    {
        list.fail(
            "would also match a JSON number or boolean, unlike in Istio: write this rule as an AccessPolicy",
        );
    }
    let of_issuer = |issuer: &TokenRule| match name {
        "iss" => values.iter().any(|value| matches_wildcard(value, &issuer.issuer)).then(|| issuer.clone()),
        "aud" => intersect_tokens(issuer, &TokenRule { audiences: values.clone(), ..issuer.clone() }).ok()?,
        _ => Some(with_claim(issuer, name, values.clone())),
    };
    issuers.iter().filter_map(of_issuer).collect()
}
