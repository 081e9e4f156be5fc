//! Filters the labels and annotations that may be exported to other clusters.

use super::ExportDiagnostics;
use crate::index::ServiceExport;
use crate::label_syntax::{is_key, is_name_segment};
use sealane_core::model::service::{TCP_FAILOVER_ANNOTATION, TRAFFIC_POLICY_ANNOTATION};
use std::collections::BTreeMap;

/// The servers' byte limit for the labels and annotations of one export, including Sealane's own annotations.
const MAX_METADATA_BYTES: usize = 64 * 1024;
/// The bytes reserved for Sealane's own annotations.
const RESERVED_METADATA_BYTES: usize = 64;
const _: () = assert!(
    TRAFFIC_POLICY_ANNOTATION.len() + "spread".len() + TCP_FAILOVER_ANNOTATION.len() + "enabled".len()
        <= RESERVED_METADATA_BYTES
);

/// Selects either the exported labels or the exported annotations of a ServiceExport.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MetadataField {
    /// The ServiceExport's `spec.exportedLabels`.
    Labels,
    /// The ServiceExport's `spec.exportedAnnotations`.
    Annotations,
}

/// Why a label or an annotation may not be set on a managed object. The message follows the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// A deployment tool uses the key to track its own objects.
    #[error("is an ownership marker of a tool in this cluster")]
    OwnershipKey,
    /// The key is in a reserved domain.
    #[error("is reserved")]
    ReservedKey,
    /// An API server would reject the key.
    #[error("is not a valid key")]
    InvalidKey,
    /// An API server would reject the value.
    #[error("has a value that is not valid for a label")]
    InvalidLabelValue,
}

/// The labels and the annotations of an export.
type Metadata = (BTreeMap<String, String>, BTreeMap<String, String>);

/// The labels and the annotations that the catalog has for an export.
///
/// # Errors
/// Returns the messages about invalid entries, which the catalog leaves out.
pub fn exported_metadata(export: &ServiceExport) -> Result<Metadata, Vec<String>> {
    let mut diagnostics = ExportDiagnostics::default();
    let metadata = filter_metadata(export, &mut diagnostics);
    if diagnostics.errors.is_empty() { Ok(metadata) } else { Err(diagnostics.errors) }
}

pub(super) fn filter_metadata(export: &ServiceExport, diagnostics: &mut ExportDiagnostics) -> Metadata {
    let mut bytes_left = MAX_METADATA_BYTES - RESERVED_METADATA_BYTES;
    let labels = filter_exported(MetadataField::Labels, &export.labels, &mut bytes_left, diagnostics);
    let mut annotations =
        filter_exported(MetadataField::Annotations, &export.annotations, &mut bytes_left, diagnostics);
    annotations
        .extend(export.traffic.map(|traffic| (TRAFFIC_POLICY_ANNOTATION.to_owned(), traffic.to_string())));
    annotations.extend(
        export.allows_tcp_failover.then(|| (TCP_FAILOVER_ANNOTATION.to_owned(), "enabled".to_owned())),
    );
    (labels, annotations)
}

/// Drops and reports keys that are not exportable, entries that an API server would reject, and entries beyond the size
/// limit. One such label would otherwise break the whole ServiceImport in every importer. `bytes_left` is the remaining
/// budget.
fn filter_exported(
    field: MetadataField,
    input: &BTreeMap<String, String>,
    bytes_left: &mut usize,
    diagnostics: &mut ExportDiagnostics,
) -> BTreeMap<String, String> {
    let name = match field {
        MetadataField::Labels => "exportedLabels",
        MetadataField::Annotations => "exportedAnnotations",
    };
    let mut accepted = BTreeMap::new();
    for (key, value) in input {
        match metadata_error(field, key, value) {
            None => match bytes_left.checked_sub(key.len() + value.len()) {
                Some(rest) => {
                    *bytes_left = rest;
                    accepted.insert(key.clone(), value.clone());
                }
                None => diagnostics.errors.push(format!(
                    "spec.{name}: {key} is left out, because all exported labels and annotations together may have only \
                     {} KiB",
                    MAX_METADATA_BYTES >> 10
                )),
            },
            // Report a dropped ownership label as a note, not as an error, because Helm charts put such labels on every
            // object.
            Some(flaw @ MetadataError::OwnershipKey) => diagnostics.notes.push(format!("spec.{name}: {key} {flaw}, so it is left out")),
            Some(flaw) => diagnostics.errors.push(format!("spec.{name}: {key} {flaw}, so it is left out")),
        }
    }
    accepted
}

