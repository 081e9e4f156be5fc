//! Parses a file's documents into index objects. Each is parsed on its own, so an invalid one affects no other.

use super::MAX_DOCUMENTS;
use super::encoding;
use super::mesh::report_injection_annotations;
use super::secrets::{empty_secret, may_hold_key, without_excerpt};
use super::split::{ObjectText, entries, json_comment_line, scalar, split_objects, unique_entry};
use super::yaml::{untyped, yaml};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_agent_ingress::inputs::IngressKind;
use sealane_agent_model::index::foreign::{ForeignMeshSpec, ForeignServiceSpec, IndexedForeign};
use sealane_agent_model::index::policy::{AccessPolicyObject, header_errors};
use sealane_agent_model::index::{
    EndpointsPart, FieldError, FieldErrors, IndexedEgressPolicy, IndexedObject, IndexedObjectKey,
    IndexedPolicy, LenientDeserialize, NamespaceObject, NamespacePart, NodeInfo, PodInfo, PodObject,
    ReferenceGrant, SERVICE_LABEL, ServiceExport, ServiceExportObject, SliceInfo, describe_parse_error,
    invalid_field_path, non_empty, service,
};
use sealane_core::kind::Kind;
use sealane_core::name::{PodKey, ServiceKey, ServiceName};
use sealane_core::text::is_likely_typo;
use sealane_route::kind::ObjectKind;
use sealane_route::object::GATEWAY_GROUP;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The result of parsing one document.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ParsedDocument {
    /// An object that the agent uses, and the errors of its dropped fields.
    Valid(IndexedObject, FieldErrors),
    /// An object of a kind that the agent ignores.
    Ignored {
        /// The document's `kind`.
        kind: String,
    },
    /// An invalid manifest document, which the agent cannot use.
    Invalid {
        /// The object that the document describes, as far as known.
        about: DocumentSubject,
        /// The service that the document belongs to, if known.
        service: Option<ServiceKey>,
        /// The path of the field that makes the document invalid.
        field: String,
        /// Why the document is invalid.
        reason: String,
    },
}

/// Which object an invalid document describes.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum DocumentSubject {
    /// The invalid document describes this object, which the agent uses.
    Object(IndexedObjectKey),
    /// The invalid document describes an object that the agent ignores.
    Other(String),
    /// The document has a name but an unknown kind. It may describe any object with that name, namespaced or not.
    Named([String; 2]),
    /// The document has no readable name, so it may describe any object.
    Unknown,
}

impl DocumentSubject {
    fn may_be_secret(&self) -> bool {
        match self {
            Self::Object(key) => matches!(key, IndexedObjectKey::Ingress(..)),
            Self::Other(_) | Self::Named(_) | Self::Unknown => true,
        }
    }
}

/// The objects that invalid documents may describe. They keep their last valid version.
#[derive(Debug, Default)]
pub(super) struct RetainedObjects {
    objects: BTreeSet<IndexedObjectKey>,
    names: BTreeSet<String>,
    all: bool,
    /// Whether all of the file's policies are retained. Any error may hide a policy, and a policy that disappears
    /// leaves its pods unprotected.
    policies: bool,
}

impl RetainedObjects {
    /// Records which objects an invalid document may describe, so that they keep their last valid version.
    pub(super) fn add(&mut self, about: &DocumentSubject) {
        self.policies = true;
        match about {
            DocumentSubject::Object(key) => drop(self.objects.insert(key.clone())),
            DocumentSubject::Other(_) => {}
            DocumentSubject::Named(names) => self.names.extend(names.iter().cloned()),
            DocumentSubject::Unknown => self.all = true,
        }
    }

