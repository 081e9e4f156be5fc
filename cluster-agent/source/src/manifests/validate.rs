//! Checks the objects of some files with the agent's parsers and route compiler, for `sealane validate`. It needs no cluster, so
//! it does not check what a reference points to.
//!
//! Invariant: the result does not depend on how the objects are split into files.

mod between_objects;
mod gateways;
mod metadata;

use super::documents::{ParsedDocument, misspelled_header, parse_document};
use super::untyped_objects::UntypedObject;
use super::yaml::untyped;
use super::{MAX_FOLDERS, scan};
use sealane_agent_model::access_findings::rule_findings;
use sealane_agent_model::index::policy::header_errors;
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject, describe_parse_error};
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::kind::Kind;
use sealane_core::name::ClusterName;
use sealane_core::text::is_likely_typo;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{GATEWAY_GROUP, RoutingObject, SCOPE_ANNOTATION, TargetKind};
use sealane_runtime::error_text::describe_io_error;
use serde_json::Value;
use std::path::{Path, PathBuf};

pub use super::MAX_MANIFEST_BYTES;
pub use super::untyped_objects::ManifestText;

/// Checks an object that the agent does not read. Returns `None` to skip it.
pub type ExtraCheck = fn(&Value) -> Option<FieldErrors>;

/// The result for one object of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidatedObject {
    /// The kind, namespace and name, as far as they are readable.
    pub object: Option<String>,
    /// The errors with their lines in the file, from 1. `None` if the object was skipped.
    pub errors: Option<Vec<(usize, FieldError)>>,
    /// The findings about an object without errors, with their lines.
    pub warnings: Vec<(usize, FieldError)>,
    /// Why the object or a part of it was not checked, although the agent may read it.
    pub unchecked: Option<UncheckedReason>,
}

/// Why an object that the agent may read, or a part of it, cannot be checked.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum UncheckedReason {
    /// Only a Gateway of Sealane would make the object Sealane's.
    NoGateway,
    /// The agent's rules for a Service, a Pod or the like apply only to manifest clusters. Sealane's labels and annotations are checked.
    BuiltInKind,
    /// The object or its pod template has these labels and annotations of Sealane, whose values are not checked.
    MetadataKeys(Vec<String>),
}

impl std::fmt::Display for UncheckedReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoGateway => f.write_str("belongs to no Gateway of Sealane in these files"),
            Self::BuiltInKind => {
                f.write_str("only Sealane's labels and annotations are checked for this kind")
            }
            Self::MetadataKeys(keys) => write!(f, "no offline check for {}", keys.join(", ")),
        }
    }
}

/// One object of a run.
struct InputObject<'a> {
    /// The position and the path of its file.
    file: (usize, &'a Path),
    text: UntypedObject<'a>,
    whole: Value,
    parsed: ParsedDocument,
}

/// The YAML and JSON files in a folder and its subfolders, without hidden ones.
///
/// # Errors
/// Fails if a folder cannot be listed.
pub fn manifest_files(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let listing = scan::list(folder, Some(MAX_FOLDERS))
        .map_err(|error| format!("cannot be listed: {}", describe_io_error(&error)))?;
    match listing.unlisted.first_key_value() {
        Some((name, reason)) => Err(format!("{name} {reason}")),
        None => Ok(listing.names.iter().map(|name| folder.join(name)).collect()),
    }
}

/// Checks all objects of one file.
///
/// # Errors
/// Fails if the file has too many documents.
pub fn validate(path: &Path, bytes: Vec<u8>, extra: ExtraCheck) -> Result<Vec<ValidatedObject>, String> {
    validate_files(&[(path, ManifestText::decode(bytes))], extra).remove(0)
}

