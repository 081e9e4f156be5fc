//! Which fields of routes and policies are public. A list has the schema of its items.

use Schema::{HeaderName, Map, Object, Public, PublicOr, Secret, Sensitive};

/// The placeholder for a key that may be a part of a value. In YAML, `{value:abc}` and `{value: a,bc}` have such keys.
const UNKNOWN_FIELD: &str = "(unknown field)";
/// The longest unknown key that counts as a misspelt field.
const MAX_FIELD_NAME_BYTES: usize = 28;
/// The longest key of a label or a claim.
const MAX_KEY_BYTES: usize = 512;

/// Field names, separated by spaces, with the schema that they share.
type Fields = &'static [(&'static str, &'static Schema)];

/// What a field holds.
pub(super) enum Schema {
    Public,
    /// The name of a header, a cookie or a query parameter.
    HeaderName,
    Secret,
    Object(Fields),
    /// An object that holds secrets, so that even its unknown keys are hidden.
    Sensitive(Fields),
    /// A public scalar in one kind of route, and an object in another.
    PublicOr(Fields),
    /// An object whose keys the user chooses.
    Map(&'static Schema),
}

impl Schema {
    pub(super) fn has_fields(&self) -> bool {
        !matches!(self, Public | HeaderName | Secret)
    }

    /// Whether a scalar may be shown. White space suggests that the value has absorbed a wrongly indented line.
    pub(super) fn shows(&self, text: &str) -> bool {
        match self {
            Public | PublicOr(_) => !text.contains(char::is_whitespace),
            HeaderName => text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte)),
            Secret | Object(_) | Sensitive(_) | Map(_) => false,
        }
    }

    /// The name under which a field is shown, and its schema.
    pub(super) fn field<'a>(&self, name: &'a str) -> (&'a str, &'static Schema) {
        // A claim's name may be a URL. Any other colon may be followed by a value.
        let is_key =
            || name.len() <= MAX_KEY_BYTES && !name.replacen("://", "", 1).contains([':', '=', '@', ' ']);
        let fields: Fields = match self {
            Map(values) if is_key() => return (name, values),
            Object(fields) | Sensitive(fields) | PublicOr(fields) => fields,
            _ => &[],
        };
        let is_word =
            name.len() <= MAX_FIELD_NAME_BYTES && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        match fields.iter().find(|(names, _)| names.split(' ').any(|known| known == name)) {
            Some((_, schema)) => (name, schema),
            None if is_word && matches!(self, Object(_)) => (name, &Secret),
            None => (UNKNOWN_FIELD, &Secret),
        }
    }
}

/// The `spec` of any kind.
pub(super) static SPEC: Schema = Object(&[
    ("parentRefs targetRef", &REFERENCE),
    ("hostnames useDefaultGateways spillBelowHealthyPercent failoverOnErrors mode mtls strict", &Public),
    ("rules", &RULE),
    ("maxBodyBytes bufferBodyBytes", &Public),
    ("compression", &Object(&[("algorithms minBytes contentTypes", &Public)])),
    ("clusters", &Object(&[("name region priority weight", &Public)])),
    ("affinity", &AFFINITY),
    ("retries", &Object(&[("budgetPercent minPerSecond grpcCodes grpcAttempts", &Public)])),
    ("circuitBreaker", &Object(&[("maxRequests maxPending consecutiveErrors", &Public)])),
    ("rateLimit", &Object(&[("requestsPerSecond perCaller", &Public)])),
    ("faults", &Object(&[("rules", &Public), ("delay abort", &FAULT)])),
    ("podSelector", &Object(&[("matchLabels", &Map(&Public)), ("matchExpressions", &LABEL_EXPRESSION)])),
]);

static FAULT: Schema = Object(&[("percent duration status grpcCode", &Public)]);
static LABEL_EXPRESSION: Schema = Object(&[("key operator values", &Public)]);