    /// Whether an invalid document may describe this object.
    pub(super) fn contains(&self, key: &IndexedObjectKey) -> bool {
        let is_named = || {
            let object = key.to_string();
            object.split_once(' ').is_some_and(|(_kind, name)| self.names.contains(name))
        };
        self.all
            || (self.policies && key.is_policy())
            || self.objects.contains(key)
            || (!self.names.is_empty() && is_named())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DocumentHeader {
    api_version: String,
    kind: String,
    metadata: DocumentHeaderMeta,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DocumentHeaderMeta {
    name: String,
    namespace: Option<String>,
    /// The object's labels as raw JSON, so that invalid ones do not fail header parsing. The code that needs them reports
    /// the error.
    labels: serde_json::Value,
}

/// A document with its position in the file (from 1) and its path within a List.
pub(super) type LocatedDocument = (usize, String, ParsedDocument);

/// Parses up to `max_documents` objects of a file.
pub(super) fn parse(name: &str, text: &str, max_documents: usize) -> Result<Vec<LocatedDocument>, String> {
    let is_json = Path::new(name).extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
    let pieces = split_objects(text, max_documents)
        .ok_or_else(|| format!("holds more than {max_documents} documents"))?;
    let placed = |piece: ObjectText<'_>| {
        let document = match parse_document(&piece.text, is_json) {
            ParsedDocument::Invalid { about, service, field, reason } => ParsedDocument::Invalid {
                about,
                service,
                field,
                reason: offset_line_number(&reason, piece.lines),
            },
            found => found,
        };
        (piece.document, piece.list_path, document)
    };
    Ok(pieces.into_iter().map(placed).collect())
}

/// Shifts the line number in an error from the document to the file, where the document starts `lines` further down.
pub(super) fn offset_line_number(reason: &str, lines: usize) -> String {
    let (before, rest) = reason.split_once("line ").unwrap_or((reason, ""));
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    match rest[..digits].parse::<usize>() {
        Ok(line) => format!("{before}line {}{}", line + lines, &rest[digits..]),
        Err(_) => reason.to_owned(),
    }
}

/// The effective objects of a file with errors, as text: each from `text` if that version is in effect, else from the backup
/// `before`. `None` if the file has too many documents.
pub(super) fn effective_text(
    text: &str,
    before: &str,
    parts: &BTreeMap<IndexedObjectKey, IndexedObject>,
) -> Option<String> {
    let mut output = String::new();
    let mut keep = |text: &str| push_document(&mut output, text);
    let mut copied = BTreeSet::new();
    for piece in split_objects(text, MAX_DOCUMENTS)? {
        if let ParsedDocument::Valid(part, _) = parse_document(&piece.text, false)
            && parts.get(&part.key()) == Some(&part)
            && copied.insert(part.key())
        {
            keep(&piece.text);
        }
    }
    for piece in split_objects(before, usize::MAX).unwrap_or_default() {
        if let ParsedDocument::Valid(part, _) = parse_document(&piece.text, false)
            && parts.contains_key(&part.key())
            && copied.insert(part.key())
        {
            keep(&piece.text);
        }
    }
    Some(output)
}

fn push_document(output: &mut String, text: &str) {
    output.push_str("---\n");
    output.push_str(text.strip_prefix('\n').unwrap_or(text));
    if !text.ends_with('\n') {
        output.push('\n');
    }
}

/// A file's text as it may be stored. Each Secret keeps only its name, so that it counts as invalid and not as deleted:
/// proxies then keep their certificate if the agent starts while the file is damaged.
pub(super) fn without_keys(text: &str) -> Cow<'_, str> {
    if !may_hold_key(text) {
        return text.into();
    }
    let mut output = String::new();
    for piece in split_objects(text, usize::MAX).unwrap_or_default() {
        let ParsedDocument::Valid(object, _) = parse_document(&piece.text, false) else { continue };
        if let IndexedObjectKey::Ingress(IngressKind::Secret, name) = object.key() {
            push_document(&mut output, &empty_secret(&name));
        } else {
            push_document(&mut output, &piece.text);
        }
    }
    output.into()
}

/// Parses one document. In a JSON file, syntax errors are reported as JSON errors.
pub(super) fn parse_document(text: &str, is_json: bool) -> ParsedDocument {
    match parse_unredacted(text, is_json) {
        ParsedDocument::Invalid { about, service, field, reason }
            if about.may_be_secret() && may_hold_key(text) =>
        {
            let FieldError { field, reason, .. } = without_excerpt(text, FieldError::new(field, reason));
            ParsedDocument::Invalid { about, service, field, reason }
        }
        parsed => parsed,
    }
}

fn parse_unredacted(text: &str, is_json: bool) -> ParsedDocument {
    if let Some(reason) = encoding::encoding_error(text) {
        return recover_header(text).unwrap_or_default().invalid_document(FieldError::new("", reason));
    }
    if let Some(line) = json_comment_line(text) {
        let reason = format!("line {line} has a comment, which JSON does not allow: remove it");
        let reason = template_error(text).unwrap_or_else(|| FieldError::new("", reason));
        return recover_header(text).unwrap_or_default().invalid_document(reason);
    }
    let mut field_errors = FieldErrors::new();
    if let Some(part) = parse_fast_path(text, &mut field_errors) {
        return ParsedDocument::Valid(part, field_errors);
    }
    let header: DocumentHeader = match yaml(text) {
        Ok(header) => header,
        Err(flaw) => {
            let damage = || if is_json { json_syntax_error(text) } else { None };
            let flaw = template_error(text).or_else(damage).unwrap_or(flaw);
            return recover_header(text).unwrap_or_default().invalid_document(flaw);
        }
    };
    field_errors.clear();
    match parse_object(text, &header, &mut field_errors) {
        Ok(Some(part)) => ParsedDocument::Valid(part, field_errors),
        Ok(None) => ParsedDocument::Ignored { kind: format!("{} {}", header.api_version, header.kind) },
        Err(flaw) => header.invalid_document(flaw),
    }
}

/// Fast path for the kinds that change most, EndpointSlices and Pods: parses once if a line states the kind, unless that
/// line is inside a string. Everything else, and any error, takes the slow path.
fn parse_fast_path(text: &str, field_errors: &mut FieldErrors) -> Option<IndexedObject> {
    // Text with `{{` may be an unrendered template, so leave it to the slow path.
    if text.contains("{{") {
        return None;
    }
    let line = |wanted: &str| text.lines().any(|line| line.trim_end() == wanted);
    if line("kind: EndpointSlice") && line("apiVersion: discovery.k8s.io/v1") {
        let (key, slice) = SliceInfo::reduce(yaml::<EndpointSlice>(text).ok()?, field_errors).ok()??;
        return Some(IndexedObject::Slice(key, slice));
    }
    if line("kind: Pod") && line("apiVersion: v1") {
        let pod = yaml::<PodObject>(text).ok().filter(|pod| pod.api_version == "v1" && pod.kind == "Pod")?;
        let (key, pod) = reduce_pod(pod, field_errors).ok()??;
        return Some(IndexedObject::Pod(key, pod));
    }
    None
}

fn reduce_pod(
    pod: PodObject,
    field_errors: &mut FieldErrors,
) -> Result<Option<(PodKey, PodInfo)>, FieldError> {
    report_injection_annotations(&pod.metadata, field_errors);
    PodInfo::reduce(pod, field_errors)
}

/// Parses and reduces an object, dropping wrongly typed items.
fn reduce_lenient<T: LenientDeserialize, R>(
    text: &str,
    field_errors: &mut FieldErrors,
    reduce: impl Fn(T, &mut FieldErrors) -> Result<R, FieldError>,
) -> Result<R, FieldError> {
    let refused = match yaml::<T>(text) {
        Ok(object) => {
            return unrendered_template_error(text).map_or_else(|| reduce(object, field_errors), Err);
        }
        Err(refused) => refused,
    };
    // YAML parses a template placeholder as a map with a map as key, which no JSON value can hold.
    let Ok(whole) = untyped::<serde_json::Value>(text) else {
        return Err(template_error(text).unwrap_or(refused));
    };
    let refused = refine_error_field::<T>(refused, text, &whole);
    let Some((left, dropped)) = T::deserialize_lenient(whole) else { return Err(refused) };
    let mut found = FieldErrors::new();
    let reduced = reduce(left, &mut found).map_err(|_| refused)?;
    field_errors.extend(dropped.merge_errors(found));
    Ok(reduced)
}

/// Narrows a parse error to the exact field path. In flow-style YAML, the error's line number identifies only an outer field
/// or none.
fn refine_error_field<T: LenientDeserialize>(
    refused: FieldError,
    text: &str,
    whole: &serde_json::Value,
) -> FieldError {
    let field = invalid_field_path::<T>(whole, &|whole| whole);
    let has_braces = text.trim_start().starts_with('{') || refused.field.contains('{');
    // Check that parsing the JSON value gives the same error. It may order fields differently, so with several errors
    // another one may come first.
    let (message, _place) = refused.reason.split_once(" (line ").unwrap_or((&refused.reason, ""));
    let is_same = T::deserialize(whole).is_err_and(|error| describe_parse_error(&error).starts_with(message));
    let is_inside = |field: &&str| is_same && (has_braces || field.starts_with(&refused.field));
    match field.strip_prefix('.').filter(is_inside) {
        Some(field) => FieldError::new(field, refused.reason),
        None => refused,
    }
}

/// The error for a template placeholder in the text, if there is one.
pub(super) fn template_error(text: &str) -> Option<FieldError> {
    let line = text.lines().position(|line| line.contains("{{"))? + 1;
    let reason =
        format!("line {line} has a placeholder of a template: render it first, as `helm template` does");
    Some(FieldError::new("", reason))
}

/// Detects an unrendered template even if all fields that the agent reads are valid. A placeholder inside a string does not
/// count.
fn unrendered_template_error(text: &str) -> Option<FieldError> {
    template_error(text).filter(|_| untyped::<serde_json::Value>(text).is_err())
}

/// The JSON syntax error in a text, if any.
fn json_syntax_error(text: &str) -> Option<FieldError> {
    let mut objects = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let error = objects.find_map(Result::err)?;
    let (line, column, message) = (error.line(), error.column(), error.to_string());
    let message = message.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&message);
    Some(FieldError::new("", format!("is not valid JSON: {message} (line {line}, column {column})")))
}

