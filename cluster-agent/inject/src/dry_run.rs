//! The webhook's requests to the API server: the state of a namespace, and dry runs of pods.
//!
//! Only the API server knows all admission rules of a cluster: Pod Security, quotas, policy engines. So each pod is tested as it
//! would be created, with its own labels, probes and resources.

use super::options::NamespaceMetadata;
use super::patch;
use super::plan::{FARGATE_REASON, is_fargate};
use super::sizing::NamespaceConstraints;
use k8s_openapi::api::core::v1::{Namespace as K8sNamespace, Pod};
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, ListParams, PostParams};
use sealane_agent_k8s::describe_api_error;
use sealane_core::labels::{CAPTURE_CONTAINER, MANAGER_NAME, PROXY_CONTAINER};
use sealane_core::name::Namespace;
use serde_json::{Value, json};
use std::sync::Once;

/// The annotation that marks the webhook's own dry-run pods, which it must admit unchanged. It has no effect on a pod that
/// is really created.
pub(super) const DRY_RUN_ANNOTATION: &str = "sealane.dev/dry-run";

/// An error that prevented a usable response from the API server.
#[derive(Debug, thiserror::Error)]
pub(super) enum DryRunError {
    /// The request to the API server failed.
    #[error("a request to the API server failed: {}", describe_api_error(.0))]
    Call(#[from] kube::Error),
    /// The namespace does not exist.
    #[error("namespace {0} does not exist")]
    NoNamespace(Namespace),
    /// The object in the admission review is not a valid pod.
    #[error("cannot build the pod for a dry run: {0}")]
    Malformed(String),
}

/// A namespace's metadata and resource constraints.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct NamespaceState {
    pub(super) metadata: NamespaceMetadata,
    pub(super) constraints: NamespaceConstraints,
}

/// Reads the namespace's current state from the API server. A watch could lag behind a namespace that is applied together
/// with its pods.
pub(super) async fn read_namespace(
    client: &Client,
    namespace: &Namespace,
) -> Result<NamespaceState, DryRunError> {
    let (namespace_metadata, limit_ranges, quotas) = tokio::try_join!(
        read_namespace_metadata(client, namespace),
        list(client, namespace, "limitranges"),
        list(client, namespace, "resourcequotas"),
    )?;
    Ok(NamespaceState {
        metadata: namespace_metadata,
        constraints: NamespaceConstraints { limit_ranges, quotas },
    })
}

async fn read_namespace_metadata(
    client: &Client,
    namespace: &Namespace,
) -> Result<NamespaceMetadata, DryRunError> {
    // List with a field selector: the agent's RBAC role allows listing namespaces, but not getting them.
    let only = ListParams::default().fields(&format!("metadata.name={namespace}")).limit(1);
    let namespaces: Api<K8sNamespace> = Api::all(client.clone());
    let found = namespaces.list_metadata(&only).await?.items.into_iter().next();
    let metadata = found.ok_or_else(|| DryRunError::NoNamespace(namespace.clone()))?.metadata;
    let (labels, annotations) = (metadata.labels, metadata.annotations);
    Ok(NamespaceMetadata { labels: labels.unwrap_or_default(), annotations: annotations.unwrap_or_default() })
}

/// Lists a namespace's LimitRanges or ResourceQuotas, without their metadata. Returns none if the RBAC role of an older
/// chart forbids the list; the dry run then still keeps the sidecar from making the pod invalid.
async fn list(client: &Client, namespace: &Namespace, plural: &str) -> Result<Vec<Value>, DryRunError> {
    static WARNING: Once = Once::new();
    let resource = ApiResource { plural: plural.to_owned(), ..ApiResource::erase::<Pod>(&()) };
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace.as_str(), &resource);
    match api.list(&ListParams::default()).await {
        Ok(list) => Ok(list.items.into_iter().map(|object| object.data).collect()),
        Err(kube::Error::Api(status)) if status.code == 403 => {
            WARNING.call_once(|| {
                tracing::warn!("sidecars do not adapt to namespace limits: let the agent list limitranges and resourcequotas");
            });
            Ok(Vec::new())
        }
        Err(error) => Err(error.into()),
    }
}

