//! Finds the Deployments and ServiceAccounts of Gateways, and removes the agents' status from Gateways and their like.

use super::kinds::{GATEWAY_WORKLOADS, WITH_GATEWAY_STATUS, built_in, served};
use super::pagination::PagedList;
use super::routes::{is_forbidden, remove_status, without_our_entries};
use super::{Uninstaller, delete, display_name};
use anyhow::{Context, Result};
use kube::Api;
use kube::api::ApiResource;
use kube::core::ObjectMeta;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_k8s::ownership::is_managed;
use sealane_core::kind::Kind;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};
use serde_json::{Value, json};
use std::collections::BTreeSet;

impl Uninstaller {
    /// Deletes the Gateways' pods and status. Their Services are deleted with the agents' other Services.
    pub(super) async fn remove_ingress(&self) -> Result<()> {
        for (kind, object) in self.find_gateway_workloads().await? {
            delete(&self.api_in(object.namespace.as_deref(), &built_in(kind)), kind, &object).await?;
        }
        for kind in WITH_GATEWAY_STATUS {
            let Some(resource) = served(&self.client, kind).await? else { continue };
            for object in list_if_allowed(&self.api_in(None, &resource), kind, None).await? {
                let api = self.api_in(object.namespace.as_deref(), &resource);
                remove_status(&api, object.name.as_deref().unwrap_or_default(), without_our_status)
                    .await
                    .with_context(|| {
                        format!("cannot remove the status of {} {}", kind.name(), display_name(&object))
                    })?;
            }
        }
        Ok(())
    }

    /// Lists by namespace, because the agents may have these rights only in some.
    pub(super) async fn find_gateway_workloads(&self) -> Result<Vec<(Kind, ObjectMeta)>> {
        let mut found = Vec::new();
        let Some(resource) = served(&self.client, Kind::Gateway).await? else { return Ok(found) };
        let gateways = list_if_allowed(&self.api_in(None, &resource), Kind::Gateway, None).await?;
        let namespaces: BTreeSet<String> =
            gateways.into_iter().filter_map(|gateway| gateway.namespace).collect();
        for namespace in &namespaces {
            for kind in GATEWAY_WORKLOADS {
                let api = self.api_in(Some(namespace), &built_in(kind));
                let labelled =
                    list_if_allowed(&api, kind, Some(format!("{MANAGED_BY}={MANAGER_NAME}"))).await?;
                found.extend(
                    labelled.into_iter().filter(|meta| is_managed(meta, MANAGED_BY)).map(|meta| (kind, meta)),
                );
            }
        }
        Ok(found)
    }

    fn api_in(&self, namespace: Option<&str>, resource: &ApiResource) -> Api<LenientObject> {
        match namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, resource),
            None => Api::all_with(self.client.clone(), resource),
        }
    }
}

/// Lists objects. The agents have no rights where ingress is off, so a forbidden list counts as empty.
async fn list_if_allowed(
    api: &Api<LenientObject>,
    kind: Kind,
    selector: Option<String>,
) -> Result<Vec<ObjectMeta>> {
    let (mut pages, mut found) = (PagedList::new(api, kind, selector), Vec::new());
    loop {
        match pages.next().await {
            Ok(Some(page)) => found.extend(page.into_iter().map(|object| object.metadata)),
            Err(error) if !is_forbidden(&error) => return Err(error),
            Ok(None) | Err(_) => return Ok(found),
        }
    }
}

/// The merge patch that removes the agents' part of a status; `None` if another controller wrote `Accepted` last.
fn without_our_status(object: &LenientObject) -> Option<Value> {
    let status = &object.data["status"];
    let Some(conditions) = status["conditions"].as_array() else { return without_our_entries(status) };
    let is_ours = |condition_type: &Value| {
        let key = format!("k:{}", json!({"type": condition_type}));
        let entries = object.metadata.managed_fields.iter().flatten();
        entries
            .filter(|entry| entry.manager.as_deref() == Some(MANAGER_NAME))
            .filter_map(|entry| entry.fields_v1.as_ref())
            .any(|fields| fields.0["f:status"]["f:conditions"][&key].get("f:observedGeneration").is_some())
    };
    let others: Vec<&Value> = conditions.iter().filter(|condition| !is_ours(&condition["type"])).collect();
    let mut patch: Value = status.as_object()?.keys().map(|field| (field.clone(), Value::Null)).collect();
    patch["conditions"] = json!(others);
    is_ours(&json!("Accepted")).then_some(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_status_that_the_agents_wrote_is_removed() {
        let patch = |manager: &str| {
            let fields = json!({"f:status": {"f:conditions": {r#"k:{"type":"Accepted"}"#: {"f:observedGeneration": {}}}}});
            let gateway = json!({
                "metadata": {"managedFields": [{"manager": manager, "fieldsV1": fields}]},
                "status": {"addresses": [{}], "conditions": [{"type": "Accepted"}, {"type": "example.org/Dns"}]},
            });
            without_our_status(&serde_json::from_value(gateway).unwrap())
        };
        assert_eq!(
            patch(MANAGER_NAME),
            Some(json!({"addresses": null, "conditions": [{"type": "example.org/Dns"}]}))
        );
        assert_eq!(patch("another"), None);
    }
}
