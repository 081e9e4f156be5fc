//! The `spec` of an AccessPolicy, and which field of a rule may stand where.
//!
//! A rule with `http` or `deny` has all its fields inside that one. A CRD that does not know the field may prune it, and leaves an
//! empty rule, which every agent rejects. If the callers stood beside it, pruning would admit them for all requests.

use super::field_path::FieldPath;
use super::reader::{JsonObject, PartialSpec, read, read_partial};
use super::values::{List, Port, ValueError};
use crate::access::{AuthorizerKind, AuthorizerProtocol, PolicyMode};
use crate::validation::SpecError;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The most entries of `exceptAny`.
const MAX_EXCEPTIONS: usize = 16;
/// The most conditions on headers in a rule, and the most places of a token.
const MAX_HEADERS: usize = 16;

/// The fields of a rule that decide about a connection.
pub const CONNECTION_FIELDS: &[&str] =
    &["identities", "clusters", "namespaces", "ports", "hosts", "addresses"];
/// The fields of a rule that only a Gateway's policy may have.
pub const GATEWAY_CLIENT_FIELDS: &[&str] = &["hosts", "addresses"];
/// The fields of a rule that match a request.
pub const REQUEST_FIELDS: &[&str] = &["methods", "paths", "headers"];
/// The fields of a rule that check a request's credentials.
pub const CREDENTIAL_FIELDS: &[&str] = &["token", "authorizer"];
const EXCEPTION_FIELDS: &[&str] = &["except", "exceptAny"];

pub(super) const IN_RULE: &[&[&str]] = &[CONNECTION_FIELDS, &["http", "deny"]];
pub(super) const IN_HTTP: &[&[&str]] = &[CONNECTION_FIELDS, REQUEST_FIELDS, CREDENTIAL_FIELDS];
pub(super) const IN_DENY: &[&[&str]] = &[CONNECTION_FIELDS, &["http"], EXCEPTION_FIELDS];
pub(super) const IN_DENIED_HTTP: &[&[&str]] = &[CONNECTION_FIELDS, REQUEST_FIELDS];
pub(super) const IN_EXCEPTION: &[&[&str]] = &[CONNECTION_FIELDS, REQUEST_FIELDS, &["token"]];

const MISPLACED_EXCEPTION_ERROR: &str = "is a field of deny; indent it one level deeper than deny";
const CREDENTIALS_IN_DENY_ERROR: &str =
    "cannot be denied; write a token in except, and an authorizer in an http rule without deny";

/// An AccessPolicy's `spec`. A reader gets the rules as JSON, so that it can report an error in each of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct AccessPolicySpec<Rule = AccessRuleSpec> {
    /// The Gateway, the route or the exit that the policy protects, instead of pods.
    pub target_ref: Option<TargetRef>,
    /// A Kubernetes label selector.
    pub pod_selector: Option<Value>,
    /// Whether violations are denied or only reported.
    pub mode: Option<PolicyMode>,
    /// How plaintext callers are treated.
    pub mtls: Option<PodMtlsMode>,
    /// The allow and deny rules.
    pub rules: Option<Vec<Rule>>,
}

/// How plaintext callers are treated. Ordered from least to most strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PodMtlsMode {
    /// Allow plaintext callers.
    Permissive,
    /// Allow and report plaintext callers.
    Audit,
    /// Reject plaintext callers.
    Strict,
}

/// A reference to a Gateway, a route or a ForeignService.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "the fields of every Kubernetes reference")]
pub struct TargetRef {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub name: Option<String>,
    pub namespace: Option<String>,
    pub section_name: Option<String>,
}

/// An item of `spec.rules`, or an object that is nested in one. [`AccessRuleSpec::read`] checks which fields stand where.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "`AccessRule` and the CRD document the fields")]
pub struct AccessRuleSpec {
    pub identities: List<String>,
    pub clusters: List<String>,
    pub namespaces: List<String>,
    pub hosts: List<String>,
    pub addresses: List<String>,
    pub ports: List<Port>,
    pub methods: List<String>,
    pub paths: List<String>,
    pub headers: List<HeaderMatchSpec, MAX_HEADERS>,
    pub token: Option<TokenSpec>,
    pub authorizer: Option<AuthorizerSpec>,
    pub http: Option<Box<AccessRuleSpec>>,
    pub deny: Option<Box<AccessRuleSpec>>,
    pub except: Option<Box<AccessRuleSpec>>,
    pub except_any: List<AccessRuleSpec, MAX_EXCEPTIONS>,
}

/// An item of a rule's `headers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "`HeaderMatch` and the CRD document the fields")]
pub struct HeaderMatchSpec {
    pub name: Option<String>,
    pub values: List<String>,
    pub not_values: List<String>,
}

/// An item of a token's `from`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "`TokenLocation` and the CRD document the fields")]
pub struct TokenLocationSpec {
    pub header: Option<String>,
    pub prefix: Option<String>,
    pub cookie: Option<String>,
    pub query_parameter: Option<String>,
}

/// The `token` of a rule or an exception.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "`TokenRule` and the CRD document the fields")]
pub struct TokenSpec {
    pub issuer: Option<String>,
    pub audiences: List<String>,
    pub any_audience: Option<bool>,
    pub optional: Option<bool>,
    pub claims: Option<BTreeMap<String, List<String>>>,
    pub jwks_uri: Option<String>,
    pub jwks: Option<String>,
    pub ca_bundle: Option<String>,
    pub cluster_keys: Option<bool>,
    pub allow_plaintext_jwks: Option<bool>,
    pub from: List<TokenLocationSpec, MAX_HEADERS>,
    pub from_authorizer: Option<bool>,
    pub claim_headers: Option<BTreeMap<String, String>>,
    pub payload_header: Option<String>,
}

