//! The limits on routes. An object beyond a limit is refused, and its condition names the limit.

/// The most rules in one route. Gateway API's CRDs allow 16; manifest files may have more.
pub const MAX_RULES_PER_ROUTE: usize = 512;
/// The most matches on one port, over all its routes.
pub const MAX_MATCHES_PER_PORT: usize = 2_048;
/// The most regular expressions on one port, over all its routes.
pub const MAX_REGEXES_PER_PORT: usize = 512;
/// The most bytes in the encoded rules of one Service or import, counted once for each port. A proxy accepts messages
/// up to 4 MiB.
pub const MAX_BYTES_PER_PARENT: usize = 1 << 20;
/// The most backends in one rule.
pub const MAX_BACKENDS: usize = 16;
/// The most mirrors in one rule or backend.
pub const MAX_MIRRORS: usize = 4;
/// The longest regular expression, in bytes.
pub const MAX_REGEX_LENGTH: usize = 1_024;
/// The most memory of one compiled regular expression.
pub const MAX_REGEX_BYTES: usize = 64 * 1024;
/// The highest `retry.attempts` of a rule. Gateway API's conformance suite uses 100. The retry budget still applies.
pub const MAX_ROUTE_RETRIES: u32 = 100;
/// The most retries of one request in a TrafficPolicy, and in a converted route.
pub const MAX_RETRIES: u32 = 10;
/// The most entries in a TrafficPolicy's `clusters`.
pub const MAX_CLUSTER_ENTRIES: usize = 32;
