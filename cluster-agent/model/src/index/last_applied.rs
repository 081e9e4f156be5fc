//! Restores the `null` values that `kubectl apply` drops from a spec.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

/// The annotation in which `kubectl apply` records the manifest that it was given.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The spec of the manifest that `kubectl apply` was last given; `null` if the object was written in another way.
#[must_use]
pub fn applied_spec(metadata: &ObjectMeta) -> Value {
    let applied = metadata.annotations.as_ref().and_then(|annotations| annotations.get(LAST_APPLIED));
    let mut applied: Value = applied.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    applied.get_mut("spec").map(Value::take).unwrap_or_default()
}

/// An object's spec with the `null` values that its author wrote.
///
/// `kubectl apply` drops `null` values before the API server can reject them, so only the last-applied-configuration
/// annotation has them. They are restored in each spec field that is unchanged since that apply.
#[must_use]
pub fn spec_with_nulls(metadata: &ObjectMeta, mut stored: Value) -> Value {
    let applied = applied_spec(metadata);
    if let (Some(written), Some(fields)) = (applied.as_object(), stored.as_object_mut()) {
        for (name, value) in written {
            let pruned = without_nulls(value);
            let has_nulls = value.is_null() || pruned != *value;
            if has_nulls && pruned == *fields.get(name).unwrap_or(&Value::Null) {
                fields.insert(name.clone(), value.clone());
            }
        }
    }
    stored
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let filled = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(filled.map(|(name, value)| (name.clone(), without_nulls(value))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_nulls).collect()),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn nulls_that_kubectl_dropped_count_until_the_spec_changes() {
        let applied =
            json!({"spec": {"mode": "Audit", "rules": [{"clusters": ["east"], "namespaces": null}]}});
        let annotations = Some([(LAST_APPLIED.to_owned(), applied.to_string())].into());
        let metadata = ObjectMeta { annotations, ..ObjectMeta::default() };
        let stored = json!({"mode": "Enforce", "rules": [{"clusters": ["east"]}]});
        let written = json!({"mode": "Enforce", "rules": applied["spec"]["rules"]});
        assert_eq!(spec_with_nulls(&metadata, stored), written);
        let edited = json!({"mode": "Enforce", "rules": [{"clusters": ["east"], "namespaces": ["web"]}]});
        assert_eq!(spec_with_nulls(&metadata, edited.clone()), edited);
    }
}
