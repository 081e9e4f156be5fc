//! A file's objects as parts of the index. Each stands alone: a bad one spoils no other.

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

/// What an object turned out to be.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Document {
    /// One that the agent uses, without what is told of it.
    Part(Part, Flaws),
    /// One that it does not.
    Ignored {
        /// Its kind.
        kind: String,
    },
    /// Nothing that can be used.
    Bad {
        /// What it is about.
        about: About,
        /// The service that it belongs to, where that is known.
        service: Option<ServiceKey>,
        /// The field at fault.
        field: String,
        /// Why.
        reason: String,
    },
}

/// What a bad document is about.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum About {
    /// An object that the agent uses.
    Object(PartKey),
    /// One that it does not.
    Other(String),
    /// One of a kind that there is not: any object of this name may be meant, in its namespace or in none.
    Named([String; 2]),
    /// It does not tell: any object may be meant.
    Unknown,
}

/// The objects that bad documents may be about: what was known of them stays.
#[derive(Debug, Default)]
pub(super) struct Meant {
    objects: BTreeSet<PartKey>,
    names: BTreeSet<String>,
    all: bool,
    /// Any mistake may hide an AccessPolicy, and a policy that disappears opens its pods.
    policies: bool,
}

impl Meant {
    /// Adds what a bad document is about.
    pub(super) fn add(&mut self, about: &About) {
        self.policies = true;
        match about {
            About::Object(key) => drop(self.objects.insert(key.clone())),
            About::Other(_) => {}
            About::Named(names) => self.names.extend(names.iter().cloned()),
            About::Unknown => self.all = true,
        }
    }

    /// Whether an object may be one of them.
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
    /// Whatever they are: a bad one is told by whoever needs it.
    labels: serde_json::Value,
}

/// A document and where it stands: its place in the file, from 1, and in its List.
pub(super) type Placed = (usize, String, Document);

/// The objects of a file of this name, at most so many.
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

/// A reason that names a line of a document, which begins so many lines down in its file: people look for it there.
fn further_down(reason: &str, lines: usize) -> String {
    let (before, rest) = reason.split_once("line ").unwrap_or((reason, ""));
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    match rest[..digits].parse::<usize>() {
        Ok(line) => format!("{before}line {}{}", line + lines, &rest[digits..]),
        Err(_) => reason.to_owned(),
    }
}

/// The objects in effect of a file with mistakes, as a file: each from `text` if that version is in effect, else from the copy
/// made `before`. `None` where the file has too many documents.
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