/// Recovers the header (`apiVersion`, `kind` and `metadata`) of a damaged document, if the damage is elsewhere. Returns
/// `None` if two merged objects make the header ambiguous.
fn recover_header(text: &str) -> Option<DocumentHeader> {
    let entries = entries(text);
    let metadata = unique_entry(&entries, "metadata")?;
    let whole = metadata.split_once(':')?.1.trim_end();
    // Also try the first line of `metadata` alone: a syntax error in later lines may look like part of the metadata.
    let alone = whole.lines().next().filter(|line| line.trim_start().starts_with('{'));
    let whole = [Some(whole), alone].into_iter().flatten();
    let whole = whole.map(|text| yaml(text.strip_suffix(',').unwrap_or(text))).find_map(Result::ok);
    Some(DocumentHeader {
        api_version: scalar(unique_entry(&entries, "apiVersion")?)?,
        kind: scalar(unique_entry(&entries, "kind")?)?,
        metadata: whole.or_else(|| name_and_namespace(metadata))?,
    })
}

/// Recovers the name and namespace from a `metadata` block that does not parse, if both entries are intact.
fn name_and_namespace(metadata: &str) -> Option<DocumentHeaderMeta> {
    let entries = entries(metadata.split_once('\n')?.1);
    let namespace = match entries.iter().any(|(key, _)| *key == "namespace") {
        true => Some(scalar(unique_entry(&entries, "namespace")?)?),
        // A line without a colon may be a damaged `namespace` entry, so do not assume the default namespace then.
        false if entries.iter().all(|(_, lines)| lines.contains(':')) => None,
        false => return None,
    };
    Some(DocumentHeaderMeta {
        name: scalar(unique_entry(&entries, "name")?)?,
        namespace,
        ..DocumentHeaderMeta::default()
    })
}

