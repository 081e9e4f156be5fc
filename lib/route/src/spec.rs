//! The `spec` of an AccessPolicy and of an EgressPolicy, as users write it. Every reader and writer uses these types.
//!
//! Invariant: an unknown field, a `null` and an empty list are errors, because ignoring one could widen access.
//!
//! The types fix names, shapes and list lengths. The agent checks the values, and makes the rules of `access` and `egress` from them.
//! Tests compare the CRDs and `redact` with these types.

mod access;
mod egress;
mod field_path;
mod reader;
#[cfg(test)]
mod tests;
mod values;

pub use access::{
    AccessPolicySpec, AccessRuleSpec, AuthorizerSpec, CONNECTION_FIELDS, CREDENTIAL_FIELDS,
    GATEWAY_CLIENT_FIELDS, HeaderMatchSpec, PodMtlsMode, REQUEST_FIELDS, TargetRef, TokenLocationSpec,
    TokenSpec,
};
pub use egress::{
    EgressPolicySpec, EgressProtocol, EgressRuleSpec, MAX_EGRESS_DESTINATIONS, MAX_EGRESS_RULES, PortEntry,
    StrictCheck, ViaSpec,
};
pub use field_path::FieldPath;
pub use reader::{NO_VALUE_ERROR, PartialSpec};
pub use values::{List, MAX_LIST_ITEMS, Port, ValueError};

use serde::Serialize;
use serde_json::Value;

/// Writes a spec, or a part of one, as JSON without its unset fields.
#[must_use]
pub fn to_json(spec: &impl Serialize) -> Value {
    let mut json = serde_json::json!(spec);
    remove_nulls(&mut json);
    json
}

fn remove_nulls(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}
