//! Parses a file's documents into index objects. Each is parsed on its own, so an invalid one affects no other.

use super::MAX_DOCUMENTS;
use super::encoding;
use super::split::{Piece, comment, entries, only, pieces, scalar};
use super::yaml::{untyped, yaml};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use sealane_agent_model::index::policy::{AccessPolicyObject, header_flaws};
use sealane_agent_model::index::{
    EndpointsPart, FieldError, Flaws, NamespacePart, Node, Part, PartKey, Pod, PodObject, Policy, PolicyKey,
    SERVICE_LABEL, ServiceExport, ServiceExportObject, Sift, Slice, SliceKey, filled, misfit, mistake,
    service,
};
use sealane_core::name::{Namespace, PodKey, ServiceKey, ServiceName};
use sealane_core::text::is_near;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The result of parsing one document.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Document {
    /// An object that the agent uses, and the errors of its dropped fields.
    Part(Part, Flaws),
    /// An object of a kind that the agent ignores.
    Ignored {
        /// The document's `kind`.
        kind: String,
    },
    /// An unusable document.
    Bad {
        /// The object that it describes, as far as known.
        about: About,
        /// The service that the document belongs to, if known.
        service: Option<ServiceKey>,
        /// The invalid field.
        field: String,
        /// Why it is invalid.
        reason: String,
    },
}

/// Which object an invalid document describes.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum About {
    /// An object that the agent uses.
    Object(PartKey),
    /// An object that the agent ignores.
    Other(String),
    /// An object of an unknown kind. It may mean any object with this name, namespaced or not.
    Named([String; 2]),
    /// Unknown: it may mean any object.
    Unknown,
}

/// The objects that invalid documents may describe. They keep their last valid version.
#[derive(Debug, Default)]
pub(super) struct Meant {
    objects: BTreeSet<PartKey>,
    names: BTreeSet<String>,
    all: bool,
    /// Any error may hide an AccessPolicy, and a policy that disappears leaves its pods unprotected.
    policies: bool,
}

impl Meant {
    /// Adds the subject of an invalid document.
    pub(super) fn add(&mut self, about: &About) {
        self.policies = true;
        match about {
            About::Object(key) => drop(self.objects.insert(key.clone())),
            About::Other(_) => {}
            About::Named(names) => self.names.extend(names.iter().cloned()),
            About::Unknown => self.all = true,
        }
    }