fn parse_object(
    text: &str,
    header: &DocumentHeader,
    field_errors: &mut FieldErrors,
) -> Result<Option<IndexedObject>, FieldError> {
    let Some(kind) = header.kind()? else { return Ok(None) };
    if let Some(kind) = ObjectKind::of(kind) {
        let (metadata, spec) = metadata_and_spec(text)?;
        return IndexedObject::of_route(kind, &metadata, &spec, None);
    }
    Ok(match kind {
        Kind::Service => Some(reduce_lenient(text, field_errors, service::reduce)?)
            .map(|(key, service)| IndexedObject::Service(key, service)),
        Kind::Pod => {
            reduce_lenient(text, field_errors, reduce_pod)?.map(|(key, pod)| IndexedObject::Pod(key, pod))
        }
        Kind::Node => Some(reduce_lenient(text, field_errors, NodeInfo::reduce)?)
            .map(|(name, node)| IndexedObject::Node(name, node)),
        Kind::Namespace => {
            let (name, namespace) =
                reduce_lenient(text, field_errors, |object: NamespaceObject, field_errors| {
                    report_injection_annotations(&object.metadata, field_errors);
                    NamespacePart::reduce(object)
                })?;
            field_errors.extend(namespace.mesh_label_error());
            field_errors.extend(namespace.local_name_errors());
            Some(IndexedObject::Namespace(name, namespace))
        }
        Kind::EndpointSlice => reduce_lenient(text, field_errors, SliceInfo::reduce)?
            .map(|(key, slice)| IndexedObject::Slice(key, slice)),
        Kind::Endpoints => reduce_lenient(text, field_errors, EndpointsPart::reduce)?
            .map(|(key, endpoints)| IndexedObject::Endpoints(key, endpoints)),
        Kind::ServiceExport => {
            let (key, export) = reduce_lenient(text, field_errors, |object: ServiceExportObject, _| {
                ServiceExport::reduce(object)
            })?;
            Some(IndexedObject::Export(key, export))
        }
        Kind::AccessPolicy => {
            let (key, policy) = reduce_policy(text, field_errors, IndexedPolicy::reduce)?;
            Some(IndexedObject::Policy(key, policy))
        }
        Kind::EgressPolicy => {
            let (key, policy) = reduce_policy(text, field_errors, IndexedEgressPolicy::reduce)?;
            Some(IndexedObject::EgressPolicy(key, policy))
        }
        Kind::ReferenceGrant => {
            let (metadata, spec) = metadata_and_spec(text)?;
            let (key, grant) = ReferenceGrant::reduce(&metadata, &spec, field_errors)?;
            Some(IndexedObject::Grant(key, grant))
        }
        Kind::ForeignMesh => {
            let (key, mesh) = reduce_foreign(text, ForeignMeshSpec::parse)?;
            Some(IndexedObject::ForeignMesh(key, mesh))
        }
        Kind::ForeignService => {
            let (key, service) = reduce_foreign(text, ForeignServiceSpec::parse)?;
            Some(IndexedObject::ForeignService(key, service))
        }
        _ => IngressKind::of(kind).map_or(Ok(None), |kind| reduce_ingress(text, kind))?,
    })
}