/// The `authorizer` of a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "`Authorizer` and the CRD document the fields")]
pub struct AuthorizerSpec {
    pub service: Option<String>,
    pub namespace: Option<String>,
    pub kind: Option<AuthorizerKind>,
    pub port: Option<Port>,
    pub protocol: Option<AuthorizerProtocol>,
    pub timeout: Option<String>,
    pub path_prefix: Option<String>,
    pub path: Option<String>,
    pub admit_statuses: List<u16>,
    pub request_headers: List<String>,
    pub response_headers: List<String>,
    pub client_headers: List<String>,
}

impl TryFrom<String> for AuthorizerKind {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        match text.as_str() {
            "Service" => Ok(AuthorizerKind::Service),
            "ServiceImport" => Ok(AuthorizerKind::ServiceImport),
            "Pod" => Ok(AuthorizerKind::Pod),
            _ => Err(ValueError::Expected("Service, ServiceImport or Pod")),
        }
    }
}

impl TryFrom<String> for AuthorizerProtocol {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        match text.as_str() {
            "GRPC" => Ok(AuthorizerProtocol::Grpc),
            "HTTP" => Ok(AuthorizerProtocol::Http),
            _ => Err(ValueError::Expected("GRPC or HTTP")),
        }
    }
}

impl AccessPolicySpec<Value> {
    /// Reads the top-level fields of a `spec`.
    #[must_use]
    pub fn read(spec: &Value) -> PartialSpec<Self> {
        read_partial(spec, |name, value| match name {
            "targetRef" => {
                let is_route = value["kind"].as_str().is_some_and(|kind| kind.ends_with("Route"));
                let unsupported: &[&str] = if is_route { &["port"] } else { &["sectionName", "port"] };
                JsonObject::new(FieldPath::spec().field(name), value)?
                    .forbid(unsupported, "is not supported; name hosts or ports in the rules")
            }
            _ => Ok(()),
        })
    }
}

impl AccessRuleSpec {
    /// Reads the item of `spec.rules` at `path`.
    ///
    /// # Errors
    /// Fails if a field is unknown, misplaced or empty, or has the wrong type.
    pub fn read(path: &FieldPath, rule: &Value) -> Result<Self, SpecError> {
        check_rule_layout(&JsonObject::new(path.clone(), rule)?)?;
        read(path, rule)
    }
}

fn check_rule_layout(rule: &JsonObject<'_>) -> Result<(), SpecError> {
    rule.forbid(EXCEPTION_FIELDS, MISPLACED_EXCEPTION_ERROR)?;
    if let Some(deny) = sole_object(rule, "deny")? {
        return check_deny_layout(&deny);
    }
    if let Some(http) = sole_object(rule, "http")? {
        http.forbid(&["deny"], "is inside http; write the rule as `deny: {http: ...}`")?;
        return http.allow_only(IN_HTTP);
    }
    rule.forbid(
        &[REQUEST_FIELDS, CREDENTIAL_FIELDS].concat(),
        "is a field of http; write the whole rule as `http: {ports, methods, paths, ...}`",
    )?;
    rule.allow_only(IN_RULE)
}

/// The object `name`, which must be the only field of its rule.
fn sole_object<'a>(rule: &JsonObject<'a>, name: &str) -> Result<Option<JsonObject<'a>>, SpecError> {
    match rule.fields.keys().find(|other| *other != name && rule.has(name)) {
        Some(other) => Err(rule.path.field(other).error(format!("is beside {name}; move it into {name}"))),
        None => rule.object(name),
    }
}

fn check_deny_layout(deny: &JsonObject<'_>) -> Result<(), SpecError> {
    deny.forbid(CREDENTIAL_FIELDS, CREDENTIALS_IN_DENY_ERROR)?;
    deny.forbid(REQUEST_FIELDS, "is a field of http; write `deny: {http: {ports, methods, paths, ...}}`")?;
    deny.allow_only(IN_DENY)?;
    check_exceptions_layout(deny)?;
    let Some(http) = deny.object("http")? else { return Ok(()) };
    deny.forbid(CONNECTION_FIELDS, "is beside http; move it into http, or into except")?;
    http.forbid(EXCEPTION_FIELDS, MISPLACED_EXCEPTION_ERROR)?;
    http.forbid(CREDENTIAL_FIELDS, CREDENTIALS_IN_DENY_ERROR)?;
    http.allow_only(IN_DENIED_HTTP)
}

fn check_exceptions_layout(deny: &JsonObject<'_>) -> Result<(), SpecError> {
    if deny.has("exceptAny") {
        deny.forbid(&["except"], "is beside exceptAny; make it an item of exceptAny")?;
    }
    if deny.fields.get("except").is_some_and(Value::is_array) {
        return Err(deny
            .path
            .field("except")
            .error("must be an object with fields; for a list, use exceptAny"));
    }
    let listed = deny.fields.get("exceptAny").and_then(Value::as_array).into_iter().flatten().enumerate();
    let listed = listed.map(|(at, item)| JsonObject::new(deny.path.field("exceptAny").item(at), item));
    for exception in deny.object("except").transpose().into_iter().chain(listed) {
        let exception = exception?;
        exception.forbid(&["http"], "is not a field of an exception; write its fields without http")?;
        exception.allow_only(IN_EXCEPTION)?;
        if !deny.has("http") {
            let reason = "needs a deny for requests; write `deny: {http: {ports: [...]}, except: ...}`";
            exception.forbid(&[REQUEST_FIELDS, CREDENTIAL_FIELDS].concat(), reason)?;
        }
    }
    Ok(())
}
