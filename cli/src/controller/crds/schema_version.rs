//! The version of a CRD's schema, from the labels of the Multi-Cluster Services API's releases.

use std::collections::BTreeMap;
use std::str::FromStr;

const RELEASE_LABEL: &str = "multicluster.x-k8s.io/release-version";
const REVISION_LABEL: &str = "multicluster.x-k8s.io/crd-schema-revision";

/// The version of a CRD's schema; greater is newer. A CRD without version labels counts as the oldest.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SchemaVersion {
    release: McsRelease,
    revision: u64,
}

/// A version such as `v0.5.2` or `v0.6.0-rc.1`, which sorts before `v0.6.0`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct McsRelease {
    numbers: [u64; 3],
    is_final: bool,
    candidate: String,
}

impl SchemaVersion {
    /// Parses a CRD's schema version from its labels; `None` if they are present but invalid.
    pub(super) fn of(labels: Option<&BTreeMap<String, String>>) -> Option<Self> {
        Some(SchemaVersion {
            release: label(labels, RELEASE_LABEL)?,
            revision: label(labels, REVISION_LABEL)?,
        })
    }
}

/// Parses one version label of a CRD. A missing label counts as the lowest version.
fn label<T: FromStr + Default>(labels: Option<&BTreeMap<String, String>>, name: &str) -> Option<T> {
    match labels.and_then(|labels| labels.get(name)) {
        Some(text) => text.parse().ok(),
        None => Some(T::default()),
    }
}

impl FromStr for McsRelease {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (version, candidate) = text
            .strip_prefix('v')
            .unwrap_or(text)
            .split_once('-')
            .unwrap_or((text.strip_prefix('v').unwrap_or(text), ""));
        let numbers =
            version.split('.').map(|part| part.parse().map_err(drop)).collect::<Result<Vec<u64>, ()>>()?;
        let numbers = numbers.try_into().map_err(drop)?;
        Ok(McsRelease { numbers, is_final: candidate.is_empty(), candidate: candidate.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn age(release: &str, revision: &str) -> Option<SchemaVersion> {
        let labels = [(RELEASE_LABEL, release), (REVISION_LABEL, revision)]
            .into_iter()
            .filter(|(_, value)| !value.is_empty());
        SchemaVersion::of(Some(&labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }

    #[test]
    fn versions_compare_numerically_and_candidates_sort_first() {
        let rising = [
            age("", ""),
            age("v0.4.0", ""),
            age("v0.5.2", "0"),
            age("v0.5.2", "3"),
            age("v0.5.10", "0"),
            age("v0.6.0-rc.1", "0"),
            age("v0.6.0", "0"),
            age("1.0.0", "0"),
        ];
        assert!(rising.iter().all(Option::is_some) && rising.is_sorted_by(|a, b| a < b), "{rising:#?}");
        assert_eq!(SchemaVersion::of(None), age("", ""));
    }

    #[test]
    fn invalid_version_label_is_none() {
        assert_eq!([age("main", "0"), age("v1.2", "0"), age("v0.5.2", "x")], [None, None, None]);
    }
}