fn reduce_policy<R>(
    text: &str,
    field_errors: &mut FieldErrors,
    reduce: fn(AccessPolicyObject, &mut FieldErrors) -> Result<R, FieldError>,
) -> Result<R, FieldError> {
    let fields = untyped(text).map_err(|error| template_error(text).unwrap_or(error))?;
    reduce_lenient(text, field_errors, |object: AccessPolicyObject, field_errors| {
        reduce(AccessPolicyObject { header_flaws: header_errors(&fields), ..object }, field_errors)
    })
}

fn reduce_ingress(text: &str, kind: IngressKind) -> Result<Option<IndexedObject>, FieldError> {
    // Most Secrets and ConfigMaps are an application's. Their content is not the agent's concern.
    let is_data = matches!(kind, IngressKind::Secret | IngressKind::ConfigMap);
    if is_data
        && !["kubernetes.io/tls", "tls.crt", "tls.key", "ca.crt", "parameters.yaml"]
            .iter()
            .any(|key| text.contains(key))
    {
        return Ok(None);
    }
    let whole = untyped(text).map_err(|error| template_error(text).unwrap_or(error))?;
    Ok(IndexedObject::of_ingress(kind, &whole))
}

fn reduce_foreign<T>(
    text: &str,
    parse: fn(&serde_json::Value) -> Result<T, FieldError>,
) -> Result<(ServiceKey, IndexedForeign<T>), FieldError> {
    let (metadata, spec) = metadata_and_spec(text)?;
    IndexedForeign::reduce(metadata, parse(&spec), &serde_json::Value::Null)
}

