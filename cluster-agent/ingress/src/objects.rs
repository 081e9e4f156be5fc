//! The parsed objects that only Gateways need. Parsing never fails: what is invalid is recorded, so that it gets a condition.
//!
//! Invariant: of a Secret or a ConfigMap, only the entries that a Gateway can use are kept. No error quotes a Secret.

use crate::inputs::{CONTROLLER_NAME, IngressKind, ObjectName};
use crate::output::{Certificate, CertifiedKey};
use crate::parameters::{PARAMETERS_KEY, parse_document};
use crate::spec::{BackendTlsSpec, ClassSpec, GatewaySpec, ListenerSetSpec};
use data_encoding::BASE64;
use sealane_core::name::ServiceKey;
use sealane_route::object::{Target, TargetKind, read, without_nulls};
use sealane_route::validation::SpecError;
use sealane_trust::pem;
use sealane_trust::web_certificate::{WebCertificateError, normalize_roots};
use serde_json::Value;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Before OpenSSL 3.2, `x509 -req` writes version 1 unless the certificate has an extension.
const VERSION_3_HINT: &str =
    "If `openssl x509 -req` signed it, sign it again with `-extfile <(echo subjectAltName=DNS:HOSTNAME)`";
const CERTIFICATE_KEY: &str = "tls.crt";
const PRIVATE_KEY_KEY: &str = "tls.key";
pub(crate) const ROOTS_KEY: &str = "ca.crt";

/// An object of an [`IngressKind`].
#[derive(Debug, Clone, PartialEq)]
pub struct IngressObject {
    /// The kind.
    pub kind: IngressKind,
    /// The namespace and name.
    pub name: ObjectName,
    /// The `apiVersion` in which it was read.
    pub api_version: String,
    /// `metadata.resourceVersion`; empty in a manifest.
    pub resource_version: String,
    /// `metadata.uid`; empty in a manifest.
    pub uid: String,
    /// `metadata.generation`; 0 in a manifest.
    pub generation: u64,
    /// The stored `status`.
    pub status: Value,
    /// `metadata.creationTimestamp`, which sorts as text.
    pub(crate) created: String,
    pub(crate) content: Content,
}

/// What an object says. Its class, parent or targets are read even if the rest is invalid.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Content {
    Class { is_ours: bool, spec: Result<ClassSpec, SpecError> },
    Gateway { class: String, spec: Result<Box<GatewaySpec>, SpecError> },
    ListenerSet { parent: Option<ObjectName>, spec: Result<ListenerSetSpec, SpecError> },
    BackendTlsPolicy { targets: Vec<PolicyTarget>, spec: Result<BackendTlsSpec, SpecError> },
    Secret(Result<Arc<Certificate>, SpecError>),
    ConfigMap { roots: Option<Result<String, SpecError>>, parameters: Option<Result<Value, SpecError>> },
    Irrelevant,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PolicyTarget {
    pub(crate) backend: Target,
    pub(crate) port_name: Option<String>,
}