/// Dry-runs the patched pod and returns the reason why it would not run; `None` if it would.
pub(super) async fn refusal(
    client: &Client,
    namespace: &Namespace,
    pod: &Value,
    changes: &[Value],
) -> Result<Option<String>, DryRunError> {
    let pod = patch::apply(pod, changes).map_err(DryRunError::Malformed)?;
    let request = request_body(&pod).map_err(|error| DryRunError::Malformed(error.to_string()))?;
    match create(client, namespace.as_str(), &request).await {
        Ok(admitted) => Ok(unsupported(&pod, &json!(admitted))),
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(None),
        Err(kube::Error::Api(status)) if is_refusal(status.code, &status.message) => {
            Ok(Some(without_pod_name(&status.message).to_owned()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Creates a pod as a dry run, and returns it as admitted.
pub(super) async fn create(
    client: &Client,
    namespace: &str,
    pod: &DynamicObject,
) -> kube::Result<DynamicObject> {
    let resource = ApiResource::erase::<Pod>(&());
    let pods: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &resource);
    let params = PostParams { dry_run: true, field_manager: Some(MANAGER_NAME.to_owned()) };
    pods.create(&params, pod).await
}

/// Builds the body of a dry-run request: the pod without the fields that the API server sets, or that the agent may not set.
fn request_body(pod: &Value) -> serde_json::Result<DynamicObject> {
    let body = json!({"apiVersion": "v1", "kind": "Pod", "metadata": pod["metadata"], "spec": pod["spec"]});
    let mut body: DynamicObject = serde_json::from_value(body)?;
    let metadata = &mut body.metadata;
    (metadata.uid, metadata.resource_version, metadata.managed_fields) = (None, None, None);
    if metadata.name.is_none() {
        metadata.generate_name.get_or_insert_with(|| format!("{MANAGER_NAME}-"));
    }
    // Clear `blockOwnerDeletion`: with OwnerReferencesPermissionEnforcement, setting it needs permission to update the
    // owner's finalizers.
    metadata.owner_references.iter_mut().flatten().for_each(|owner| owner.block_owner_deletion = None);
    metadata.annotations.get_or_insert_default().insert(DRY_RUN_ANNOTATION.to_owned(), "true".to_owned());
    Ok(body)
}

/// Whether admission or validation refused the pod. A rate limit or a missing RBAC permission of the agent says nothing
/// about the pod.
fn is_refusal(code: u16, message: &str) -> bool {
    [400, 403, 422].contains(&code) && !message.contains("cannot create resource \"pods\"")
}

/// Strips the pod name from a message. Each dry run generates a different name, so messages are comparable only without it.
fn without_pod_name(message: &str) -> &str {
    let rest = ["pods \"", "Pod \""].iter().find_map(|prefix| message.strip_prefix(prefix));
    rest.and_then(|rest| rest.split_once(": ")).map_or(message, |(_, reason)| reason)
}

/// Returns the reason why an admitted pod would never start, if any.
fn unsupported(sent: &Value, admitted: &Value) -> Option<String> {
    // Detect a Kubernetes version without native sidecars: its API server drops the init container's `restartPolicy`, and
    // the pod would wait for the proxy to exit.
    let is_sidecar = patch::init_container(admitted, PROXY_CONTAINER)
        .is_some_and(|proxy| proxy["restartPolicy"] == "Always");
    if patch::has_sidecar(sent) && !is_sidecar {
        return Some(
            "this cluster's Kubernetes does not support sidecar containers (it is older than 1.29)"
                .to_owned(),
        );
    }
    (patch::init_container(sent, CAPTURE_CONTAINER).is_some() && is_fargate(admitted))
        .then(|| FARGATE_REASON.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_admitted_pod_that_cannot_start_counts_as_refused() {
        let sent = json!({"spec": {"initContainers": [{"name": CAPTURE_CONTAINER}, {"name": PROXY_CONTAINER, "restartPolicy": "Always"}]}});
        assert_eq!(unsupported(&sent, &sent), None);
        let dropped = json!({"spec": {"initContainers": [{"name": PROXY_CONTAINER}]}});
        assert!(unsupported(&sent, &dropped).unwrap().contains("older than 1.29"));
        let mut scheduled = sent.clone();
        scheduled["spec"]["schedulerName"] = json!("fargate-scheduler");
        assert_eq!(unsupported(&sent, &scheduled).as_deref(), Some(FARGATE_REASON));
        assert_eq!(unsupported(&json!({}), &json!({})), None);
    }

    #[test]
    fn the_dry_run_keeps_the_pod_and_drops_what_the_agent_may_not_set() {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "1"});
        let mut blocking = owner.clone();
        blocking["blockOwnerDeletion"] = json!(true);
        let pod = json!({"spec": {"containers": []}, "status": {}, "metadata": {"generateName": "web-", "uid": "2",
            "resourceVersion": "3", "labels": {"team": "a"}, "ownerReferences": [blocking]}});
        let expected = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": []}, "metadata": {
            "generateName": "web-", "labels": {"team": "a"}, "ownerReferences": [owner], "annotations": {DRY_RUN_ANNOTATION: "true"}}});
        assert_eq!(json!(request_body(&pod).unwrap()), expected);
    }

    #[test]
    fn only_a_verdict_on_the_pod_is_a_refusal() {
        let quota = "pods \"web-x7\" is forbidden: exceeded quota: all";
        assert!(is_refusal(403, quota) && !is_refusal(429, quota));
        assert_eq!(without_pod_name(quota), "exceeded quota: all");
        assert!(!is_refusal(
            403,
            "pods is forbidden: User \"a\" cannot create resource \"pods\" in API group"
        ));
    }
}