/// Parses the metadata of an object, and its `spec` without a type.
fn metadata_and_spec(text: &str) -> Result<(ObjectMeta, serde_json::Value), FieldError> {
    #[derive(Deserialize)]
    struct Metadata {
        #[serde(default)]
        metadata: ObjectMeta,
    }
    let mut whole: serde_json::Value =
        untyped(text).map_err(|error| template_error(text).unwrap_or(error))?;
    let spec = whole.get_mut("spec").map(serde_json::Value::take).filter(serde_json::Value::is_object);
    let spec = spec.ok_or_else(|| FieldError::new("spec", "must be an object with fields"))?;
    Ok((yaml::<Metadata>(text)?.metadata, spec))
}

/// The core kinds that the agent ignores. Any other unknown core kind is treated as a typo.
const IGNORED_CORE_KINDS: [&str; 10] = [
    "Binding",
    "ComponentStatus",
    "Event",
    "LimitRange",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "PodTemplate",
    "ReplicationController",
    "ResourceQuota",
    "ServiceAccount",
];

/// The kinds of Gateway API that the agent ignores, although their names are similar to ones that it reads.
const IGNORED_GATEWAY_KINDS: [&str; 2] = ["UDPRoute", "BackendLBPolicy"];

/// The error for a misspelled `apiVersion` or `kind`. `None` for another project's API group, although the agent
/// rejects a manifest with an AccessPolicy or a ServiceExport of such a group.
pub(super) fn misspelled_header(api_version: &str, kind: &str) -> Option<FieldError> {
    let header = DocumentHeader {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
        ..DocumentHeader::default()
    };
    header.kind().err().filter(|_| !header.is_other_project())
}

impl DocumentHeader {
    /// The document's kind; `None` if the agent ignores it. Likely typos are errors, because ignoring them would silently
    /// remove an object.
    fn kind(&self) -> Result<Option<Kind>, FieldError> {
        if let Some(kind) = self.read_kind() {
            return Ok(Some(kind));
        }
        match (self.api_version.as_str(), self.kind.as_str()) {
            ("", _) => return Err(FieldError::new("apiVersion", "is missing")),
            (_, "") => return Err(FieldError::new("kind", "is missing")),
            (_, kind) if kind == "AccessPolicy" || self.is_egress_policy() => {
                return Err(FieldError::new(
                    "apiVersion",
                    format!("must be sealane.dev/v1alpha1 for an {kind}"),
                ));
            }
            (_, kind @ ("TrafficPolicy" | "ForeignMesh" | "ForeignService")) if self.is_sealane_group() => {
                return Err(FieldError::new(
                    "apiVersion",
                    format!("must be sealane.dev/v1alpha1 for a {kind}"),
                ));
            }
            (_, kind) if self.resembles_policy() => {
                let reason = format!(
                    "{kind:?} is not a kind that the agent reads; a policy is a sealane.dev/v1alpha1 AccessPolicy. \
                     That group also has EgressPolicy, TrafficPolicy, ForeignMesh and ForeignService"
                );
                return Err(FieldError::new("kind", reason));
            }
            (_, "ServiceExport") => {
                return Err(FieldError::new(
                    "apiVersion",
                    "must be multicluster.x-k8s.io/v1beta1 for a ServiceExport",
                ));
            }
            (version, kind) if version.starts_with("multicluster.x-k8s.io/") && kind != "ServiceImport" => {
                return Err(FieldError::new("kind", format!("{version} has no {kind:?}")));
            }
            ("v1", "List") => return Err(FieldError::new("items", "cannot be read as a list of objects")),
            ("v1", kind) if !IGNORED_CORE_KINDS.contains(&kind) => {
                return Err(FieldError::new("kind", format!("v1 has no {kind:?}")));
            }
            (_, "EndpointSlice") => {
                return Err(FieldError::new(
                    "apiVersion",
                    "must be discovery.k8s.io/v1 for an EndpointSlice",
                ));
            }
            (version, kind) if version.starts_with("discovery.k8s.io/") && !kind.ends_with("List") => {
                return Err(FieldError::new("kind", format!("{version} has no {kind:?}")));
            }
            (version, _) if version != "v1" && ["v1", "core/v1"].contains(&&*version.to_lowercase()) => {
                return Err(FieldError::new("apiVersion", format!("{version:?} must be written v1")));
            }
            (version, kind) if self.resembles_read_kind() => {
                let field = if Kind::parse(kind).is_some() { "apiVersion" } else { "kind" };
                return Err(FieldError::new(field, format!("{version} has no {kind:?}")));
            }
            _ => {}
        }
        Ok(None)
    }