/// Why this label may not be set on a managed object; `None` if it may.
pub fn label_error(key: &str, value: &str) -> Option<MetadataError> {
    metadata_error(MetadataField::Labels, key, value)
}

/// Why this annotation may not be set on a managed object; `None` if it may.
pub fn annotation_error(key: &str, value: &str) -> Option<MetadataError> {
    metadata_error(MetadataField::Annotations, key, value)
}

fn metadata_error(field: MetadataField, key: &str, value: &str) -> Option<MetadataError> {
    if is_ownership_key(key) {
        return Some(MetadataError::OwnershipKey);
    }
    if is_reserved(key) {
        return Some(MetadataError::ReservedKey);
    }
    let well_named = match field {
        MetadataField::Labels => is_key(key),
        // Validate annotation keys in lowercase, because the API server accepts uppercase prefixes in them.
        MetadataField::Annotations => is_key(&key.to_lowercase()),
    };
    match field {
        _ if !well_named => Some(MetadataError::InvalidKey),
        MetadataField::Labels if !value.is_empty() && !is_name_segment(value) => {
            Some(MetadataError::InvalidLabelValue)
        }
        MetadataField::Labels | MetadataField::Annotations => None,
    }
}

/// The domains of label and annotation keys that deployment tools use to track their own objects. Kustomize's are under
/// `kubernetes.io`.
const TOOL_DOMAINS: [&str; 20] = [
    // Key domains of Argo CD, Flux, Helm and kapp.
    "argoproj.io",
    "fluxcd.io",
    "fluxcd.controlplane.io",
    "helm.sh",
    "k14s.io",
    // Key domains of Rancher Fleet, k3s and k0s.
    "cattle.io",
    "k0sproject.io",
    // Key domains of Config Sync and kpt.
    "configsync.gke.io",
    "configmanagement.gke.io",
    "kpt.dev",
    // Key domains of Operator Lifecycle Manager.
    "operators.coreos.com",
    "operatorframework.io",
    // Key domains of multi-cluster deployment tools.
    "kubefed.io",
    "karmada.io",
    "open-cluster-management.io",
    "gardener.cloud",
    "projectsveltos.io",
    // Key domains of other tools that prune objects by label.
    "kluctl.io",
    "skaffold.dev",
    "crossplane.io",
];

/// The prefix of the Operator Lifecycle Manager's keys that have no domain.
const OLM_PREFIX: &str = "olm.";

/// The recommended `app.kubernetes.io` labels are exportable, except these two: tools use them to track and prune their
/// objects.
const OWNERSHIP_LABELS: [&str; 2] = ["app.kubernetes.io/managed-by", "app.kubernetes.io/instance"];

/// Whether a label or annotation key is safe to import: no controller or tool in the importing cluster acts on it. Older
/// agents export some keys that this rejects.
#[must_use]
pub fn is_exportable(key: &str) -> bool {
    !is_ownership_key(key) && !is_reserved(key)
}

fn is_ownership_key(key: &str) -> bool {
    let is_olm = key.starts_with(OLM_PREFIX) && !key.contains('/');
    is_olm || OWNERSHIP_LABELS.contains(&key) || TOOL_DOMAINS.iter().any(|domain| is_within(key, domain))
}

/// Whether a label or annotation key is reserved for Kubernetes or Sealane controllers. An exporting cluster must not steer
/// an importing cluster's controllers.
fn is_reserved(key: &str) -> bool {
    let describes = key.starts_with("app.kubernetes.io/");
    !describes && ["sealane.dev", "kubernetes.io", "k8s.io"].iter().any(|domain| is_within(key, domain))
}

