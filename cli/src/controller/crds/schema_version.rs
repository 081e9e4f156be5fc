//! The version of a CRD's schema, from the labels of the Multi-Cluster Services API's releases.

use std::collections::BTreeMap;
use std::str::FromStr;

const RELEASE: &str = "multicluster.x-k8s.io/release-version";
const REVISION: &str = "multicluster.x-k8s.io/crd-schema-revision";

/// The version of a schema; greater is newer. Without labels it is the oldest.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Age {
    release: Release,
    revision: u64,
}

/// A version such as `v0.5.2` or `v0.6.0-rc.1`, which sorts before `v0.6.0`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Release {
    numbers: [u64; 3],
    is_final: bool,
    candidate: String,
}

impl Age {
    /// Parses the labels; `None` if they are present but invalid.
    pub(super) fn of(labels: Option<&BTreeMap<String, String>>) -> Option<Self> {
        Some(Age { release: label(labels, RELEASE)?, revision: label(labels, REVISION)? })
    }
}

/// Parses a label; the minimum value if it is missing.
fn label<T: FromStr + Default>(labels: Option<&BTreeMap<String, String>>, name: &str) -> Option<T> {
    match labels.and_then(|labels| labels.get(name)) {
        Some(text) => text.parse().ok(),
        None => Some(T::default()),
    }
}

impl FromStr for Release {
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
        Ok(Release { numbers, is_final: candidate.is_empty(), candidate: candidate.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn age(release: &str, revision: &str) -> Option<Age> {
        let labels =
            [(RELEASE, release), (REVISION, revision)].into_iter().filter(|(_, value)| !value.is_empty());
        Age::of(Some(&labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }

    #[test]
    fn ages_are_compared_by_number_and_a_candidate_goes_before_its_release() {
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
        assert_eq!(Age::of(None), age("", ""));
    }

    #[test]
    fn an_age_that_can_not_be_read_is_none() {
        assert_eq!([age("main", "0"), age("v1.2", "0"), age("v0.5.2", "x")], [None, None, None]);
    }
}