    /// The kind, if the agent reads it in the document's API version. Other API groups have kinds with the same names.
    fn read_kind(&self) -> Option<Kind> {
        let kind = Kind::parse(&self.kind).filter(|kind| kind.is_read_from_manifests())?;
        let is_read = match self.api_version.split_once('/') {
            // Files may have versions of Gateway API that API servers no longer serve.
            Some((GATEWAY_GROUP, version)) if kind.group() == GATEWAY_GROUP => {
                IngressKind::of(kind).is_some()
                    || ["v1", "v1beta1", "v1alpha3", "v1alpha2"].contains(&version)
            }
            _ => kind.versions().iter().any(|version| kind.api_version(version) == self.api_version),
        };
        is_read.then_some(kind)
    }

    /// Whether the header is a misspelling of a kind that the agent reads: a similar name in the kind's API group, or its
    /// name in a similar group.
    fn resembles_read_kind(&self) -> bool {
        let is_other_kind = |kind: Kind| !kind.is_read_from_manifests();
        if IGNORED_GATEWAY_KINDS.contains(&self.kind.as_str())
            || Kind::parse(&self.kind).is_some_and(is_other_kind)
        {
            return false;
        }
        let (name, api_version) = (self.kind.to_lowercase(), self.api_version.to_lowercase());
        let group = api_version.split('/').next().unwrap_or_default();
        let is_near =
            |kind: Kind| is_likely_typo(&name, &kind.name().to_lowercase()) || name == kind.plural();
        Kind::ALL.into_iter().filter(|kind| kind.is_read_from_manifests() && kind.is_custom()).any(|kind| {
            if kind.name().eq_ignore_ascii_case(&name) {
                // A TrafficPolicy is easily given the `apiVersion` of the routes beside it.
                group.starts_with(kind.group())
                    || is_likely_typo(group, kind.group())
                    || group == GATEWAY_GROUP
            } else {
                group.starts_with(kind.group()) && is_near(kind)
            }
        })
    }

    /// Whether the API group is a domain name that resembles none of the groups that the agent knows.
    fn is_other_project(&self) -> bool {
        let api_version = self.api_version.to_lowercase();
        let group = api_version.split('/').next().unwrap_or_default();
        group.split_once('.').is_some_and(|(name, _)| !is_likely_typo(name, "sealane"))
            && !Kind::ALL.into_iter().any(|kind| is_likely_typo(group, kind.group()))
            && !self.resembles_read_kind()
    }

    fn is_sealane_group(&self) -> bool {
        self.api_version.to_lowercase().starts_with("sealane.")
    }

    /// Whether the document is an EgressPolicy, perhaps with a wrong `apiVersion`. Other projects have a kind of that name too.
    fn is_egress_policy(&self) -> bool {
        let group = self.api_version.split_once('.');
        self.kind == "EgressPolicy"
            && (self.is_sealane_group() || group.is_none_or(|(name, _)| is_likely_typo(name, "sealane")))
    }

    /// Whether the document is an AccessPolicy, perhaps misspelled. Any unknown kind in Sealane's API group counts as one.
    fn resembles_policy(&self) -> bool {
        (self.is_sealane_group()
            && ![
                "Admission",
                "AdmissionList",
                "EgressPolicy",
                "TrafficPolicy",
                "ForeignMesh",
                "ForeignService",
            ]
            .contains(&self.kind.as_str()))
            || ["accesspolicy", "accesspolicies"]
                .iter()
                .any(|kind| is_likely_typo(&self.kind.to_lowercase(), kind))
    }

