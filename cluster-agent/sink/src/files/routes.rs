//! The status files of routes, TrafficPolicies and the other objects of Gateway API.

use super::{ConditionHistory, DesiredFiles, render};
use crate::ingress_changes::changed_statuses;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_model::ingress_status;
use sealane_agent_model::routing::RouteStatuses;
use sealane_core::time::Millis;
use sealane_route::kind::ObjectKind;
use sealane_route::object::GATEWAY_GROUP;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A longer name is shortened and gets a hash, because a file name has at most 255 bytes.
const MAX_NAME_BYTES: usize = 128;

fn path(folder: &str, kind: &str, object: &ObjectName) -> String {
    let mut name = object.name.clone();
    if name.len() > MAX_NAME_BYTES {
        let hash: String =
            sealane_trust::sha256(name.as_bytes())[..8].iter().map(|b| format!("{b:02x}")).collect();
        name = format!("{}-{hash}", &name[..name.floor_char_boundary(MAX_NAME_BYTES)]);
    }
    // The dot replaces the slash after the namespace, and any slash in a name that nothing has validated.
    let stem = ObjectName { namespace: object.namespace.clone(), name }.to_string().replace('/', ".");
    format!("{folder}/{stem}.{}.yaml", kind.to_lowercase())
}

fn status_file(kind: &str, object: &ObjectName, status: &Value) -> Result<String, serde_saphyr::ser::Error> {
    let is_policy = kind == ObjectKind::TrafficPolicy.as_str();
    let api_version =
        if is_policy { "sealane.dev/v1alpha1".to_owned() } else { format!("{GATEWAY_GROUP}/v1") };
    let mut metadata = json!({"name": object.name});
    if !object.namespace.is_empty() {
        metadata["namespace"] = json!(object.namespace);
    }
    render(&json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "status": status}))
}

impl DesiredFiles {
    /// Applies new statuses. Returns the paths whose content may have changed.
    ///
    /// # Errors
    /// Fails if an object cannot be serialized as YAML, which is a bug. The next call retries it.
    pub fn update_routes(
        &mut self,
        routes: RouteStatuses,
        transitions: &ConditionHistory,
        now: Millis,
    ) -> Result<BTreeSet<String>, serde_saphyr::ser::Error> {
        let mut touched = BTreeSet::new();
        for key in routes.changed_since(&self.routes) {
            let name = ObjectName { namespace: key.namespace.to_string(), name: key.name.clone() };
            let path = path("routes", key.kind.as_str(), &name);
            self.output.remove(&path);
            if let Some(status) = routes.status(&key, transitions.status(&path), now) {
                self.output.insert(path.clone(), status_file(key.kind.as_str(), &name, &status)?);
            }
            touched.insert(path);
        }
        for key in changed_statuses(self.routes.ingress.as_deref(), routes.ingress.as_deref()) {
            let (kind, name) = &key;
            let path = path("gateways", kind.as_str(), name);
            self.output.remove(&path);
            if let Some(status) =
                routes.ingress.as_ref().and_then(|state| state.translation.statuses.get(&key))
            {
                let status = ingress_status::render(*kind, status, transitions.status(&path), now);
                self.output.insert(path.clone(), status_file(kind.as_str(), name, &status)?);
            }
            touched.insert(path);
        }
        self.routes = routes;
        Ok(touched)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::routing::testing::route_statuses;

    #[test]
    fn status_file_survives_a_restart_and_goes_with_its_route() {
        const PATH: &str = "routes/shop.canary.httproute.yaml";
        let (mut first, mut history) = (DesiredFiles::default(), ConditionHistory::default());
        first.update_routes(route_statuses(None), &history, Millis(1_000)).unwrap();
        let text = &first.output()[PATH];
        assert!(text.contains("reason: NoMatchingParent"), "{text}");
        history.record(PATH, text);

        let mut restarted = DesiredFiles::default();
        restarted.update_routes(route_statuses(None), &history, Millis(9_000)).unwrap();
        assert_eq!(restarted.output(), first.output());
        let touched = restarted.update_routes(RouteStatuses::default(), &history, Millis(9_000)).unwrap();
        assert!(touched.contains(PATH) && restarted.output().is_empty());
    }
}
