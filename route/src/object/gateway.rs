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
}

/// Whether an entry of `parentRefs` names a Gateway, which is the default kind, or a ListenerSet.
#[must_use]
pub fn is_gateway_parent(parent: &Value) -> bool {
    matches!(parent["kind"].as_str(), None | Some("Gateway" | "ListenerSet"))
        && matches!(parent["group"].as_str(), None | Some(GATEWAY_GROUP))
}

pub(super) fn parent(written: &Value, field: &str, key: &ObjectKey) -> Result<GatewayParentRef, SpecError> {
    let raw: RawParent = read(written, field)?;
    Ok(GatewayParentRef {
        is_listener_set: raw.kind.as_deref() == Some("ListenerSet"),
        namespace: raw.namespace.unwrap_or_else(|| key.namespace.to_string()),
        name: raw.name,
        port: raw.port,
        section_name: raw.section_name,
        written: written.clone(),
    })
}
