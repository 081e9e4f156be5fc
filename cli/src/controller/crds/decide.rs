//! Decides whether to create, replace, annotate or keep one CRD.

use super::schema_version::SchemaVersion;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The labels on every CRD that the chart `sealane-crds` installs.
pub(super) const CHART_LABELS: [(&str, &str); 2] =
    [("app.kubernetes.io/name", "sealane-crds"), ("app.kubernetes.io/part-of", "sealane")];

/// The facts about a CRD that decide whether to replace it: its schema version, and whether Sealane's chart installed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CrdState {
    /// The CRD's schema version; `None` if its version labels are invalid.
    version: Option<SchemaVersion>,
    /// Whether the chart `sealane-crds` installed the CRD.
    is_managed: bool,
}

impl CrdState {
    pub(super) fn of(metadata: &ObjectMeta) -> Self {
        let labels = metadata.labels.as_ref();
        let has_label =
            |(name, value): &(&str, &str)| labels.and_then(|l| l.get(*name)).is_some_and(|v| v == value);
        CrdState { version: SchemaVersion::of(labels), is_managed: CHART_LABELS.iter().all(has_label) }
    }

    /// Whether this CRD's schema is newer than `other`'s. An unknown version counts as newer.
    fn is_newer_than(&self, other: &CrdState) -> bool {
        self.version.is_none() || self.version > other.version
    }
}

/// How to treat an existing CRD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CrdInstallMode {
    /// Keep an existing CRD that another product installed.
    Auto,
    /// Install the given CRD even if another product installed the existing one.
    Always,
}

/// What to do with a CRD: create it, replace it, annotate it or leave it unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CrdAction {
    /// Create the missing CRD.
    Create,
    /// Replace the existing CRD with the given one.
    Replace,
    /// Write only the annotations that keep deployment tools from pruning the CRD.
    Annotate,
    /// Leave the existing CRD unchanged.
    Leave(ForeignCrd),
}

impl std::fmt::Display for CrdAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            CrdAction::Create => "installed",
            CrdAction::Replace => "updated",
            CrdAction::Annotate => "kept its newer schema",
            CrdAction::Leave(_) => "left unchanged",
        })
    }
}

/// Another product installed the CRD.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it was not installed by this chart")]
pub(super) struct ForeignCrd;

/// The installed schema is newer than the given one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the installed schema is newer, and --always would downgrade it: set the chart's value `install` to auto or never"
)]
pub(super) struct SchemaDowngrade;

/// Decides whether to create, replace, annotate or keep a CRD, given the installed one if there is one.
pub(super) fn decide(
    existing: Option<&CrdState>,
    desired: &CrdState,
    mode: CrdInstallMode,
) -> Result<CrdAction, SchemaDowngrade> {
    let Some(existing) = existing else { return Ok(CrdAction::Create) };
    match (existing.is_newer_than(desired), existing.is_managed, mode) {
        (_, false, CrdInstallMode::Auto) => Ok(CrdAction::Leave(ForeignCrd)),
        (true, true, CrdInstallMode::Auto) => Ok(CrdAction::Annotate),
        (true, _, CrdInstallMode::Always) => Err(SchemaDowngrade),
        (false, _, _) => Ok(CrdAction::Replace),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crd(release: &str, ours: bool) -> CrdState {
        let mut labels = vec![("multicluster.x-k8s.io/release-version", release)];
        labels.extend(CHART_LABELS.iter().filter(|_| ours));
        let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        CrdState::of(&ObjectMeta { labels: Some(labels), ..ObjectMeta::default() })
    }

    #[test]
    fn foreign_crds_stay_and_no_schema_is_downgraded() {
        let desired = crd("v0.5.2", true);
        let decided = |existing: Option<CrdState>| {
            [CrdInstallMode::Auto, CrdInstallMode::Always].map(|m| decide(existing.as_ref(), &desired, m))
        };
        assert_eq!(decided(None), [Ok(CrdAction::Create); 2]);
        for older in ["v0.4.0", "v0.5.2"] {
            assert_eq!(decided(Some(crd(older, true))), [Ok(CrdAction::Replace); 2]);
            assert_eq!(
                decided(Some(crd(older, false))),
                [Ok(CrdAction::Leave(ForeignCrd)), Ok(CrdAction::Replace)]
            );
        }
        for newer in ["v0.6.0", "of today"] {
            assert_eq!(decided(Some(crd(newer, true))), [Ok(CrdAction::Annotate), Err(SchemaDowngrade)]);
            assert_eq!(
                decided(Some(crd(newer, false))),
                [Ok(CrdAction::Leave(ForeignCrd)), Err(SchemaDowngrade)]
            );
        }
    }
}
