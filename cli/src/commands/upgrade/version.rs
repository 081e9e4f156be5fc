//! Semantic versions and their order.

use std::fmt;
use std::str::FromStr;

/// A version such as `1.2.0` or `1.2.0-rc.1`, ordered as in SemVer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    numbers: [u64; 3],
    /// A final release sorts after all its pre-releases.
    is_final: bool,
    /// The pre-release identifiers. Numbers sort before words.
    before: Vec<Result<u64, String>>,
}

/// The text is not a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a version with three numbers, such as 1.2.0")]
pub(super) struct Unreadable;

impl FromStr for Version {
    type Err = Unreadable;

    fn from_str(text: &str) -> Result<Self, Unreadable> {
        // Build metadata after a plus does not affect the order.
        let text = text.split('+').next().unwrap_or_default();
        let (numbers, before) = text.split_once('-').unwrap_or((text, ""));
        let numbers = numbers.split('.').map(str::parse::<u64>).collect::<Result<Vec<_>, _>>();
        let numbers: [u64; 3] = numbers.ok().and_then(|all| all.try_into().ok()).ok_or(Unreadable)?;
        let before = before.split('.').filter(|part| !part.is_empty());
        let before: Vec<_> = before.map(|part| part.parse::<u64>().map_err(|_| part.to_owned())).collect();
        Ok(Version { numbers, is_final: before.is_empty(), before })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        for (at, part) in self.before.iter().enumerate() {
            f.write_str(if at == 0 { "-" } else { "." })?;
            match part {
                Ok(number) => write!(f, "{number}")?,
                Err(word) => f.write_str(word)?,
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
        let parsed = ordered.map(|text| text.parse::<Version>().unwrap());
        assert!(parsed.is_sorted_by(|one, next| one < next), "{parsed:?}");
        assert_eq!(parsed.map(|version| version.to_string()), ordered);
        assert_eq!("1.0.0+build.7".parse::<Version>(), "1.0.0".parse::<Version>());
        for bad in ["", "1.0", "1.0.0.0", "v1.0.0", "one"] {
            assert_eq!(bad.parse::<Version>(), Err(Unreadable), "{bad}");
        }
    }
}