/// Checks the objects of all files together. Returns the objects of each file, or an error if it has too many documents.
#[must_use]
pub fn validate_files(
    files: &[(&Path, ManifestText)],
    extra: ExtraCheck,
) -> Vec<Result<Vec<ValidatedObject>, String>> {
    let (mut results, mut objects) = (Vec::new(), Vec::new());
    for (at, (path, text)) in files.iter().enumerate() {
        let is_json = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
        results.push(text.objects().map(|found| {
            objects.extend(found.into_iter().map(|text| {
                let (whole, parsed) =
                    (untyped(text.text()).unwrap_or_default(), parse_document(text.text(), is_json));
                InputObject { file: (at, *path), text, whole, parsed }
            }));
            Vec::new()
        }));
    }
    let gateways = gateways::InputGateways::of(objects.iter().map(|object| &object.parsed));
    let mut validated = Vec::from_iter(objects.iter().map(|object| check_object(object, &gateways, extra)));
    between_objects::check(&objects, &mut validated);
    for (object, validated) in objects.iter().zip(validated) {
        if let Ok(of_file) = &mut results[object.file.0] {
            of_file.push(validated);
        }
    }
    results
}

fn check_object(
    object: &InputObject<'_>,
    gateways: &gateways::InputGateways,
    extra: ExtraCheck,
) -> ValidatedObject {
    let whole = &object.whole;
    let (errors, unchecked) = if is_inventory(whole) {
        let (errors, keys) = metadata::check(&object.parsed, whole);
        let reason =
            if keys.is_empty() { UncheckedReason::BuiltInKind } else { UncheckedReason::MetadataKeys(keys) };
        let is_named = errors.is_empty() || reason != UncheckedReason::BuiltInKind;
        (Some(errors).filter(|errors| !errors.is_empty()), is_named.then_some(reason))
    } else {
        let errors = check(gateways.check(object.parsed.clone()), whole, extra);
        let unchecked = errors.is_none().then(|| skip_reason(object)).flatten();
        (errors, unchecked)
    };
    ValidatedObject {
        object: display_name(whole),
        unchecked,
        errors: errors.map(|errors| errors.into_iter().map(|error| object.text.locate(error)).collect()),
        warnings: Vec::from_iter(target_namespace_warning(object).map(|warning| object.text.locate(warning))),
    }
}

/// Whether the agent reads the object as a fact about the cluster, and not as configuration.
fn is_inventory(whole: &Value) -> bool {
    let has_version =
        |kind: Kind| kind.versions().iter().any(|it| whole["apiVersion"] == kind.api_version(it));
    whole["kind"].as_str().and_then(Kind::parse).is_some_and(|kind| kind.is_inventory() && has_version(kind))
}

/// Why a skipped object is named; `None` if it does not concern Sealane.
fn skip_reason(object: &InputObject<'_>) -> Option<UncheckedReason> {
    if matches!(object.parsed, ParsedDocument::Valid(..)) {
        return Some(UncheckedReason::NoGateway);
    }
    let keys = metadata::pod_template_keys(&object.whole);
    (!keys.is_empty()).then_some(UncheckedReason::MetadataKeys(keys))
}

/// The CRD has no `targetRef.namespace`. It is no error, because a manifest cluster accepts the policy's own namespace there.
fn target_namespace_warning(object: &InputObject<'_>) -> Option<FieldError> {
    let is_valid_policy = matches!(&object.parsed, ParsedDocument::Valid(IndexedObject::Policy(..), errors) if errors.is_empty());
    (is_valid_policy && object.whole["spec"]["targetRef"].get("namespace").is_some()).then(|| {
        let reason =
            "Kubernetes refuses this field: remove it. The target is always in the policy's namespace";
        FieldError::new("spec.targetRef.namespace", reason)
    })
}

fn field_error(finding: ConfigFinding) -> FieldError {
    FieldError::new(finding.field, format!("{}; {}", finding.cause, finding.effect))
}

