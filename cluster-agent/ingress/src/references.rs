//! Resolves references to Secrets, ConfigMaps and namespaces.
//!
//! Invariant: the grant is checked first, so a status never tells whether an object exists in a namespace that has no grant.

use crate::inputs::{ClusterFacts, CrossNamespaceRef, IngressKind, IngressOptions, ObjectName};
use crate::objects::{Content, IngressObject, IngressObjects, ROOTS_KEY};
use crate::output::Certificate;
use crate::parameters::PARAMETERS_KEY;
use crate::reason::{Cause, Reason};
use crate::spec::{AllowedNamespaces, FromNamespaces, ObjectRef};
use sealane_route::validation::SpecError;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Everything that one translation reads.
#[derive(Clone, Copy)]
pub(crate) struct Resolver<'a> {
    pub(crate) objects: &'a IngressObjects,
    /// `objects`, with the last valid version of each invalid one.
    pub(crate) last_valid: &'a IngressObjects,
    pub(crate) facts: &'a dyn ClusterFacts,
    pub(crate) options: &'a IngressOptions,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReferenceError {
    #[error("The reference to {name} must have kind: {kind} and group: \"\"")]
    WrongKind { kind: &'static str, name: ObjectName },
    #[error("No ReferenceGrant in {} permits the reference to {kind} {name}", .name.namespace)]
    NotPermitted { kind: &'static str, name: ObjectName },
    #[error("The agent may not read {kind} {name}: add its namespace to the chart value ingress.namespaces")]
    NotWatched { kind: &'static str, name: ObjectName },
    #[error("The reference to {0} needs a namespace")]
    NoNamespace(ObjectName),
    #[error("{kind} {name} does not exist, or has no {entry}")]
    NotFound { kind: &'static str, name: ObjectName, entry: &'static str },
    #[error("{kind} {name} is invalid: {error}")]
    Invalid { kind: &'static str, name: ObjectName, error: Box<SpecError> },
    #[error("Secret {name} is invalid, so its last valid certificate stays in use: {error}")]
    InvalidRenewal { name: ObjectName, error: Box<SpecError> },
}

impl ReferenceError {
    /// The cause for `ResolvedRefs`. Only a missing grant has the same reason for all references.
    pub(crate) fn cause(&self, reason: Reason) -> Cause {
        if matches!(self, Self::NotPermitted { .. }) {
            Reason::RefNotPermitted.because(self)
        } else {
            reason.because(self)
        }
    }
}

/// The Secrets that a list of references names.
#[derive(Default)]
pub(crate) struct ResolvedCertificates {
    /// The namespace/name of each entry of `by_name`, in the order of the references.
    pub(crate) names: Vec<String>,
    pub(crate) by_name: BTreeMap<String, Arc<Certificate>>,
    /// The first error.
    pub(crate) error: Option<ReferenceError>,
}

/// The ConfigMaps that a list of references names.
#[derive(Default)]
pub(crate) struct ResolvedRoots {
    /// The roots of all valid references.
    pub(crate) pem: String,
    /// The first failure.
    pub(crate) failure: Option<Cause>,
}

impl<'a> Resolver<'a> {
    pub(crate) fn is_ingress_namespace(self, namespace: &str) -> bool {
        self.options.namespaces.contains(namespace)
    }

    pub(crate) fn is_own_namespace(self, namespace: &str) -> bool {
        self.options.own_namespace.as_ref().is_some_and(|own| own.as_str() == namespace)
    }

    /// Whether `owner` admits objects from a namespace. Without `from`, it admits only its own.
    pub(crate) fn admits(self, owner: &IngressObject, allowed: &AllowedNamespaces, namespace: &str) -> bool {
        match allowed.from.unwrap_or(FromNamespaces::Same) {
            FromNamespaces::All => true,
            FromNamespaces::Same => owner.name.namespace == namespace,
            FromNamespaces::Selector => allowed.selector.as_ref().is_some_and(|selector| {
                selector.is_valid() && selector.selects(&self.facts.namespace_labels(namespace))
            }),
            FromNamespaces::None => false,
        }
    }

    pub(crate) fn last_valid_content(self, kind: IngressKind, name: &ObjectName) -> Option<&'a Content> {
        self.last_valid.get(kind, name).map(|object| &object.content)
    }

    /// The name in a reference, if `from` may use that object.
    fn permitted_name(
        self,
        from: &IngressObject,
        reference: &ObjectRef,
        kind: &'static str,
    ) -> Result<ObjectName, ReferenceError> {
        let namespace = reference.namespace.as_ref().unwrap_or(&from.name.namespace).clone();
        let name = ObjectName { namespace, name: reference.name.clone() };
        let crossing = CrossNamespaceRef {
            from_kind: from.kind.as_str(),
            from_namespace: &from.name.namespace,
            to_group: "",
            to_kind: kind,
            to: &name,
        };
        // Only a cluster's administrator writes a class, so it may also read the agent's own namespace.
        let is_class = from.kind == IngressKind::GatewayClass;
        let is_watched = self.is_ingress_namespace(&name.namespace)
            || (is_class && self.is_own_namespace(&name.namespace));
        let needs_grant = !is_class && name.namespace != from.name.namespace;
        if !matches!(reference.group.as_str(), "" | "core")
            || reference.kind.as_deref().unwrap_or(kind) != kind
        {
            Err(ReferenceError::WrongKind { kind, name })
        } else if name.namespace.is_empty() {
            Err(ReferenceError::NoNamespace(name))
        } else if needs_grant && !self.facts.is_granted(crossing) {
            Err(ReferenceError::NotPermitted { kind, name })
        } else if !is_watched {
            Err(ReferenceError::NotWatched { kind, name })
        } else {
            Ok(name)
        }
    }

    pub(crate) fn certificates(self, from: &IngressObject, references: &[ObjectRef]) -> ResolvedCertificates {
        let mut resolved = ResolvedCertificates::default();
        for reference in references {
            if let Err(error) = self.add_certificate(from, reference, &mut resolved) {
                resolved.error.get_or_insert(error);
            }
        }
        resolved
    }

    /// An invalid Secret is an error, but is added too, so that proxies keep its last valid certificate.
    fn add_certificate(
        self,
        from: &IngressObject,
        reference: &ObjectRef,
        to: &mut ResolvedCertificates,
    ) -> Result<(), ReferenceError> {
        let kind = IngressKind::Secret.as_str();
        let name = self.permitted_name(from, reference, kind)?;
        let Some(Content::Secret(current)) = self.objects.get(IngressKind::Secret, &name).map(|o| &o.content)
        else {
            return Err(ReferenceError::NotFound { kind, name, entry: "certificate" });
        };
        let usable = match self.last_valid_content(IngressKind::Secret, &name) {
            Some(Content::Secret(Ok(certificate))) => Some(certificate),
            _ => None,
        };
        let certificate = usable.map_or_else(|| Arc::new(Certificate::Invalid), Arc::clone);
        if to.by_name.insert(name.to_string(), certificate).is_none() {
            to.names.push(name.to_string());
        }
        match current.clone().map_err(Box::new) {
            Ok(_) => Ok(()),
            Err(error) if usable.is_some() => Err(ReferenceError::InvalidRenewal { name, error }),
            Err(error) => Err(ReferenceError::Invalid { kind, name, error }),
        }
    }

    fn config_map_entry<T: 'a>(
        self,
        from: &IngressObject,
        reference: &ObjectRef,
        entry: &'static str,
        select: impl Fn(&'a Content) -> Option<&'a Result<T, SpecError>>,
    ) -> Result<&'a T, ReferenceError> {
        let kind = IngressKind::ConfigMap.as_str();
        let name = self.permitted_name(from, reference, kind)?;
        match self.objects.get(IngressKind::ConfigMap, &name).and_then(|object| select(&object.content)) {
            Some(Ok(value)) => Ok(value),
            Some(Err(error)) => Err(ReferenceError::Invalid { kind, name, error: Box::new(error.clone()) }),
            None => Err(ReferenceError::NotFound { kind, name, entry }),
        }
    }

    /// Joins the roots of some ConfigMaps. `wrong_kind` is the reason for a reference to another kind.
    pub(crate) fn roots(
        self,
        from: &IngressObject,
        references: &[ObjectRef],
        wrong_kind: Reason,
    ) -> ResolvedRoots {
        let mut resolved = ResolvedRoots::default();
        for reference in references {
            let entry = self.config_map_entry(from, reference, ROOTS_KEY, |content| match content {
                Content::ConfigMap { roots, .. } => roots.as_ref(),
                _ => None,
            });
            match entry {
                Ok(pem) => resolved.pem.push_str(pem),
                Err(error) => {
                    let is_wrong_kind = matches!(error, ReferenceError::WrongKind { .. });
                    let reason = if is_wrong_kind { wrong_kind } else { Reason::InvalidCaCertificateRef };
                    resolved.failure.get_or_insert(error.cause(reason));
                }
            }
        }
        resolved
    }

    /// The document that a `parametersRef` names.
    pub(crate) fn parameters(
        self,
        from: &IngressObject,
        reference: Option<&ObjectRef>,
    ) -> Result<Option<&'a Value>, Cause> {
        let Some(reference) = reference else { return Ok(None) };
        let entry = self.config_map_entry(from, reference, PARAMETERS_KEY, |content| match content {
            Content::ConfigMap { parameters, .. } => parameters.as_ref(),
            _ => None,
        });
        entry.map(Some).map_err(|error| Reason::InvalidParameters.because(error))
    }
}

