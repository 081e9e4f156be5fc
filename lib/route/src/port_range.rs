//! A range of ports, as the rules of an EgressPolicy have them.

use std::fmt;

/// The ports from `first` to `last`, including both. It is written as `11000-11999`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    first: u16,
    last: u16,
}

impl PortRange {
    /// `None` if `first` is 0 or above `last`.
    #[must_use]
    pub fn new(first: u16, last: u16) -> Option<Self> {
        (1..=last).contains(&first).then_some(PortRange { first, last })
    }

    /// Parses two port numbers with a hyphen between them.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        // `u16::from_str` also accepts a sign.
        let port = |text: &str| text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
        let (first, last) = text.split_once('-')?;
        Self::new(port(first)?, port(last)?)
    }

    /// The lowest port.
    #[must_use]
    pub fn first(self) -> u16 {
        self.first
    }

    /// The highest port.
    #[must_use]
    pub fn last(self) -> u16 {
        self.last
    }

    /// Whether the range has this port.
    #[must_use]
    pub fn contains(self, port: u16) -> bool {
        (self.first..=self.last).contains(&port)
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_two_ascending_ports() {
        for text in ["1-65535", "443-443", "11000-11999"] {
            assert_eq!(PortRange::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "443", "-", "1-", "-1", "0-9", "9-8", "1-65536", "1-+2", "1 - 2", "1-2-3", "1:2"] {
            assert_eq!(PortRange::parse(text), None, "{text}");
        }
    }
}
