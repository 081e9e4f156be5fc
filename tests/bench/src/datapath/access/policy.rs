//! The measured AccessPolicies, and the token that they accept.

use sealane_jwt::testing::TestKey;
use sealane_trust::clock;
use serde_json::{Value, json};

/// The path of the load. It shares its first two segments with every rule.
pub(super) const ALLOWED_PATH: &str = "/api/v1/carts/42";
/// A path that the allow rule matches. Only a deny rule, the token check or the authorizer refuses it.
pub(super) const REFUSED_PATH: &str = "/api/v1/carts/admin";
pub(super) const ISSUER: &str = "https://login.example.com/realms/shop";
pub(super) const AUDIENCE: &str = "echo";
/// An AccessPolicy has at most 64 rules, so the 200 are split.
const RULES_PER_POLICY: usize = 50;

/// What the called sidecar checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AccessCase {
    NoPolicy,
    OneRule,
    /// 100 deny rules and 100 allow rules, of which the last matches.
    ManyRules,
    /// One rule. Requests have a token, which nobody reads.
    UncheckedToken,
    Token,
    GrpcAuthorizer,
    HttpAuthorizer,
}

impl AccessCase {
    pub(super) const ALL: [Self; 7] = [
        Self::NoPolicy,
        Self::OneRule,
        Self::ManyRules,
        Self::UncheckedToken,
        Self::Token,
        Self::GrpcAuthorizer,
        Self::HttpAuthorizer,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::NoPolicy => "no policy",
            Self::OneRule => "one rule",
            Self::ManyRules => "200 rules",
            Self::UncheckedToken => "an unchecked token",
            Self::Token => "a cached token",
            Self::GrpcAuthorizer => "a gRPC authorizer",
            Self::HttpAuthorizer => "an HTTP authorizer",
        }
    }

    pub(super) fn has_authorizer(self) -> bool {
        matches!(self, Self::GrpcAuthorizer | Self::HttpAuthorizer)
    }

    /// The path of a request without a token that the measured feature refuses, and the status of the response.
    pub(super) fn refused_request(self) -> Option<(&'static str, u16)> {
        match self {
            Self::NoPolicy => None,
            Self::OneRule | Self::UncheckedToken => Some(("/other", 403)),
            Self::Token => Some((REFUSED_PATH, 401)),
            Self::ManyRules | Self::GrpcAuthorizer | Self::HttpAuthorizer => Some((REFUSED_PATH, 403)),
        }
    }

    /// The policies for the application's port.
    pub(super) fn manifest(self, port: u16, token: &BenchToken) -> Option<String> {
        let rule = |path: &str| {
            let identities = ["*/ns/shop/sa/client"];
            json!({"http": {"identities": identities, "ports": [port], "methods": ["GET", "POST"], "paths": [path]}})
        };
        let authorizer =
            |protocol| json!({"service": "authorizer", "port": 80, "protocol": protocol, "timeout": "10s"});
        let (mut rules, mut matching) = (Vec::new(), rule("/api/v1/carts/*"));
        match self {
            Self::NoPolicy => return None,
            Self::OneRule | Self::UncheckedToken => {}
            Self::ManyRules => {
                for number in 1..100 {
                    rules.push(json!({"deny": rule(&format!("/api/v1/internal-{number}/*"))}));
                    rules.push(rule(&format!("/api/v1/resource-{number}/*")));
                }
                rules.push(json!({"deny": rule(REFUSED_PATH)}));
            }
            Self::Token => {
                matching["http"]["token"] =
                    json!({"issuer": ISSUER, "audiences": [AUDIENCE], "jwks": token.jwks});
            }
            Self::GrpcAuthorizer => matching["http"]["authorizer"] = authorizer("GRPC"),
            Self::HttpAuthorizer => matching["http"]["authorizer"] = authorizer("HTTP"),
        }
        rules.push(matching);
        let policy = |(number, rules): (usize, &[Value])| {
            format!(
                "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {{name: echo-{number}, namespace: shop}}\nspec: {}\n",
                json!({"podSelector": {}, "rules": rules})
            )
        };
        Some(rules.chunks(RULES_PER_POLICY).enumerate().map(policy).collect::<Vec<_>>().join("---\n"))
    }
}

/// An RS256 access token of about 1 KB, and its issuer's key set.
pub(super) struct BenchToken {
    pub(super) text: String,
    pub(super) jwks: String,
}

impl BenchToken {
    pub(super) fn generate() -> Self {
        let (key, now) =
            (TestKey::generate("RS256", "5b0f3c1e-7a42-4d69-9c85-e2d1a6b4f730"), clock::now().0 / 1000);
        let claims = json!({
            "iss": ISSUER, "aud": [AUDIENCE, "account"], "iat": now, "exp": now + 86_400, "azp": "storefront",
            "sub": "0c6d2f9a-41b7-4e53-8a1c-97f5e3b2d864", "jti": "d47a91e0-3c58-4b26-bf09-5a8e6c1d2f73",
            "scope": "openid profile email cart.read cart.write", "realm_access": {"roles": ["customer", "offline_access"]},
            "name": "Alex Example", "preferred_username": "alex", "email": "alex@example.com", "email_verified": true,
        });
        BenchToken { text: key.sign(&claims), jwks: key.jwks() }
    }
}
