//! Removes the agents' entries from the status of routes, TrafficPolicies, EgressPolicies and foreign objects. Other controllers' entries stay.

use super::kinds::{WITH_ROUTE_STATUS, served};
use super::pagination::PagedList;
use super::{Uninstaller, display_name};
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result, bail};
use kube::Api;
use kube::api::{Patch, PatchParams};
use sealane_agent_ingress::inputs::CONTROLLER_NAME as INGRESS_CONTROLLER;
use sealane_agent_k8s::object::LenientObject;
use sealane_client::output;
use sealane_route::compile::CONTROLLER_NAME;
use serde_json::{Value, json};

/// How often an object is read and patched, if another controller writes it in between.
const MAX_ATTEMPTS: usize = 5;

/// The merge patch that removes the agents' part of a status; `None` if it has none.
pub(super) fn without_our_entries(status: &Value) -> Option<Value> {
    // Only Sealane's own kinds have conditions at the top of their status.
    if status.get("conditions").is_some() {
        return Some(json!({"conditions": null}));
    }
    let field = ["parents", "ancestors"].into_iter().find(|field| status.get(field).is_some())?;
    let all = status[field].as_array()?;
    let is_foreign = |entry: &&Value| {
        [CONTROLLER_NAME, INGRESS_CONTROLLER].iter().all(|ours| entry["controllerName"] != *ours)
    };
    let others: Vec<&Value> = all.iter().filter(is_foreign).collect();
    (others.len() < all.len()).then(|| json!({field: others}))
}

pub(super) fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 403)
}

/// With `rbac.create=false`, the agent's role may lack the rights for routes. Such an agent wrote no status.
fn end_if_forbidden<T>(error: anyhow::Error) -> Result<Option<T>> {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) if status.code == 403 => {
            output::print_progress(&format!(
                "warning: {error}, so their status stays as it is: {}",
                status.message
            ));
            Ok(None)
        }
        _ => Err(error),
    }
}

impl Uninstaller {
    pub(super) async fn remove_route_statuses(&self) -> Result<()> {
        for kind in WITH_ROUTE_STATUS {
            let Some(resource) = served(&self.client, kind).await? else { continue };
            let all: Api<LenientObject> = Api::all_with(self.client.clone(), &resource);
            let mut pages = PagedList::new(&all, kind, None);
            while let Some(page) = pages.next().await.or_else(end_if_forbidden)? {
                // The list has only metadata, and `managedFields` names only the last writer of `status.parents`.
                for object in page.iter().map(|object| &object.metadata) {
                    let (Some(namespace), Some(name)) = (&object.namespace, &object.name) else { continue };
                    let api = Api::namespaced_with(self.client.clone(), namespace, &resource);
                    let what =
                        || format!("cannot remove the status of {} {}", kind.name(), display_name(object));
                    remove_status(&api, name, |object| without_our_entries(&object.data["status"]))
                        .await
                        .with_context(what)?;
                }
            }
        }
        Ok(())
    }
}

pub(super) async fn remove_status(
    api: &Api<LenientObject>,
    name: &str,
    patch_of: fn(&LenientObject) -> Option<Value>,
) -> Result<()> {
    for _ in 0..MAX_ATTEMPTS {
        let Some(object) = with_api_timeout(api.get_opt(name)).await?? else { return Ok(()) };
        let Some(status) = patch_of(&object) else { return Ok(()) };
        let patch =
            json!({"metadata": {"resourceVersion": object.metadata.resource_version}, "status": status});
        match with_api_timeout(api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch))).await? {
            Ok(_) => return Ok(()),
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            Err(error) => return Err(error.into()),
        }
    }
    bail!("another controller keeps changing it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_entries_are_removed() {
        let [ours, foreign] =
            [CONTROLLER_NAME, "example.org/edge"].map(|name| json!({"controllerName": name}));
        let patch = |status| without_our_entries(&status);
        assert_eq!(patch(json!({"parents": [ours, foreign]})), Some(json!({"parents": [foreign]})));
        assert_eq!(patch(json!({"parents": [ours]})), Some(json!({"parents": []})));
        let ingress = json!({"controllerName": INGRESS_CONTROLLER});
        assert_eq!(patch(json!({"ancestors": [ingress, foreign]})), Some(json!({"ancestors": [foreign]})));
        assert_eq!(patch(json!({"conditions": []})), Some(json!({"conditions": null})));
        assert_eq!([patch(json!({"parents": [foreign]})), patch(Value::Null)], [None, None]);
    }
}