fn is_within(key: &str, domain: &str) -> bool {
    let prefix = key.split_once('/').map_or("", |(prefix, _)| prefix);
    prefix == domain || prefix.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The diagnostic for a key and its value.
    fn diagnostic_for(field: MetadataField, key: &str, value: &str) -> Option<String> {
        let mut diagnostics = ExportDiagnostics::default();
        let input = BTreeMap::from([(key.to_owned(), value.to_owned())]);
        let accepted = filter_exported(field, &input, &mut { MAX_METADATA_BYTES }, &mut diagnostics);
        let message = diagnostics.errors.pop().or(diagnostics.notes.pop());
        assert_eq!(accepted == input, message.is_none(), "{key}={value}");
        message
    }

    #[test]
    fn reserved_keys_are_dropped_and_named() {
        let keys = [
            ("team", true),
            ("example.com/team", true),
            ("app.kubernetes.io/name", true),
            ("app.kubernetes.io/part-of", true),
            ("app.kubernetes.io/managed-by", false),
            ("app.kubernetes.io/instance", false),
            ("argocd.argoproj.io/instance", false),
            ("argocd.argoproj.io/tracking-id", false),
            ("kustomize.toolkit.fluxcd.io/name", false),
            ("helm.toolkit.fluxcd.io/namespace", false),
            ("helm.sh/chart", false),
            ("meta.helm.sh/release-name", false),
            ("config.kubernetes.io/origin", false),
            ("applyset.kubernetes.io/part-of", false),
            ("kapp.k14s.io/app", false),
            ("fleet.cattle.io/bundle-id", false),
            ("objectset.rio.cattle.io/hash", false),
            ("olm.owner", false),
            ("olm.owner.kind", false),
            ("olm.example.com/team", true),
            ("operators.coreos.com/cart.shop", false),
            ("kluctl.io/discriminator", false),
            ("k0s.k0sproject.io/stack", false),
            ("kubefed.io/managed", false),
            ("myhelm.sh/chart", true),
            ("kubernetes.io/service-name", false),
            ("multicluster.kubernetes.io/service-name", false),
            ("multicluster.x-k8s.io/x", true),
            ("gateway.networking.k8s.io/x", false),
            ("sealane.dev/importers", false),
        ];
        for (key, expected) in keys {
            for field in [MetadataField::Labels, MetadataField::Annotations] {
                assert_eq!(diagnostic_for(field, key, "v").is_none(), expected, "{key}");
                assert_eq!(is_exportable(key), expected, "{key}");
            }
        }
    }

    #[test]
    fn oversized_metadata_is_dropped_without_affecting_the_rest() {
        let input: BTreeMap<String, String> =
            [("a", 10), ("b", 90), ("c", 20)].map(|(key, size)| (key.to_owned(), "x".repeat(size))).into();
        let (mut diagnostics, mut bytes_left) = (ExportDiagnostics::default(), 40);
        let accepted = filter_exported(MetadataField::Annotations, &input, &mut bytes_left, &mut diagnostics);
        assert!(accepted.keys().eq(["a", "c"]) && bytes_left == 8, "{accepted:?}");
        let reason = "because all exported labels and annotations together may have only 64 KiB";
        assert_eq!(diagnostics.errors, [format!("spec.exportedAnnotations: b is left out, {reason}")]);
        assert_eq!(sealane_core::state::CatalogLimits::default().label_bytes as usize, MAX_METADATA_BYTES);
    }

    #[test]
    fn invalid_metadata_is_dropped_and_reported() {
        let long = "a".repeat(64);
        let labels = [
            ("team", "", true),
            ("Team_1.x-y", "A.b_c-1", true),
            ("team", "a b", false),
            ("team", "-a", false),
            ("team", long.as_str(), false),
            ("team", &long[..63], true),
            (long.as_str(), "", false),
            ("", "a", false),
            ("a b", "a", false),
            ("example.com/", "a", false),
            ("/team", "a", false),
            ("example.com/team/x", "a", false),
            ("Example.com/team", "a", false),
            ("ex_ample.com/team", "a", false),
        ];
        for (key, value, expected) in labels {
            assert_eq!(
                diagnostic_for(MetadataField::Labels, key, value).is_none(),
                expected,
                "{key}={value}"
            );
        }
        for (key, value, expected) in
            [("Example.com/team", "a b", true), ("a b", "a", false), ("a", &long, true)]
        {
            assert_eq!(
                diagnostic_for(MetadataField::Annotations, key, value).is_none(),
                expected,
                "{key}={value}"
            );
        }
        let diagnostics =
            "spec.exportedLabels: team has a value that is not valid for a label, so it is left out";
        assert_eq!(diagnostic_for(MetadataField::Labels, "team", "a b").as_deref(), Some(diagnostics));
    }
}
