//! The fixed texts by which the servers recognise the kind of an error that an agent reports. Their decoder is
//! in [`report`](super::report).

/// The prefix of an agent's message about an import that is not ready for a reason local to its cluster.
pub const IMPORT_NOT_READY_PREFIX: &str = "the import is not ready: ";
/// The prefix of an agent's message about an export that the servers refused.
pub const EXPORT_REFUSED_PREFIX: &str = "the federation refuses the export: ";
/// The prefix of an agent's message about unreadable manifests.
pub const MANIFEST_ERROR_PREFIX: &str = "manifests: ";
/// The prefix of an agent's message about an AccessPolicy whose issuer's keys it cannot fetch.
pub const TOKEN_KEYS_PREFIX: &str = "token keys: ";

/// The subject that an agent reports while it cannot read its manifest directory at all.
pub const MANIFEST_DIRECTORY_SUBJECT: &str = "manifests";