/// One object. Of a file that is to be JSON, damage is told as such.
fn document(text: &str, is_json: bool) -> Document {
    if let Some(reason) = encoding::flaw(text) {
        return legible(text).unwrap_or_default().refused(FieldError::new("", reason));
    }
    if let Some(line) = comment(text) {
        let reason = format!("line {line} has a comment, and JSON has none: remove it");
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

/// What changes most, EndpointSlices and Pods, is parsed once where a line of the document says its kind, unless that line
/// stands inside a text. Anything else, and whatever is wrong with these, is looked at in detail.
fn in_so_many_words(text: &str, flaws: &mut Flaws) -> Option<Part> {
    // It may be a template.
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

/// An object reduced, without those of its items that are not even of their type.
fn reduced<T: Sift, R>(
    text: &str,
    flaws: &mut Flaws,
    reduce: impl Fn(T, &mut Flaws) -> Result<R, FieldError>,
) -> Result<R, FieldError> {
    let refused = match yaml::<T>(text) {
        Ok(object) => return unrendered(text).map_or_else(|| reduce(object, flaws), Err),
        Err(refused) => refused,
    };
    // YAML takes a placeholder for an object whose key is an object, and no value has such keys.
    let Ok(whole) = untyped::<serde_json::Value>(text) else { return Err(template(text).unwrap_or(refused)) };
    let refused = exactly::<T>(refused, text, &whole);
    let Some((left, sifted)) = T::sifted(whole) else { return Err(refused) };
    let mut found = Flaws::new();
    let reduced = reduce(left, &mut found).map_err(|_| refused)?;
    flaws.extend(sifted.with(found));
    Ok(reduced)
}

/// The same with the very field: where braces are, lines tell an outer one or none.
fn exactly<T: Sift>(refused: FieldError, text: &str, whole: &serde_json::Value) -> FieldError {
    let field = misfit::<T>(whole, &|whole| whole);
    let has_braces = text.trim_start().starts_with('{') || refused.field.contains('{');
    // The fields of the whole may have another order: of several mistakes another one may be the first there.
    let (said, _place) = refused.reason.split_once(" (line ").unwrap_or((&refused.reason, ""));
    let is_same = T::deserialize(whole).is_err_and(|error| mistake(&error).starts_with(said));
    let is_inside = |field: &&str| is_same && (has_braces || field.starts_with(&refused.field));
    match field.strip_prefix('.').filter(is_inside) {
        Some(field) => FieldError::new(field, refused.reason),
        None => refused,
    }
}

/// What is wrong with a template that nobody rendered.
fn template(text: &str) -> Option<FieldError> {
    let line = text.lines().position(|line| line.contains("{{"))? + 1;
    let reason =
        format!("line {line} has a placeholder of a template: render it first, as `helm template` does");
    Some(FieldError::new("", reason))
}

/// The same where all that is read is good: also a placeholder in another field shows that nobody rendered the template. One
/// inside a text is none.
fn unrendered(text: &str) -> Option<FieldError> {
    template(text).filter(|_| untyped::<serde_json::Value>(text).is_err())
}

/// What keeps a text from being JSON, as a parser of JSON says it.
fn damaged_json(text: &str) -> Option<FieldError> {
    let mut objects = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let error = objects.find_map(Result::err)?;
    let (line, column, said) = (error.line(), error.column(), error.to_string());
    let said = said.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&said);
    Some(FieldError::new("", format!("is not valid JSON: {said} (line {line}, column {column})")))
}

/// What a damaged document says of itself, where its damage is elsewhere. Two objects that ran together say it twice, and
/// then it is not known which of them is meant.
fn legible(text: &str) -> Option<Header> {
    let entries = entries(text);
    let metadata = only(&entries, "metadata")?;
    let whole = metadata.split_once(':')?.1.trim_end();
    // Damage further down may look as if it belonged to it.
    let alone = whole.lines().next().filter(|line| line.trim_start().starts_with('{'));
    let whole = [Some(whole), alone].into_iter().flatten();
    let whole = whole.map(|text| yaml(text.strip_suffix(',').unwrap_or(text))).find_map(Result::ok);
    Some(Header {
        api_version: scalar(only(&entries, "apiVersion")?)?,
        kind: scalar(only(&entries, "kind")?)?,
        metadata: whole.or_else(|| name_and_namespace(metadata))?,
    })
}

/// Of damaged metadata, where the damage is in neither.
fn name_and_namespace(metadata: &str) -> Option<HeaderMeta> {
    let entries = entries(metadata.split_once('\n')?.1);
    let namespace = match entries.iter().any(|(key, _)| *key == "namespace") {
        true => Some(scalar(only(&entries, "namespace")?)?),
        // One that can not be read is not the default one.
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

/// The kinds that the agent uses.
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

/// The kinds of Kubernetes' core group that are not read. Any other is one that is, with a slip.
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
    /// Which of our kinds it is; `None` for another one. With a slip in what follows an object would be taken away without a
    /// word.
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

    /// Whether it is an AccessPolicy, perhaps misspelled. The only other kind of our API group is Admission.
    fn resembles_policy(&self) -> bool {
        let is_ours = self.api_version.to_lowercase().starts_with("sealane.");
        (is_ours && !["Admission", "AdmissionList"].contains(&self.kind.as_str()))
            || ["accesspolicy", "accesspolicies"].iter().any(|kind| is_near(&self.kind.to_lowercase(), kind))
    }

    /// The document, which can not be used.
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

    /// Which object it is about.
    fn about(&self) -> About {
        let (name, namespace) = (&self.metadata.name, filled(self.metadata.namespace.as_deref()));
        let is_read = |named: &str| !named.is_empty() && encoding::flaw(named).is_none();
        let is_named = is_read(name) && namespace.is_none_or(is_read);
        let of_namespace = namespace.map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let other = || About::Other(format!("{} {of_namespace}{name}", self.kind));
        match (self.kind(), self.key()) {
            (Ok(None), _) => other(),
            (_, Some(key)) => About::Object(key),
            // No object can be called so, and none is meant.
            (Ok(Some(_)), None) if is_named => other(),
            (Err(_), None) if is_named => {
                let namespace = namespace.unwrap_or("default");
                About::Named([format!("{namespace}/{name}"), name.clone()])
            }
            _ => About::Unknown,
        }
    }

    /// The key of the object, when its kind is one of ours and its name is one.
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