impl Content {
    fn with_defaults(mut self) -> Self {
        match &mut self {
            Content::Gateway { spec: Ok(spec), .. } => spec.fill_defaults(),
            Content::ListenerSet { spec: Ok(spec), .. } => spec.fill_defaults(),
            _ => {}
        }
        self
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl IngressObject {
    /// Parses a whole object.
    #[must_use]
    pub fn parse(kind: IngressKind, object: &Value) -> Self {
        let (metadata, spec) = (&object["metadata"], without_nulls(&object["spec"]));
        let namespace = match kind {
            IngressKind::GatewayClass => "",
            _ => metadata["namespace"].as_str().unwrap_or("default"),
        };
        let content = match kind {
            IngressKind::GatewayClass => Content::Class {
                is_ours: spec["controllerName"] == CONTROLLER_NAME,
                spec: read(&spec, "spec"),
            },
            IngressKind::Gateway => Content::Gateway {
                class: text(&spec["gatewayClassName"]),
                spec: GatewaySpec::parse(&spec).map(Box::new),
            },
            IngressKind::ListenerSet => Content::ListenerSet {
                parent: parent_gateway(&spec["parentRef"], namespace),
                spec: ListenerSetSpec::parse(&spec),
            },
            IngressKind::BackendTlsPolicy => {
                let targets = spec["targetRefs"].as_array().into_iter().flatten();
                Content::BackendTlsPolicy {
                    targets: targets.filter_map(|target| policy_target(target, namespace)).collect(),
                    spec: BackendTlsSpec::parse(&spec),
                }
            }
            IngressKind::Secret if is_tls_secret(object) => Content::Secret(certificate(object)),
            IngressKind::Secret => Content::Irrelevant,
            IngressKind::ConfigMap => config_map(&object["data"]),
        };
        IngressObject {
            kind,
            name: ObjectName { namespace: namespace.to_owned(), name: text(&metadata["name"]) },
            api_version: text(&object["apiVersion"]),
            resource_version: text(&metadata["resourceVersion"]),
            uid: text(&metadata["uid"]),
            generation: metadata["generation"].as_u64().unwrap_or_default(),
            status: object["status"].clone(),
            created: text(&metadata["creationTimestamp"]),
            content,
        }
    }

    /// Why the `spec` is invalid. A Secret or a ConfigMap has none: its errors are reported where it is used.
    #[must_use]
    pub fn error(&self) -> Option<&SpecError> {
        match &self.content {
            Content::Class { spec, .. } => spec.as_ref().err(),
            Content::Gateway { spec, .. } => spec.as_ref().err(),
            Content::ListenerSet { spec, .. } => spec.as_ref().err(),
            Content::BackendTlsPolicy { spec, .. } => spec.as_ref().err(),
            Content::Secret(_) | Content::ConfigMap { .. } | Content::Irrelevant => None,
        }
    }

    /// Why an entry of a Secret or a ConfigMap is invalid.
    #[must_use]
    pub fn data_error(&self) -> Option<&SpecError> {
        match &self.content {
            Content::Secret(Err(error))
            | Content::ConfigMap { roots: Some(Err(error)), .. }
            | Content::ConfigMap { parameters: Some(Err(error)), .. } => Some(error),
            _ => None,
        }
    }

    fn is_valid(&self) -> bool {
        self.error().is_none() && !matches!(self.content, Content::Secret(Err(_)))
    }

    /// False for a Secret or a ConfigMap that has nothing for a Gateway.
    #[must_use]
    pub fn is_relevant(&self) -> bool {
        !matches!(self.content, Content::Irrelevant)
    }

    /// Whether two versions of an object give the same translation.
    #[must_use]
    pub fn has_same_content(&self, other: &Self) -> bool {
        self.uid == other.uid
            && self.generation == other.generation
            && self.created == other.created
            && self.content == other.content
    }

    /// Whether applying `written` would leave the content as it is. Of a Secret, only the certificate is compared.
    #[must_use]
    pub fn has_content_of(&self, written: &Value) -> bool {
        if let Content::Secret(stored) = &self.content {
            let Ok(Certificate::Valid(certified)) = stored.as_deref() else { return false };
            let chain =
                secret_entry(written, CERTIFICATE_KEY).ok().and_then(|text| pem::certificates(&text).ok());
            return chain.is_some_and(|chain| {
                chain.iter().map(|der| der.to_vec()).eq(certified.chain.iter().cloned())
            });
        }
        self.content.clone().with_defaults() == Self::parse(self.kind, written).content.with_defaults()
    }

    /// The Gateway that a ListenerSet names.
    #[must_use]
    pub fn parent_gateway(&self) -> Option<&ObjectName> {
        if let Content::ListenerSet { parent, .. } = &self.content { parent.as_ref() } else { None }
    }
}

fn parent_gateway(reference: &Value, namespace: &str) -> Option<ObjectName> {
    matches!(reference["kind"].as_str(), None | Some("Gateway")).then(|| ObjectName {
        namespace: reference["namespace"].as_str().unwrap_or(namespace).to_owned(),
        name: text(&reference["name"]),
    })
}

fn policy_target(reference: &Value, namespace: &str) -> Option<PolicyTarget> {
    let kind = match reference["kind"].as_str() {
        None | Some("Service") => TargetKind::Service,
        Some("ServiceImport") => TargetKind::Import,
        Some(_) => return None,
    };
    let service = ServiceKey::parse(&format!("{namespace}/{}", reference["name"].as_str()?)).ok()?;
    Some(PolicyTarget {
        backend: Target { kind, service },
        port_name: reference["sectionName"].as_str().map(str::to_owned),
    })
}

fn is_tls_secret(secret: &Value) -> bool {
    let has = |key: &str| secret["data"].get(key).or(secret["stringData"].get(key)).is_some();
    secret["type"] == "kubernetes.io/tls" || has(CERTIFICATE_KEY) || has(PRIVATE_KEY_KEY)
}

/// An entry of a Secret. As in Kubernetes, `stringData` wins over `data`.
fn secret_entry(secret: &Value, key: &str) -> Result<Zeroizing<Vec<u8>>, SpecError> {
    if let Some(plain) = secret["stringData"][key].as_str() {
        return Ok(Zeroizing::new(plain.as_bytes().to_vec()));
    }
    let encoded = secret["data"][key].as_str().ok_or_else(|| SpecError::new(key, "is missing"))?;
    let encoded = Zeroizing::new(encoded.split_whitespace().collect::<String>());
    let decoded = BASE64.decode(encoded.as_bytes()).map(Zeroizing::new);
    decoded.map_err(|_| SpecError::new(key, "is not base64: encode it, or put it in stringData"))
}

fn certificate(secret: &Value) -> Result<Arc<Certificate>, SpecError> {
    let (chain, key) = (secret_entry(secret, CERTIFICATE_KEY)?, secret_entry(secret, PRIVATE_KEY_KEY)?);
    match CertifiedKey::from_pem(&chain, &key) {
        Ok(certified) => Ok(Arc::new(Certificate::Valid(certified))),
        Err(error @ WebCertificateError::Malformed) => {
            Err(SpecError::new(CERTIFICATE_KEY, format!("{error}. {VERSION_3_HINT}")))
        }
        Err(error @ WebCertificateError::Pem(_)) => Err(SpecError::new(CERTIFICATE_KEY, error)),
        Err(error) => Err(SpecError::new(PRIVATE_KEY_KEY, error)),
    }
}

fn config_map(data: &Value) -> Content {
    let entry = |key: &str| {
        data.get(key).map(|value| {
            value.as_str().ok_or_else(|| SpecError::new(key, "must be a string: begin it with |"))
        })
    };
    let parse_roots =
        |pem: &str| normalize_roots(pem.as_bytes()).map_err(|error| SpecError::new(ROOTS_KEY, error));
    match (entry(ROOTS_KEY), entry(PARAMETERS_KEY)) {
        (None, None) => Content::Irrelevant,
        (roots, parameters) => Content::ConfigMap {
            roots: roots.map(|entry| entry.and_then(parse_roots)),
            parameters: parameters.map(|entry| entry.and_then(parse_document)),
        },
    }
}

/// The objects of a cluster. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct IngressObjects {
    by_kind: [imbl::OrdMap<ObjectName, Arc<IngressObject>>; IngressKind::ALL.len()],
}

impl IngressObjects {
    /// Adds or replaces an object. Returns whether anything changed.
    pub fn set(&mut self, object: impl Into<Arc<IngressObject>>) -> bool {
        let object: Arc<IngressObject> = object.into();
        let is_same = |old: &Arc<IngressObject>| Arc::ptr_eq(old, &object) || *old == object;
        let is_changed = !self.get(object.kind, &object.name).is_some_and(is_same);
        if is_changed {
            self.by_kind[object.kind as usize].insert(object.name.clone(), object);
        }
        is_changed
    }

