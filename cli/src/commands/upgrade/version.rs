//! Semantic versions and their order.

use std::fmt;
use std::str::FromStr;

/// A version such as `1.2.0` or `1.2.0-rc.1`, ordered as in SemVer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReleaseVersion {
    numbers: [u64; 3],
    /// A final release sorts after all its pre-releases.
    is_final: bool,
    /// The pre-release identifiers. Numbers sort before words.
    prerelease: Vec<Result<u64, String>>,
}

/// The text is not a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a version with three numbers, such as 1.2.0")]
pub(super) struct InvalidVersion;

impl FromStr for ReleaseVersion {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        // Build metadata after a plus does not affect the order.
        let text = text.split('+').next().unwrap_or_default();
        let (numbers, prerelease) = text.split_once('-').unwrap_or((text, ""));
        let numbers = numbers.split('.').map(str::parse::<u64>).collect::<Result<Vec<_>, _>>();
        let numbers: [u64; 3] = numbers.ok().and_then(|all| all.try_into().ok()).ok_or(InvalidVersion)?;
        let prerelease = prerelease.split('.').filter(|part| !part.is_empty());
        let prerelease: Vec<_> =
            prerelease.map(|part| part.parse::<u64>().map_err(|_| part.to_owned())).collect();
        Ok(ReleaseVersion { numbers, is_final: prerelease.is_empty(), prerelease })
    }
}

impl fmt::Display for ReleaseVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        for (at, part) in self.prerelease.iter().enumerate() {
            f.write_str(if at == 0 { "-" } else { "." })?;
            match part {
                Ok(number) => write!(f, "{number}")?,
                Err(identifier) => f.write_str(identifier)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_the_order_of_their_releases() {
        let ordered = ["0.9.0", "0.10.0-rc.2", "0.10.0-rc.10", "0.10.0", "0.10.1", "1.0.0"];
        let parsed = ordered.map(|text| text.parse::<ReleaseVersion>().unwrap());
        assert!(parsed.is_sorted_by(|one, next| one < next), "{parsed:?}");
        assert_eq!(parsed.map(|version| version.to_string()), ordered);
        assert_eq!("1.0.0+build.7".parse::<ReleaseVersion>(), "1.0.0".parse::<ReleaseVersion>());
        for bad in ["", "1.0", "1.0.0.0", "v1.0.0", "one"] {
            assert_eq!(bad.parse::<ReleaseVersion>(), Err(InvalidVersion), "{bad}");
        }
    }
}