static AFFINITY: Schema = Object(&[
    ("cookie header", &HeaderName),
    ("clientAddress", &Public),
    (
        "sessionCookie",
        &Object(&[("name", &HeaderName), ("maxAgeSeconds secure path domain sameSite", &Public)]),
    ),
]);

static REFERENCE: Schema =
    Object(&[("group kind namespace name sectionName port weight", &Public), ("filters", &FILTER)]);

/// A rule of a route, an AccessPolicy or an EgressPolicy.
static RULE: Schema = Object(&[
    ("name identities clusters namespaces hosts addresses ports protocol methods paths", &Public),
    ("via", &Object(&[("service clusters", &Public)])),
    ("matches", &MATCH),
    ("filters", &FILTER),
    ("backendRefs", &REFERENCE),
    ("timeouts", &Object(&[("request backendRequest", &Public)])),
    ("retry", &Object(&[("codes attempts backoff", &Public)])),
    ("http deny except exceptAny", &RULE),
    ("sessionPersistence", &SESSION_PERSISTENCE),
    ("headers", &Sensitive(&[("name", &HeaderName), ("values notValues", &Secret)])),
    ("token", &TOKEN),
    ("authorizer", &AUTHORIZER),
]);

static SESSION_PERSISTENCE: Schema = Object(&[
    ("sessionName", &HeaderName),
    ("type absoluteTimeout idleTimeout", &Public),
    ("cookieConfig cookie header", &Object(&[("name", &HeaderName), ("lifetimeType path", &Public)])),
]);

static MATCH: Schema = Object(&[
    ("path", &Object(&[("type value", &Public)])),
    ("method", &PublicOr(&[("type service method", &Public)])),
    ("headers queryParams", &HEADER),
]);

static HEADER: Schema = Sensitive(&[("type name", &HeaderName), ("value", &Secret)]);

static FILTER: Schema = Object(&[
    ("type", &Public),
    (
        "requestHeaderModifier responseHeaderModifier",
        &Object(&[("set add", &HEADER), ("remove", &HeaderName)]),
    ),
    (
        "requestRedirect urlRewrite",
        &Object(&[("scheme hostname port statusCode", &Public), ("path", &NEW_PATH)]),
    ),
    ("requestMirror", &Object(&[("backendRef", &REFERENCE), ("percent", &Public), ("fraction", &FRACTION)])),
    ("cors", &CORS),
    ("extensionRef", &REFERENCE),
    ("externalAuth", &EXTERNAL_AUTH),
]);

static EXTERNAL_AUTH: Schema = Object(&[
    ("protocol", &Public),
    ("backendRef", &REFERENCE),
    ("grpc http", &Object(&[("path", &Public), ("allowedHeaders allowedResponseHeaders", &HeaderName)])),
    ("forwardBody", &Object(&[("maxSize", &Public)])),
]);

static NEW_PATH: Schema = Object(&[("type replaceFullPath replacePrefixMatch", &Public)]);
static FRACTION: Schema = Object(&[("numerator denominator", &Public)]);

static CORS: Schema = Object(&[
    ("allowOrigins allowCredentials allowMethods maxAge", &Public),
    ("allowHeaders exposeHeaders", &HeaderName),
]);

static TOKEN: Schema = Sensitive(&[
    ("issuer audiences anyAudience optional jwksUri clusterKeys allowPlaintextJwks fromAuthorizer", &Public),
    ("from", &Object(&[("header cookie queryParameter", &HeaderName), ("prefix", &Secret)])),
    ("claimHeaders", &Map(&Public)),
    ("payloadHeader", &HeaderName),
    ("claims", &Map(&Secret)),
    ("jwks caBundle", &Secret),
]);

static AUTHORIZER: Schema = Object(&[
    ("service namespace kind port protocol timeout pathPrefix path admitStatuses", &Public),
    ("requestHeaders responseHeaders clientHeaders", &HeaderName),
]);
