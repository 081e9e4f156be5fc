//! What a TrafficPolicy for a Gateway's route does to the requests of a rule.

use crate::policy::RateLimit;
use crate::validation::{SpecError, ensure};
use serde::{Deserialize, Serialize};

/// The largest body that a rule may buffer. Buffers are in memory.
pub const MAX_BUFFER_BODY_BYTES: u32 = 8 * 1024 * 1024;
const MAX_CONTENT_TYPES: usize = 64;
/// The media types that are compressed by default.
const TEXT_TYPES: [&str; 13] = [
    "application/javascript",
    "application/json",
    "application/problem+json",
    "application/wasm",
    "application/xml",
    "image/svg+xml",
    "text/css",
    "text/csv",
    "text/html",
    "text/javascript",
    "text/markdown",
    "text/plain",
    "text/xml",
];

/// The settings of one TrafficPolicy. All policies of a rule apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RulePolicy {
    /// The policy's namespace/name.
    pub name: String,
    /// The rate limit. All rules that have the policy share its buckets.
    pub rate_limit: Option<RateLimit>,
    /// The size limit of a request's body.
    pub max_body_bytes: Option<u64>,
    /// The size up to which a body without a declared length is buffered. A larger one is refused.
    pub buffer_body_bytes: Option<u32>,
    /// The compression of responses.
    pub compression: Option<Compression>,
}

/// A content coding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ContentCoding {
    /// Zstandard.
    Zstd,
    /// gzip.
    Gzip,
}

impl ContentCoding {
    /// The name in `Accept-Encoding` and `Content-Encoding`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            ContentCoding::Zstd => "zstd",
            ContentCoding::Gzip => "gzip",
        }
    }
}

/// Which responses are compressed, and how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Compression {
    /// The codings, the preferred one first. An empty list turns compression off.
    pub algorithms: Vec<ContentCoding>,
    /// A response that declares a smaller length stays as it is.
    pub min_bytes: u32,
    /// The media types. Without any, the usual text formats are compressed.
    pub content_types: Vec<String>,
}

impl Default for Compression {
    fn default() -> Self {
        let algorithms = vec![ContentCoding::Zstd, ContentCoding::Gzip];
        Compression { algorithms, min_bytes: 1024, content_types: Vec::new() }
    }
}

impl Compression {
    /// Checks the settings at `field`.
    ///
    /// # Errors
    /// Fails if a media type is malformed.
    pub fn validate(&self, field: &str) -> Result<(), SpecError> {
        let is_type = |text: &String| text.contains('/') && !text.contains([';', ' ', '*']);
        ensure(
            self.content_types.len() <= MAX_CONTENT_TYPES && self.content_types.iter().all(is_type),
            &format!("{field}.contentTypes"),
            format!("must list at most {MAX_CONTENT_TYPES} media types such as text/html, without wildcards"),
        )
    }

    /// The coding with the highest weight in an `Accept-Encoding`, and of several the first in `algorithms`.
    #[must_use]
    pub fn negotiate(&self, accept_encoding: &[u8]) -> Option<ContentCoding> {
        let accepted = str::from_utf8(accept_encoding).ok()?.split(',').filter_map(|entry| {
            let (name, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
            let weight: f32 = weight.trim().get(2..)?.parse().ok()?;
            Some((name.trim(), weight))
        });
        let listed = |name: &str| accepted.clone().find(|(own, _)| own.eq_ignore_ascii_case(name));
        let weight = |name| listed(name).or_else(|| listed("*")).map_or(0.0, |(_, weight)| weight);
        let weighted = self.algorithms.iter().rev().map(|coding| (*coding, weight(coding.as_str())));
        let (coding, highest) = weighted.max_by(|one, other| one.1.total_cmp(&other.1))?;
        (highest > 0.0 && highest >= weight("identity")).then_some(coding)
    }

    /// Whether responses with this `Content-Type` are compressed.
    #[must_use]
    pub fn includes_type(&self, content_type: &[u8]) -> bool {
        let media_type = content_type.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
        let is = |listed: &str| listed.as_bytes().eq_ignore_ascii_case(media_type);
        match self.content_types.is_empty() {
            true => TEXT_TYPES.into_iter().any(is),
            false => self.content_types.iter().any(|listed| is(listed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weights_of_the_client_decide_and_then_the_own_order() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", Some(ContentCoding::Zstd)),
            ("GZIP;q=0.5, zstd;q=0", Some(ContentCoding::Gzip)),
            ("gzip; q=0.0", None),
            ("zstd;q=0.1, gzip", Some(ContentCoding::Gzip)),
            ("zstd;q=0, *", Some(ContentCoding::Gzip)),
            ("identity, gzip;q=0.5", None),
            ("br", None),
        ] {
            assert_eq!(Compression::default().negotiate(accepted.as_bytes()), expected, "{accepted}");
        }
    }
}