/// The keys without a value, as an unset variable of a template leaves them. Agents and API servers use the default instead.
fn empty_fields(value: &Value, field: &str) -> FieldErrors {
    match value {
        Value::Null => {
            vec![FieldError::new(field, "has no value, so its default applies; fill it in, or remove it")]
        }
        Value::Object(all) => {
            all.iter().flat_map(|(name, value)| empty_fields(value, &format!("{field}.{name}"))).collect()
        }
        Value::Array(all) => all
            .iter()
            .enumerate()
            .flat_map(|(at, value)| empty_fields(value, &format!("{field}[{at}]")))
            .collect(),
        _ => Vec::new(),
    }
}

fn display_name(whole: &Value) -> Option<String> {
    let (kind, name) = (whole["kind"].as_str()?, whole["metadata"]["name"].as_str()?);
    let namespace = whole["metadata"]["namespace"].as_str().map(|namespace| format!("{namespace}/"));
    Some(format!("{kind} {}{name}", namespace.unwrap_or_default()))
}

/// The errors of one object, or `None` to skip it.
fn check(parsed: ParsedDocument, whole: &Value, extra: ExtraCheck) -> Option<FieldErrors> {
    let [version, kind] = ["apiVersion", "kind"].map(|name| whole[name].as_str().unwrap_or_default());
    match parsed {
        ParsedDocument::Invalid { field, reason, .. } => Some(vec![FieldError::new(field, reason)]),
        ParsedDocument::Valid(
            IndexedObject::Route(route) | IndexedObject::GatewayRoute(route),
            of_gateways,
        ) => {
            let mut errors = [header_mistakes(whole), route_errors(&route.object)].concat();
            if errors.is_empty() {
                errors = of_gateways;
            }
            if errors.is_empty() && route.object.meta.key.kind == ObjectKind::TrafficPolicy {
                errors = empty_fields(&whole["spec"], "spec");
            }
            Some(errors)
        }
        ParsedDocument::Valid(IndexedObject::Policy(key, policy), errors) => {
            let certain =
                rule_findings(&key, &policy).into_iter().filter(|finding| !finding.kind.needs_confirmation());
            Some(errors.into_iter().chain(certain.map(field_error)).collect())
        }
        ParsedDocument::Valid(IndexedObject::Export(_, export), errors) => {
            let notes = export.notes.iter().map(|note| {
                let (field, reason) = note.split_once(": ").unwrap_or(("", note));
                FieldError::new(field, reason)
            });
            Some(errors.into_iter().chain(notes).chain(unknown_export_fields(whole)).collect())
        }
        ParsedDocument::Valid(IndexedObject::ForeignMesh(key, mesh), _) => {
            let name = ClusterName::parse(key.name.as_str())
                .map_err(|error| FieldError::new("metadata.name", error.to_string()));
            Some(name.err().into_iter().chain(mesh.spec.err()).collect())
        }
        ParsedDocument::Valid(IndexedObject::ForeignService(_, service), _) => {
            Some(Vec::from_iter(service.spec.err()))
        }
        ParsedDocument::Valid(_, errors) => Some(errors),
        ParsedDocument::Ignored { .. }
            if version.starts_with(GATEWAY_GROUP) && ObjectKind::parse(kind).is_some() =>
        {
            ignored_route_error(version, &whole["spec"]).map(|error| vec![error])
        }
        ParsedDocument::Ignored { .. } => {
            route_group_error(version, kind).map(|error| vec![error]).or_else(|| extra(whole))
        }
    }
}

/// The error that [`validate`] reports for a misspelled `apiVersion` or `kind`. `None` for an object of another project, and
/// for a document without an `apiVersion`.
#[must_use]
pub fn misspelled_type(whole: &Value) -> Option<FieldError> {
    let (version, kind) = (whole["apiVersion"].as_str()?, whole["kind"].as_str().unwrap_or_default());
    misspelled_header(version, kind).or_else(|| route_group_error(version, kind))
}

/// The error for a route in another API group of Kubernetes, such as that of Ingress.
fn route_group_error(version: &str, kind: &str) -> Option<FieldError> {
    let is_other_group = version.contains(".k8s.io/") && !version.starts_with(GATEWAY_GROUP);
    (is_other_group && ObjectKind::parse(kind).is_some())
        .then(|| FieldError::new("apiVersion", format!("must begin with {GATEWAY_GROUP}/")))
}