    /// Marks the document as invalid with this error.
    fn invalid_document(&self, FieldError { field, reason, .. }: FieldError) -> ParsedDocument {
        let about = self.subject();
        let service = match &about {
            DocumentSubject::Object(IndexedObjectKey::Slice(key)) => {
                let named = self.metadata.labels.get(SERVICE_LABEL).and_then(serde_json::Value::as_str);
                let named = named.and_then(|name| ServiceName::parse(name).ok());
                named.map(|name| ServiceKey { namespace: key.namespace.clone(), name })
            }
            DocumentSubject::Object(key) => key.service().cloned(),
            DocumentSubject::Named([name, _]) => ServiceKey::parse(name).ok(),
            DocumentSubject::Other(_) | DocumentSubject::Unknown => None,
        };
        ParsedDocument::Invalid { about, service, field, reason }
    }

    /// Identifies the object that this manifest document describes, as far as its kind and name can be read.
    fn subject(&self) -> DocumentSubject {
        let (name, namespace) = (&self.metadata.name, non_empty(self.metadata.namespace.as_deref()));
        let is_read = |named: &str| !named.is_empty() && encoding::encoding_error(named).is_none();
        let is_named = is_read(name) && namespace.is_none_or(is_read);
        let of_namespace = namespace.map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let other = || DocumentSubject::Other(format!("{} {of_namespace}{name}", self.kind));
        match (self.kind(), self.key()) {
            (Ok(None), _) => other(),
            (_, Some(key)) => DocumentSubject::Object(key),
            // The name is invalid, so the document cannot describe an existing object.
            (Ok(Some(_)), None) if is_named => other(),
            (Err(_), None) if is_named => {
                let namespace = namespace.unwrap_or("default");
                DocumentSubject::Named([format!("{namespace}/{name}"), name.clone()])
            }
            _ => DocumentSubject::Unknown,
        }
    }

    /// The object's key, if the agent uses its kind and its name is valid.
    fn key(&self) -> Option<IndexedObjectKey> {
        let DocumentHeaderMeta { name, namespace, .. } = &self.metadata;
        let kind = match Kind::parse(&self.kind) {
            Some(Kind::EgressPolicy) => Kind::EgressPolicy,
            _ if self.resembles_policy() => Kind::AccessPolicy,
            // Other API groups have a kind Gateway too.
            Some(kind) if IngressKind::of(kind).is_some() => self.read_kind()?,
            kind => kind?,
        };
        let namespace = non_empty(namespace.as_deref()).unwrap_or("default");
        IndexedObjectKey::new(kind, namespace, non_empty(Some(name))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invalid_field(api_version: &str, kind: &str) -> Option<String> {
        let text = format!("apiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: web}}\nspec: {{}}\n");
        match parse_document(&text, false) {
            ParsedDocument::Invalid { field, .. } => Some(field),
            ParsedDocument::Valid(..) | ParsedDocument::Ignored { .. } => None,
        }
    }

    #[test]
    fn misspelled_kind_or_group_is_an_error_for_every_kind() {
        let mut skipped = Vec::new();
        for kind in Kind::ALL.into_iter().filter(|kind| kind.is_read_from_manifests()) {
            let (api_version, name) = (kind.api_version(kind.versions()[0]), kind.name());
            let names = [name.to_uppercase(), kind.plural().to_owned(), name[..name.len() - 1].to_owned()];
            let wrong =
                names.iter().filter(|name| invalid_field(&api_version, name).as_deref() != Some("kind"));
            skipped.extend(wrong.map(|name| format!("{api_version} {name}")));
            let groups = [kind.group().to_owned(), api_version.replacen('a', "", 1)];
            let wrong =
                groups.iter().filter(|group| kind.is_custom() && invalid_field(group, name).is_none());
            skipped.extend(wrong.map(|group| format!("{group} {name}")));
        }
        assert_eq!(skipped, Vec::<String>::new());
    }

    #[test]
    fn similar_kinds_of_other_projects_are_skipped() {
        for (api_version, kind) in [
            ("gateway.networking.k8s.io/v1alpha2", "UDPRoute"),
            ("gateway.networking.k8s.io/v1alpha2", "BackendLBPolicy"),
            ("gateway.networking.x-k8s.io/v1alpha1", "XListenerSet"),
            ("networking.istio.io/v1", "Gateway"),
            ("multicluster.x-k8s.io/v1beta1", "ServiceImport"),
            ("serving.knative.dev/v1", "Service"),
        ] {
            assert_eq!(invalid_field(api_version, kind), None, "{api_version} {kind}");
        }
    }
}