    /// Whether an invalid document may describe this object.
    pub(super) fn has(&self, key: &PartKey) -> bool {
        let is_named = || {
            let object = key.to_string();
            object.split_once(' ').is_some_and(|(_kind, name)| self.names.contains(name))
        };
        self.all
            || (self.policies && matches!(key, PartKey::Policy(_)))
            || self.objects.contains(key)
            || (!self.names.is_empty() && is_named())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Header {
    api_version: String,
    kind: String,
    metadata: HeaderMeta,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct HeaderMeta {
    name: String,
    namespace: Option<String>,
    /// Untyped: invalid labels are reported by the code that needs them.
    labels: serde_json::Value,
}

/// A document with its position in the file (from 1) and its path within a List.
pub(super) type Placed = (usize, String, Document);

/// Parses up to `max_documents` objects of a file.
pub(super) fn parse(name: &str, text: &str, most: usize) -> Result<Vec<Placed>, String> {
    let is_json = Path::new(name).extension().is_some_and(|known| known.eq_ignore_ascii_case("json"));
    let pieces = pieces(text, most).ok_or_else(|| format!("holds more than {most} documents"))?;
    let placed = |piece: Piece<'_>| {
        let document = match document(&piece.text, is_json) {
            Document::Bad { about, service, field, reason } => {
                Document::Bad { about, service, field, reason: further_down(&reason, piece.lines) }
            }
            found => found,
        };
        (piece.document, piece.within, document)
    };
    Ok(pieces.into_iter().map(placed).collect())
}

/// Shifts the line number in an error from the document to the file, where the document starts `lines` further down.
fn further_down(reason: &str, lines: usize) -> String {
    let (before, rest) = reason.split_once("line ").unwrap_or((reason, ""));
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    match rest[..digits].parse::<usize>() {
        Ok(line) => format!("{before}line {}{}", line + lines, &rest[digits..]),
        Err(_) => reason.to_owned(),
    }
}

/// The effective objects of a file with errors, as text: each from `text` if that version is in effect, else from the backup
/// `before`. `None` if the file has too many documents.
pub(super) fn in_force(text: &str, before: &str, parts: &BTreeMap<PartKey, Part>) -> Option<String> {
    let mut kept = String::new();
    let mut keep = |text: &str| {
        kept.push_str("---\n");
        kept.push_str(text.strip_prefix('\n').unwrap_or(text));
        if !text.ends_with('\n') {
            kept.push('\n');
        }
    };
    let mut copied = BTreeSet::new();
    for piece in pieces(text, MAX_DOCUMENTS)? {
        if let Document::Part(part, _) = document(&piece.text, false)
            && parts.get(&part.key()) == Some(&part)
            && copied.insert(part.key())
        {
            keep(&piece.text);
        }
    }
    for piece in pieces(before, usize::MAX).unwrap_or_default() {
        if let Document::Part(part, _) = document(&piece.text, false)
            && parts.contains_key(&part.key())
            && copied.insert(part.key())
        {
            keep(&piece.text);
        }
    }
    Some(kept)
}

/// Parses one document. In a JSON file, syntax errors are reported as JSON errors.
fn document(text: &str, is_json: bool) -> Document {
    if let Some(reason) = encoding::flaw(text) {
        return legible(text).unwrap_or_default().refused(FieldError::new("", reason));
    }
    if let Some(line) = comment(text) {
        let reason = format!("line {line} has a comment, which JSON does not allow: remove it");
        let reason = template(text).unwrap_or_else(|| FieldError::new("", reason));
        return legible(text).unwrap_or_default().refused(reason);
    }
    let mut flaws = Flaws::new();
    if let Some(part) = in_so_many_words(text, &mut flaws) {
        return Document::Part(part, flaws);
    }
    let header: Header = match yaml(text) {
        Ok(header) => header,
        Err(flaw) => {
            let damage = || if is_json { damaged_json(text) } else { None };
            let flaw = template(text).or_else(damage).unwrap_or(flaw);
            return legible(text).unwrap_or_default().refused(flaw);
        }
    };
    flaws.clear();
    match part(text, &header, &mut flaws) {
        Ok(Some(part)) => Document::Part(part, flaws),
        Ok(None) => Document::Ignored { kind: format!("{} {}", header.api_version, header.kind) },
        Err(flaw) => header.refused(flaw),
    }
}

/// Fast path for the kinds that change most, EndpointSlices and Pods: parses once if a line states the kind, unless that
/// line is inside a string. Everything else, and any error, takes the slow path.
fn in_so_many_words(text: &str, flaws: &mut Flaws) -> Option<Part> {
    // It may be an unrendered template.
    if text.contains("{{") {
        return None;
    }
    let line = |wanted: &str| text.lines().any(|line| line.trim_end() == wanted);
    if line("kind: EndpointSlice") && line("apiVersion: discovery.k8s.io/v1") {
        let (key, slice) = Slice::reduce(yaml::<EndpointSlice>(text).ok()?, flaws).ok()??;
        return Some(Part::Slice(key, slice));
    }
    if line("kind: Pod") && line("apiVersion: v1") {
        let pod = yaml::<PodObject>(text).ok().filter(|pod| pod.api_version == "v1" && pod.kind == "Pod")?;
        let (key, pod) = Pod::reduce(pod, flaws).ok()??;
        return Some(Part::Pod(key, pod));
    }
    None
}

/// Parses and reduces an object, dropping wrongly typed items.
fn reduced<T: Sift, R>(
    text: &str,
    flaws: &mut Flaws,
    reduce: impl Fn(T, &mut Flaws) -> Result<R, FieldError>,
) -> Result<R, FieldError> {
    let refused = match yaml::<T>(text) {
        Ok(object) => return unrendered(text).map_or_else(|| reduce(object, flaws), Err),
        Err(refused) => refused,
    };
    // YAML parses a template placeholder as a map with a map as key, which no JSON value can hold.
    let Ok(whole) = untyped::<serde_json::Value>(text) else { return Err(template(text).unwrap_or(refused)) };
    let refused = exactly::<T>(refused, text, &whole);
    let Some((left, sifted)) = T::sifted(whole) else { return Err(refused) };
    let mut found = Flaws::new();
    let reduced = reduce(left, &mut found).map_err(|_| refused)?;
    flaws.extend(sifted.with(found));
    Ok(reduced)
}

/// Narrows an error to the exact field. In flow style, the line number gives only an outer field or none.
fn exactly<T: Sift>(refused: FieldError, text: &str, whole: &serde_json::Value) -> FieldError {
    let field = misfit::<T>(whole, &|whole| whole);
    let has_braces = text.trim_start().starts_with('{') || refused.field.contains('{');
    // The JSON value may order fields differently, so with several errors another one may come first.
    let (said, _place) = refused.reason.split_once(" (line ").unwrap_or((&refused.reason, ""));
    let is_same = T::deserialize(whole).is_err_and(|error| mistake(&error).starts_with(said));
    let is_inside = |field: &&str| is_same && (has_braces || field.starts_with(&refused.field));
    match field.strip_prefix('.').filter(is_inside) {
        Some(field) => FieldError::new(field, refused.reason),
        None => refused,
    }
}

/// The error for a template placeholder in the text, if there is one.
fn template(text: &str) -> Option<FieldError> {
    let line = text.lines().position(|line| line.contains("{{"))? + 1;
    let reason =
        format!("line {line} has a placeholder of a template: render it first, as `helm template` does");
    Some(FieldError::new("", reason))
}

/// Detects an unrendered template even if all fields that the agent reads are valid. A placeholder inside a string does not
/// count.
fn unrendered(text: &str) -> Option<FieldError> {
    template(text).filter(|_| untyped::<serde_json::Value>(text).is_err())
}

/// The JSON syntax error in a text, if any.
fn damaged_json(text: &str) -> Option<FieldError> {
    let mut objects = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let error = objects.find_map(Result::err)?;
    let (line, column, said) = (error.line(), error.column(), error.to_string());
    let said = said.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&said);
    Some(FieldError::new("", format!("is not valid JSON: {said} (line {line}, column {column})")))
}

/// Recovers the header of a damaged document, if the damage is elsewhere. Two merged objects have it twice, and then it is
/// ambiguous.
fn legible(text: &str) -> Option<Header> {
    let entries = entries(text);
    let metadata = only(&entries, "metadata")?;
    let whole = metadata.split_once(':')?.1.trim_end();
    // Damage further down may look like part of the metadata.
    let alone = whole.lines().next().filter(|line| line.trim_start().starts_with('{'));
    let whole = [Some(whole), alone].into_iter().flatten();
    let whole = whole.map(|text| yaml(text.strip_suffix(',').unwrap_or(text))).find_map(Result::ok);
    Some(Header {
        api_version: scalar(only(&entries, "apiVersion")?)?,
        kind: scalar(only(&entries, "kind")?)?,
        metadata: whole.or_else(|| name_and_namespace(metadata))?,
    })
}

/// Recovers the name and namespace from damaged metadata, if both are intact.
fn name_and_namespace(metadata: &str) -> Option<HeaderMeta> {
    let entries = entries(metadata.split_once('\n')?.1);
    let namespace = match entries.iter().any(|(key, _)| *key == "namespace") {
        true => Some(scalar(only(&entries, "namespace")?)?),
        // An unreadable namespace must not be taken for the default one.
        false if entries.iter().all(|(_, lines)| lines.contains(':')) => None,
        false => return None,
    };
    Some(HeaderMeta { name: scalar(only(&entries, "name")?)?, namespace, ..HeaderMeta::default() })
}

fn part(text: &str, header: &Header, flaws: &mut Flaws) -> Result<Option<Part>, FieldError> {
    let Some(kind) = header.kind()? else { return Ok(None) };
    Ok(match kind {
        Kind::Service => {
            Some(reduced(text, flaws, service::reduce)?).map(|(key, facts)| Part::Service(key, facts))
        }
        Kind::Pod => reduced(text, flaws, Pod::reduce)?.map(|(key, pod)| Part::Pod(key, pod)),
        Kind::Node => Some(reduced(text, flaws, Node::reduce)?).map(|(name, node)| Part::Node(name, node)),
        Kind::Namespace => {
            let (name, namespace) = reduced(text, flaws, |object, _| NamespacePart::reduce(object))?;
            Some(Part::Namespace(name, namespace))
        }
        Kind::Slice => reduced(text, flaws, Slice::reduce)?.map(|(key, slice)| Part::Slice(key, slice)),
        Kind::Endpoints => reduced(text, flaws, EndpointsPart::reduce)?
            .map(|(key, endpoints)| Part::Endpoints(key, endpoints)),
        Kind::Export => {
            let (key, export) =
                reduced(text, flaws, |object: ServiceExportObject, _| ServiceExport::reduce(object))?;
            Some(Part::Export(key, export))
        }
        Kind::Policy => {
            let fields = untyped(text).map_err(|error| template(text).unwrap_or(error))?;
            let (key, policy) = reduced(text, flaws, |object: AccessPolicyObject, flaws| {
                Policy::reduce(AccessPolicyObject { header_flaws: header_flaws(&fields), ..object }, flaws)
            })?;
            Some(Part::Policy(key, policy))
        }
    })
}

/// The object kinds that the agent reads from manifests.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Service,
    Pod,
    Node,
    Namespace,
    Slice,
    Endpoints,
    Export,
    Policy,
}