fn unknown_export_fields(whole: &Value) -> impl Iterator<Item = FieldError> {
    let names = whole["spec"].as_object().into_iter().flat_map(serde_json::Map::keys);
    names.filter(|name| !["exportedLabels", "exportedAnnotations"].contains(&name.as_str())).map(|name| {
        FieldError::new(format!("spec.{name}"), "is neither exportedLabels nor exportedAnnotations")
    })
}

/// The agent ignores a route that has no Service or ServiceImport as a parent. Finds the typos that lead to that.
fn ignored_route_error(version: &str, spec: &Value) -> Option<FieldError> {
    let Some(parents) = spec["parentRefs"].as_array().filter(|parents| !parents.is_empty()) else {
        let error = FieldError::new("spec.parentRefs", "must be a list with at least one parent");
        return spec["useDefaultGateways"].is_null().then_some(error);
    };
    parents.iter().enumerate().find_map(|(at, parent)| {
        let field = format!("spec.parentRefs[{at}].kind");
        let Some(written) = parent["kind"].as_str() else {
            let is_gateway = parent["group"].as_str().is_none_or(|group| group == GATEWAY_GROUP);
            return (!is_gateway)
                .then(|| FieldError::new(field, "is missing: write Service or ServiceImport"));
        };
        let kind = ["Service", "ServiceImport"]
            .into_iter()
            .find(|kind| is_likely_typo(&written.to_lowercase(), &kind.to_lowercase()))?;
        Some(match written == kind {
            true => FieldError::new("apiVersion", format!("{version} is not a version that Sealane reads")),
            false => FieldError::new(field, format!("must be written {kind}")),
        })
    })
}

/// Unknown fields outside the `spec` of a route or a TrafficPolicy, and a misspelled or misplaced scope.
fn header_mistakes(whole: &Value) -> FieldErrors {
    let mut errors = whole.as_object().map(header_errors).unwrap_or_default();
    for map in ["annotations", "labels"] {
        let keys = whole["metadata"][map].as_object().into_iter().flat_map(serde_json::Map::keys);
        let resembles = |key: &&String| {
            is_likely_typo(key, SCOPE_ANNOTATION) || key.starts_with("sealane.") && key.ends_with("/scope")
        };
        let wrong = keys.filter(resembles).filter(|key| map == "labels" || *key != SCOPE_ANNOTATION);
        let reason = format!("has no effect: the scope is the annotation {SCOPE_ANNOTATION}");
        errors.extend(wrong.map(|key| FieldError::new(format!("metadata.{map}[{key}]"), &reason)));
    }
    errors
}

fn route_errors(object: &RoutingObject) -> FieldErrors {
    let mut errors: FieldErrors = object
        .errors()
        .map(|error| FieldError::new(&error.field, describe_parse_error(&error.reason)))
        .collect();
    let namespace = &object.meta.key.namespace;
    for rule in object.rules() {
        let unsupported = rule.all_filters().filter_map(|filters| filters.error.as_ref()?.split_once(": "));
        errors.extend(unsupported.map(|(field, reason)| FieldError::new(field, reason)));
        if !rule.backends.is_empty() && rule.backends.iter().all(|backend| backend.weight == 0) {
            let field = format!("spec.rules[{}].backendRefs", rule.index);
            errors.push(FieldError::new(field, "all weights are 0, so every request of this rule fails"));
        }
        for backend in rule.all_backends() {
            let reason = match &backend.target {
                Err(reason) => reason.as_str(),
                Ok(target) if object.is_federated() && target.service.namespace != *namespace => {
                    "a route with the scope federation needs backends in its own namespace"
                }
                Ok(_) => continue,
            };
            let at =
                rule.backends.iter().position(|weighted| std::ptr::eq(&raw const weighted.backend, backend));
            let place = at.map(|at| format!(".backendRefs[{at}]")).unwrap_or_default();
            errors.push(FieldError::new(format!("spec.rules[{}]{place}", rule.index), reason));
        }
    }
    let mut parents = object.parents.iter().map(|parent| &parent.target);
    let can_travel = parents.any(|p| p.kind == TargetKind::Import && p.service.namespace == *namespace);
    if object.is_federated() && !object.parents.is_empty() && !can_travel {
        let reason = "federation needs a ServiceImport of the object's own namespace as a parent";
        errors.push(FieldError::new(format!("metadata.annotations[{SCOPE_ANNOTATION}]"), reason));
    }
    errors
}