    /// Removes an object. Returns whether it existed.
    pub fn remove(&mut self, kind: IngressKind, name: &ObjectName) -> bool {
        self.by_kind[kind as usize].remove(name).is_some()
    }

    /// Finds an object.
    #[must_use]
    pub fn get(&self, kind: IngressKind, name: &ObjectName) -> Option<&Arc<IngressObject>> {
        self.by_kind[kind as usize].get(name)
    }

    /// The objects of one kind, by namespace and name.
    pub fn of_kind(&self, kind: IngressKind) -> impl Iterator<Item = &Arc<IngressObject>> {
        self.by_kind[kind as usize].values()
    }

    /// All objects.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<IngressObject>> {
        IngressKind::ALL.into_iter().flat_map(|kind| self.of_kind(kind))
    }

    /// The objects of one kind in the order in which they win conflicts: by age, then by namespace and name.
    pub(crate) fn oldest_first(&self, kind: IngressKind) -> Vec<&IngressObject> {
        let mut objects: Vec<&IngressObject> = self.of_kind(kind).map(Arc::as_ref).collect();
        objects.sort_by(|one, other| one.created.cmp(&other.created));
        objects
    }

    /// These objects, with each invalid one replaced by its version in `previous`.
    pub(crate) fn with_last_valid(&self, previous: &Self) -> Self {
        let mut result = self.clone();
        for object in self.iter() {
            if !object.is_valid()
                && let Some(old) = previous
                    .get(object.kind, &object.name)
                    .filter(|old| old.is_valid() && old.uid == object.uid)
            {
                result.set(Arc::clone(old));
            }
        }
        result
    }
}
