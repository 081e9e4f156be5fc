//! Decides the action for one CRD.

use super::schema_version::Age;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The labels on every CRD that the chart `sealane-crds` installs.
pub(super) const CHART: [(&str, &str); 2] =
    [("app.kubernetes.io/name", "sealane-crds"), ("app.kubernetes.io/part-of", "sealane")];

/// The facts about a CRD that the decision needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Crd {
    /// `None` if its version labels are invalid.
    age: Option<Age>,
    /// Whether this chart installed the CRD.
    ours: bool,
}

impl Crd {
    pub(super) fn of(metadata: &ObjectMeta) -> Self {
        let labels = metadata.labels.as_ref();
        let bears =
            |(name, value): &(&str, &str)| labels.and_then(|l| l.get(*name)).is_some_and(|v| v == value);
        Crd { age: Age::of(labels), ours: CHART.iter().all(bears) }
    }

    /// Whether its schema is newer than another. An unknown version counts as newer.
    fn is_newer_than(&self, other: &Crd) -> bool {
        self.age.is_none() || self.age > other.age
    }
}

/// How to treat an existing CRD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Accept another product's CRD.
    Auto,
    /// Install the given CRD in any case.
    Always,
}

/// The action for a CRD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Create the missing CRD.
    Create,
    /// Replace it with the given one.
    Replace,
    /// Write only the annotations that keep tools from pruning it.
    Mark,
    /// Leave it unchanged.
    Leave(Foreign),
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Step::Create => "installed",
            Step::Replace => "updated",
            Step::Mark => "kept its newer schema",
            Step::Leave(_) => "left unchanged",
        })
    }
}

/// Another product installed the CRD.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it was not installed by this chart")]
pub(super) struct Foreign;

/// The installed schema is newer than the given one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the installed schema is newer, and --always would downgrade it: set the chart's value `install` to auto or never"
)]
pub(super) struct WouldLower;

/// Decides the action, given the existing CRD if there is one.
pub(super) fn decide(there: Option<&Crd>, given: &Crd, mode: Mode) -> Result<Step, WouldLower> {
    let Some(there) = there else { return Ok(Step::Create) };
    match (there.is_newer_than(given), there.ours, mode) {
        (_, false, Mode::Auto) => Ok(Step::Leave(Foreign)),
        (true, true, Mode::Auto) => Ok(Step::Mark),
        (true, _, Mode::Always) => Err(WouldLower),
        (false, _, _) => Ok(Step::Replace),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crd(release: &str, ours: bool) -> Crd {
        let mut labels = vec![("multicluster.x-k8s.io/release-version", release)];
        labels.extend(CHART.iter().filter(|_| ours));
        let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Crd::of(&ObjectMeta { labels: Some(labels), ..ObjectMeta::default() })
    }

    #[test]
    fn what_others_installed_stays_and_nothing_is_lowered() {
        let given = crd("v0.5.2", true);
        let decided =
            |there: Option<Crd>| [Mode::Auto, Mode::Always].map(|m| decide(there.as_ref(), &given, m));
        assert_eq!(decided(None), [Ok(Step::Create); 2]);
        for older in ["v0.4.0", "v0.5.2"] {
            assert_eq!(decided(Some(crd(older, true))), [Ok(Step::Replace); 2]);
            assert_eq!(decided(Some(crd(older, false))), [Ok(Step::Leave(Foreign)), Ok(Step::Replace)]);
        }
        for newer in ["v0.6.0", "of today"] {
            assert_eq!(decided(Some(crd(newer, true))), [Ok(Step::Mark), Err(WouldLower)]);
            assert_eq!(decided(Some(crd(newer, false))), [Ok(Step::Leave(Foreign)), Err(WouldLower)]);
        }
    }
}