impl IngressObjects {
    /// Whether a BackendTLSPolicy, or a Gateway or a GatewayClass of Sealane, refers to this ConfigMap.
    #[must_use]
    pub fn uses_config_map(&self, name: &ObjectName) -> bool {
        let gateways = self.own_gateways().filter_map(|gateway| self.get(IngressKind::Gateway, gateway));
        let others =
            self.of_kind(IngressKind::GatewayClass).chain(self.of_kind(IngressKind::BackendTlsPolicy));
        gateways.chain(others).any(|from| {
            config_map_refs(&from.content).into_iter().any(|reference| {
                reference.name == name.name
                    && *reference.namespace.as_ref().unwrap_or(&from.name.namespace) == name.namespace
            })
        })
    }
}

fn config_map_refs(content: &Content) -> Vec<&ObjectRef> {
    match content {
        Content::Class { is_ours: true, spec: Ok(spec) } => spec.parameters_ref.iter().collect(),
        Content::Gateway { spec: Ok(spec), .. } => {
            let roots =
                spec.tls.frontend.validations().flat_map(|validation| &validation.ca_certificate_refs);
            roots.chain(&spec.infrastructure.parameters_ref).collect()
        }
        Content::BackendTlsPolicy { spec: Ok(spec), .. } => {
            spec.validation.ca_certificate_refs.iter().collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_config_maps_that_an_own_gateway_names_are_used() {
        let mut objects = IngressObjects::default();
        for class in ["sealane", "other"] {
            let reference = |name: &str| json!({"kind": "ConfigMap", "name": format!("{class}-{name}")});
            let gateway = json!({"metadata": {"name": class, "namespace": "shop"}, "spec": {
                "gatewayClassName": class,
                "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}],
                "infrastructure": {"parametersRef": reference("parameters")},
                "tls": {"frontend": {"default": {"validation": {"caCertificateRefs": [reference("roots")]}}}},
            }});
            objects.set(IngressObject::parse(IngressKind::Gateway, &gateway));
        }
        for (namespace, name, expected) in [
            ("shop", "sealane-parameters", true),
            ("shop", "sealane-roots", true),
            ("blog", "sealane-roots", false),
            ("shop", "other-roots", false),
            ("shop", "application", false),
        ] {
            let name = ObjectName { namespace: namespace.to_owned(), name: name.to_owned() };
            assert_eq!(objects.uses_config_map(&name), expected, "{name}");
        }
    }
}