#[cfg(test)]
mod limit_tests;

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTE: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: cart
  annotations: {sealane.dev/scope: cluster}
spec:
  parentRefs:
  - {group: '', kind: Service, name: cart}
  rules:
  - backendRefs:
    - name: cart-v1
      port: 80
";

    /// The line and field of each error, or `None` if every object is skipped.
    fn errors(bytes: impl Into<Vec<u8>>) -> Option<Vec<String>> {
        let objects = validate(Path::new("-"), bytes.into(), |_| None).unwrap();
        let errors = objects.into_iter().filter_map(|object| object.errors).reduce(|a, b| [a, b].concat())?;
        Some(errors.iter().map(|(line, error)| format!("{line} {}", error.field)).collect())
    }

    #[test]
    fn a_gateway_and_its_routes_are_checked_only_if_its_class_is_ours() {
        let route = ROUTE.replace("group: '', kind: Service, name: cart", "name: public");
        let file = route
            + "  hostnames: [a.test]\n---\napiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {name: public}\n\
            spec:\n  gatewayClassName: sealane\n  listeners:\n  - {name: web, port: 81, protocol: HTTP, hostname: a.test}\n";
        assert_eq!(errors(file.clone()), Some(vec![]));
        for (old, new, expected) in [
            ("port: 81", "port: web", "21 spec.listeners[0].port"),
            ("protocol: HTTP", "protocol: UDP", "21 spec.listeners[0]"),
            ("[a.test]", "[b.test]", "7 spec.parentRefs"),
            ("port: 80", "port: http", "12 spec.rules[0].backendRefs[0].port"),
        ] {
            let file = file.replace(old, new);
            assert_eq!(errors(file.replace("Name: sealane", "Name: other")), None, "{new}");
            assert_eq!(errors(file), Some(vec![expected.to_owned()]), "{new}");
        }
    }

    #[test]
    fn files_are_checked_together() {
        let gateway = "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public},\n\
            spec: {gatewayClassName: sealane, listeners: [{name: web, port: 81, protocol: HTTP}]}}";
        let typo = ROUTE
            .replace("group: '', kind: Service, name: cart", "name: public")
            .replace("backendRefs", "backendRef");
        let grpc = ROUTE.replace("HTTPRoute", "GRPCRoute");
        let (other_port, other_name) =
            (ROUTE.replace("80", "81"), ROUTE.replace("name: cart\n", "name: rollout\n"));
        let mesh = |name: &str| {
            format!(
                "apiVersion: sealane.dev/v1alpha1\nkind: ForeignMesh\nmetadata: {{name: {name}}}\n\
                spec: {{trustDomain: a.test, bundle: {{url: 'https://a.test'}}}}"
            )
        };
        let (mesh, same_domain) = (mesh("a"), mesh("b"));
        let policy = "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {name: a}\n\
            spec: {rules: [{identities: ['spiffe://cluster.local/ns/a/sa/b']}]}";
        let secret =
            "apiVersion: v1\nkind: Secret\nmetadata: {name: tls}\nstringData: {tls.crt: '', tls.key: ''}";
        let https = gateway.replace("HTTP}", "HTTPS, tls: {certificateRefs: [{name: tls}]}}");
        for (first, second, expected) in [
            (gateway, &*typo, "error spec.rules[0].backendRef"),
            (ROUTE, &typo.replace("name: cart\n", "name: other\n"), "NoGateway"),
            (&grpc, ROUTE, "error spec"),
            (ROUTE, &other_port, "error metadata.name"),
            (ROUTE, &other_name, "warning spec.rules"),
            (&mesh, &same_domain, "error spec.trustDomain"),
            (&mesh, policy, "warning spec.rules[0]"),
            (&mesh.replace("Domain: a.test", "Domain: cluster.local"), policy, ""),
            (&https, secret, "error tls.crt"),
            (gateway, secret, "NoGateway"),
            (gateway, "apiVersion: v1\nkind: Service\nmetadata: {name: a}", "BuiltInKind"),
        ] {
            let files = [first, second].map(|text| (Path::new("-"), ManifestText::decode(text.into())));
            let object = validate_files(&files, |_| None).remove(1).unwrap().remove(0);
            let errors = object.errors.iter().flatten().map(|(_, error)| format!("error {}", error.field));
            let warnings = object.warnings.iter().map(|(_, warning)| format!("warning {}", warning.field));
            let found = errors.chain(warnings).chain(object.unchecked.map(|reason| format!("{reason:?}")));
            assert_eq!(Vec::from_iter(found).join(", "), expected, "{second}");
        }
    }

    #[test]
    fn each_mistake_in_a_route_has_its_line_and_field() {
        assert_eq!(errors(ROUTE), Some(vec![]));
        for (old, new, expected) in [
            ("port: 80", "port: http", "12 spec.rules[0].backendRefs[0].port"),
            ("port: 80", "port: 80\n      wieght: 1", "13 spec.rules[0].backendRefs[0].wieght"),
            ("      port: 80\n", "", "11 spec.rules[0].backendRefs[0].port"),
            ("port: 80", "port: 80\n      kind: ServiceImport", "11 spec.rules[0].backendRefs[0]"),
            ("port: 80", "port: 80\n      port: 81", "13 spec.rules[0].backendRefs[0].port"),
            ("port: 80", "port: 80\n      weight: 0", "10 spec.rules[0].backendRefs"),
            ("port: 80", "port: 80\n    filters: [{type: Cors}]", "13 spec.rules[0].filters[0].type"),
            ("  rules:", "rules:", "9 rules"),
            ("sealane.dev/scope", "sealane.dev/scop", "5 metadata.annotations[sealane.dev/scop]"),
            ("annotations", "labels", "5 metadata.labels[sealane.dev/scope]"),
            ("gateway.networking", "networking", "1 apiVersion"),
            ("HTTPRoute", "HTTPRoutes", "2 kind"),
            ("group: '', ", "", "8 spec.parentRefs[0]"),
            ("kind: Service,", "kind: service,", "8 spec.parentRefs[0].kind"),
            ("kind: Service,", "", "8 spec.parentRefs[0].kind"),
            ("parentRefs", "parentRef", "6 spec.parentRefs"),
            ("HTTPRoute", "HttpRoute", "2 kind"),
            ("k8s.io/v1", "k8s.io/v2", "1 apiVersion"),
            ("scope: cluster", "scope: federation", "5 metadata.annotations[sealane.dev/scope]"),
        ] {
            assert_eq!(errors(ROUTE.replace(old, new)), Some(vec![expected.to_owned()]), "{new}");
        }
    }

    #[test]
    fn shadowed_route_is_a_warning() {
        let text = format!("{ROUTE}---\n{}", ROUTE.replace("name: cart\n", "name: rollout\n"));
        let objects = validate(Path::new("-"), text.clone().into(), |_| None).unwrap();
        let lines = objects.iter().flat_map(|object| &object.warnings).map(|(line, _)| *line);
        assert_eq!((lines.collect(), errors(text)), (vec![22], Some(vec![])));
    }

    #[test]
    fn empty_setting_and_scope_with_a_space_are_errors() {
        let object = |kind, spec: String| {
            errors(format!(
                "apiVersion: sealane.dev/v1alpha1\nkind: {kind}\nmetadata: {{name: a}}\nspec:\n  {spec}\n"
            ))
            .unwrap()
        };
        let traffic = |value| {
            object(
                "TrafficPolicy",
                format!("targetRef: {{kind: Service, name: a}}\n  failoverOnErrors: {value}"),
            )
        };
        assert_eq!(["", "false"].map(traffic), [vec!["6 spec.failoverOnErrors"], vec![]]);
        let access = |claim| {
            let token = format!(
                "{{issuer: 'https://login.test', audiences: [a], claims: {{{claim}: [read write]}}}}"
            );
            object("AccessPolicy", format!("rules: [{{http: {{ports: [80], token: {token}}}}}]"))
        };
        assert_eq!(["scope", "team"].map(access), [vec!["5 spec.rules[0]"], vec![]]);
    }

    #[test]
    fn target_namespace_of_an_access_policy_is_a_warning_or_an_error() {
        let policy = |namespace: &str| {
            format!(
                "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {{name: a, namespace: shop}}\n\
                spec: {{targetRef: {{kind: Gateway, name: public{namespace}}}, rules: [{{addresses: [192.0.2.0/24]}}]}}"
            )
        };
        let fields = |namespace| {
            let object = validate(Path::new("-"), policy(namespace).into(), |_| None).unwrap().remove(0);
            [object.errors.unwrap(), object.warnings]
                .map(|found| String::from_iter(found.into_iter().map(|(_, it)| it.field)))
        };
        assert_eq!(fields(""), ["", ""]);
        assert_eq!(fields(", namespace: shop"), ["", "spec.targetRef.namespace"]);
        assert_eq!(fields(", namespace: pay"), ["spec.targetRef.namespace", ""]);
    }

    #[test]
    fn objects_of_other_controllers_are_skipped() {
        let gateway_route = ROUTE.replace("group: '', kind: Service, ", "");
        let pod = "apiVersion: v1\nkind: Pod\nmetadata: {generateName: a-}\n";
        assert_eq!(errors(format!("{gateway_route}---\n{pod}")), None);
    }

    #[test]
    fn policies_exports_and_grants_are_checked() {
        let text = "\
apiVersion: sealane.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: a}
spec:
  targetRef: {kind: Service, name: a}
  retries: {budgetPercent: 101}
---
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: a}
spec:
  mtls: strict
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata:
  name: a
  annotations: {sealane.dev/traffic: near}