/// The core kinds that the agent ignores. Any other unknown core kind is treated as a typo.
const CORE: [&str; 12] = [
    "Binding",
    "ComponentStatus",
    "ConfigMap",
    "Event",
    "LimitRange",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "PodTemplate",
    "ReplicationController",
    "ResourceQuota",
    "Secret",
    "ServiceAccount",
];

impl Header {
    /// The document's kind; `None` if the agent ignores it. Likely typos are errors, because ignoring them would silently
    /// remove an object.
    fn kind(&self) -> Result<Option<Kind>, FieldError> {
        Ok(Some(match (self.api_version.as_str(), self.kind.as_str()) {
            ("", _) => return Err(FieldError::new("apiVersion", "is missing")),
            (_, "") => return Err(FieldError::new("kind", "is missing")),
            ("v1", "Service") => Kind::Service,
            ("v1", "Pod") => Kind::Pod,
            ("v1", "Node") => Kind::Node,
            ("v1", "Namespace") => Kind::Namespace,
            ("v1", "Endpoints") => Kind::Endpoints,
            ("discovery.k8s.io/v1", "EndpointSlice") => Kind::Slice,
            ("multicluster.x-k8s.io/v1beta1" | "multicluster.x-k8s.io/v1alpha1", "ServiceExport") => {
                Kind::Export
            }
            ("sealane.dev/v1alpha1", "AccessPolicy") => Kind::Policy,
            (_, "AccessPolicy") => {
                return Err(FieldError::new(
                    "apiVersion",
                    "must be sealane.dev/v1alpha1 for an AccessPolicy",
                ));
            }
            (_, kind) if self.resembles_policy() => {
                let reason = format!(
                    "{kind:?} is not a kind that the agent reads; a policy is a sealane.dev/v1alpha1 AccessPolicy"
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
            ("v1", kind) if !CORE.contains(&kind) => {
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
            _ => return Ok(None),
        }))
    }

    /// Whether it is an AccessPolicy, perhaps misspelled. The only other kind in Sealane's API group is Admission.
    fn resembles_policy(&self) -> bool {
        let is_ours = self.api_version.to_lowercase().starts_with("sealane.");
        (is_ours && !["Admission", "AdmissionList"].contains(&self.kind.as_str()))
            || ["accesspolicy", "accesspolicies"].iter().any(|kind| is_near(&self.kind.to_lowercase(), kind))
    }

    /// Marks the document as invalid with this error.
    fn refused(&self, FieldError { field, reason }: FieldError) -> Document {
        let about = self.about();
        let service = match &about {
            About::Object(PartKey::Slice(key)) => {
                let named = self.metadata.labels.get(SERVICE_LABEL).and_then(serde_json::Value::as_str);
                let named = named.and_then(|name| ServiceName::parse(name).ok());
                named.map(|name| ServiceKey { namespace: key.namespace.clone(), name })
            }
            About::Object(key) => key.service().cloned(),
            About::Named([name, _]) => ServiceKey::parse(name).ok(),
            About::Other(_) | About::Unknown => None,
        };
        Document::Bad { about, service, field, reason }
    }

    /// Which object the document describes.
    fn about(&self) -> About {
        let (name, namespace) = (&self.metadata.name, filled(self.metadata.namespace.as_deref()));
        let is_read = |named: &str| !named.is_empty() && encoding::flaw(named).is_none();
        let is_named = is_read(name) && namespace.is_none_or(is_read);
        let of_namespace = namespace.map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let other = || About::Other(format!("{} {of_namespace}{name}", self.kind));
        match (self.kind(), self.key()) {
            (Ok(None), _) => other(),
            (_, Some(key)) => About::Object(key),
            // The name is invalid, so no existing object is meant.
            (Ok(Some(_)), None) if is_named => other(),
            (Err(_), None) if is_named => {
                let namespace = namespace.unwrap_or("default");
                About::Named([format!("{namespace}/{name}"), name.clone()])
            }
            _ => About::Unknown,
        }
    }

    /// The object's key, if the agent uses its kind and its name is valid.
    fn key(&self) -> Option<PartKey> {
        let HeaderMeta { name, namespace, .. } = &self.metadata;
        let namespace = || Namespace::parse(filled(namespace.as_deref()).unwrap_or("default")).ok();
        let service = || Some(ServiceKey { namespace: namespace()?, name: ServiceName::parse(name).ok()? });
        let name = name.clone();
        if name.is_empty() {
            return None;
        }
        match self.kind.as_str() {
            _ if self.resembles_policy() => {
                Some(PartKey::Policy(PolicyKey { namespace: namespace()?, name }))
            }
            "Service" => service().map(PartKey::Service),
            "ServiceExport" => service().map(PartKey::Export),
            "Endpoints" => service().map(PartKey::Endpoints),
            "EndpointSlice" => Some(PartKey::Slice(SliceKey { namespace: namespace()?, name })),
            "Pod" => Some(PartKey::Pod(PodKey { namespace: namespace()?, name })),
            "Node" => Some(PartKey::Node(name)),
            "Namespace" => Namespace::parse(&name).ok().map(PartKey::Namespace),
            _ => None,
        }
    }
}
