//! References to a Gateway or a ListenerSet.

use super::{GATEWAY_GROUP, ObjectKey, RawParent, read};
use crate::validation::SpecError;
use serde_json::Value;

/// A Gateway or a ListenerSet as a parent of a route, or a Gateway as the target of a policy. It may be another controller's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayParentRef {
    /// Whether the parent is a ListenerSet.
    pub is_listener_set: bool,
    /// The parent's namespace.
    pub namespace: String,
    /// The parent's name.
    pub name: String,
    /// The port of the selected listeners.
    pub port: Option<u16>,
    /// The name of the selected listener.
    pub section_name: Option<String>,
    /// The reference as its author wrote it, for `status.parents`.
    pub written: Value,
    /// Why the reference is malformed. Only the parent's controller reports that.
    pub error: Option<SpecError>,
}

/// Whether an entry of `parentRefs` names a Gateway, which is the default kind, or a ListenerSet.
#[must_use]
pub fn is_gateway_parent(parent: &Value) -> bool {
    matches!(parent["kind"].as_str(), None | Some("Gateway" | "ListenerSet"))
        && matches!(parent["group"].as_str(), None | Some(GATEWAY_GROUP))
}

/// Reads a reference. Of a malformed one, it reads enough to find the parent.
pub(super) fn parent(written: &Value, field: &str, key: &ObjectKey) -> GatewayParentRef {
    let text = |name: &str| written[name].as_str().map(str::to_owned);
    let raw: Result<RawParent, SpecError> = read(written, field);
    GatewayParentRef {
        is_listener_set: written["kind"] == "ListenerSet",
        namespace: text("namespace").unwrap_or_else(|| key.namespace.to_string()),
        name: text("name").unwrap_or_default(),
        port: raw.as_ref().ok().and_then(|raw| raw.port),
        section_name: text("sectionName"),
        written: written.clone(),
        error: raw.err(),
    }
}