spec: {exportedLabel: {}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: a}
spec: {from: []}
";
        let expected = [
            "6 spec.retries.budgetPercent",
            "12 spec.mtls",
            "18 metadata.annotations[sealane.dev/traffic]",
            "19 spec.exportedLabel",
            "24 spec",
        ];
        assert_eq!(errors(text).unwrap(), expected);
    }

    #[test]
    fn lines_are_those_of_the_file_in_every_form() {
        let route = ROUTE.replace("port: 80", "port: http");
        let list = format!("apiVersion: v1\nkind: List\nitems:\n- {}", route.replace('\n', "\n  "));
        let json = serde_json::to_string_pretty(&untyped::<Value>(&route).unwrap()).unwrap();
        let forms = [
            format!("{ROUTE}---\n{route}"),
            list.replace("name: cart\n", "name: &name cart\n"),
            list,
            format!("{{\"apiVersion\": \"v1\", \"kind\": \"List\", \"items\": [\n{json}]}}"),
            json,
        ];
        for text in forms {
            let line = text.lines().position(|line| line.contains("http")).unwrap() + 1;
            let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.clone().into_bytes(), windows.into_bytes(), utf16] {
                assert_eq!(
                    errors(bytes).unwrap(),
                    [format!("{line} spec.rules[0].backendRefs[0].port")],
                    "{text}"
                );
            }
        }
    }
}
