//! The indexed form of Namespaces. A cluster imports services only into namespaces that exist in it.

use super::pod_mesh::mesh_label_error;
use super::{FieldError, NamespaceObject, name_of};
use sealane_core::labels::{MeshMode, UnknownMeshMode};
use sealane_core::name::Namespace;
use std::collections::BTreeMap;
use std::str::FromStr;

/// The label that opts a namespace out of imports: `sealane.dev/import: disabled`.
const IMPORT_LABEL: &str = "sealane.dev/import";

/// The label with which a namespace refuses the routes and TrafficPolicies of other clusters (`disabled`).
const FEDERATED_ROUTES_LABEL: &str = "sealane.dev/federated-routes";

/// The fields of a Namespace that the agent uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NamespacePart {
    /// The namespace's labels, which the `NamespaceSelector` for imports matches.
    pub labels: BTreeMap<String, String>,
    /// The namespace's annotations that begin with `sealane.dev/`. Its pods in node mode inherit them.
    pub annotations: BTreeMap<String, String>,
    /// Whether the namespace is being deleted, so that no object can be created in it.
    pub terminating: bool,
}

impl NamespacePart {
    /// Reduces a Namespace object to the fields that the agent uses.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn reduce(object: NamespaceObject) -> Result<(Namespace, Self), FieldError> {
        let name =
            Namespace::parse(name_of(&object.metadata)?).map_err(|e| FieldError::new("metadata.name", e))?;
        let terminating = object.metadata.deletion_timestamp.is_some();
        let annotations = super::node_mode::own_annotations(&object.metadata);
        Ok((
            name,
            NamespacePart { labels: object.metadata.labels.unwrap_or_default(), annotations, terminating },
        ))
    }

    /// The mode that the namespace's labels request for its pods; `None` if it has neither label.
    ///
    /// # Errors
    /// Fails if the mesh label has an unknown value.
    pub fn mesh_mode(&self) -> Result<Option<MeshMode>, UnknownMeshMode> {
        MeshMode::requested(|name| self.labels.get(name).map(String::as_str))
    }

    /// The error to report for an unknown value of the mesh label.
    #[must_use]
    pub fn mesh_label_error(&self) -> Option<FieldError> {
        self.mesh_mode().as_ref().err().map(mesh_label_error)
    }

    /// Whether the namespace refuses the routes and TrafficPolicies of other clusters.
    pub(super) fn refuses_federated_routes(&self) -> bool {
        self.labels.get(FEDERATED_ROUTES_LABEL).is_some_and(|value| value == "disabled")
    }

    /// Whether the namespace accepts imports: it is not terminating and has not opted out.
    #[must_use]
    pub fn imports(&self) -> bool {
        !self.terminating && self.labels.get(IMPORT_LABEL).is_none_or(|value| value != "disabled")
    }
}

/// A label selector for the namespaces that the cluster imports into. An empty selector matches all.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NamespaceSelector(Vec<(String, Option<String>)>);

impl NamespaceSelector {
    /// Whether the namespace's labels match the selector.
    #[must_use]
    pub fn selects(&self, namespace: &NamespacePart) -> bool {
        self.0.iter().all(|(key, value)| match (namespace.labels.get(key), value) {
            (Some(found), Some(wanted)) => found == wanted,
            (found, None) => found.is_some(),
            (None, Some(_)) => false,
        })
    }
}

/// A term of a [`NamespaceSelector`] that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not KEY or KEY=VALUE (other selectors are not supported)")]
pub struct InvalidSelectorTerm(String);

impl FromStr for NamespaceSelector {
    type Err = InvalidSelectorTerm;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let term = |t: &str| {
            let (key, value) = match t.split_once('=') {
                Some((key, value)) => (key.trim(), Some(value.trim().to_owned())),
                None => (t, None),
            };
            let good = is_key(key) && value.as_deref().is_none_or(|v| v.is_empty() || is_name(v));
            good.then(|| (key.to_owned(), value)).ok_or_else(|| InvalidSelectorTerm(t.to_owned()))
        };
        text.split(',')
            .map(str::trim)
            .filter(|t| !t.is_empty())
            .map(term)
            .collect::<Result<_, _>>()
            .map(NamespaceSelector)
    }
}

/// Whether `key` is a valid label key: a name with an optional domain prefix. An invalid key would never match.
fn is_key(key: &str) -> bool {
    let domain = |d: &str| {
        !d.is_empty()
            && d.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'.'))
    };
    match key.split_once('/') {
        Some((prefix, name)) => domain(prefix) && is_name(name),
        None => is_name(key),
    }
}

/// Whether `text` is a valid name in a label key, or a valid non-empty label value.
fn is_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    let ends = [bytes.first(), bytes.last()].into_iter().flatten().all(u8::is_ascii_alphanumeric);
    let inner = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    (1..=63).contains(&bytes.len()) && ends && bytes.iter().all(inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_imports_unless_it_opts_out() {
        let labelled = |value: &str| NamespacePart {
            labels: BTreeMap::from([(IMPORT_LABEL.to_owned(), value.to_owned())]),
            ..NamespacePart::default()
        };
        assert!(NamespacePart::default().imports() && labelled("enabled").imports());
        assert!(!labelled("disabled").imports());
        assert!(!NamespacePart { terminating: true, ..labelled("enabled") }.imports());
    }

    #[test]
    fn selector_with_invalid_label_is_rejected() {
        let parse = |text: &str| text.parse::<NamespaceSelector>();
        for good in ["", "team=a", "team = a, mesh", "example.org/team=a", "a=", "A_b.c=D-9"] {
            assert!(parse(good).is_ok(), "{good}");
        }
        for bad in [
            "a==b",
            "a!=b",
            "!a",
            "a in (b,c)",
            "a notin (b)",
            "=b",
            "/a",
            "a/",
            "a/b/c",
            "-a",
            "a=b c",
            "a=b/c",
            "a=-",
        ] {
            assert!(parse(bad).unwrap_err().to_string().contains("is not KEY or KEY=VALUE"), "{bad}");
        }
    }
}
