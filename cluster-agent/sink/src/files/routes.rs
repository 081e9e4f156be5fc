//! The status files of routes and TrafficPolicies.

use super::{ConditionHistory, DesiredFiles, render};
use sealane_agent_model::routing::RouteStatuses;
use sealane_core::time::Millis;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{GATEWAY_GROUP, ObjectKey};
use serde_json::json;
use std::collections::BTreeSet;

/// A longer name is shortened and gets a hash, because a file name has at most 255 bytes.
const MAX_NAME_BYTES: usize = 128;

fn path(key: &ObjectKey) -> String {
    let mut name = key.name.clone();
    if name.len() > MAX_NAME_BYTES {
        let hash: String =
            sealane_trust::sha256(name.as_bytes())[..8].iter().map(|b| format!("{b:02x}")).collect();
        name = format!("{}-{hash}", &name[..MAX_NAME_BYTES]);
    }
    format!("routes/{}.{name}.{}.yaml", key.namespace, key.kind.as_str().to_lowercase())
}

impl DesiredFiles {
    /// Applies new statuses of routes and TrafficPolicies. Returns the paths whose content may have changed.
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
            let path = path(&key);
            self.output.remove(&path);
            if let Some(status) = routes.status(&key, transitions.status(&path), now) {
                let api_version = match key.kind {
                    ObjectKind::TrafficPolicy => "sealane.dev/v1alpha1".to_owned(),
                    _ => format!("{GATEWAY_GROUP}/v1"),
                };
                let object = json!({
                    "apiVersion": api_version,
                    "kind": key.kind.as_str(),
                    "metadata": {"name": key.name, "namespace": key.namespace.as_str()},
                    "status": status,
                });
                self.output.insert(path.clone(), render(&object)?);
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
