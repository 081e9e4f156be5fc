//! The features with which a sidecar's hello describes its flag `--mesh`.

/// The sidecar runs with `--mesh`, so it never drops a mesh configuration.
pub const FEATURE_REQUIRES_MESH: &str = "requires-mesh";
/// The sidecar has a mesh configuration from an earlier stream.
pub const FEATURE_HAS_MESH_CONFIG: &str = "has-mesh-config";
