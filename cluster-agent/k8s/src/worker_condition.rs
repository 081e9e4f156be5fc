//! What node mode writes to pods. All of it goes through a pod's `status`, so the writer cannot change its containers.

use crate::describe_api_error;
use crate::leader_election::LEADER_WRITE_TIMEOUT;
use crate::object::LenientObject;
use kube::api::{ApiResource, GroupVersionKind, Patch, PatchParams};
use kube::{Api, Client};
use sealane_core::node_mode::{WORKER_ANNOTATION, WORKER_CONDITION, WORKER_REQUIRED};
use serde_json::{Value, json};

/// One pod. The UID keeps a write from reaching a later pod of the same name.
#[derive(Debug, Clone, Copy)]
pub struct PodTarget<'a> {
    /// The pod's namespace.
    pub namespace: &'a str,
    /// The pod's name.
    pub name: &'a str,
    /// The pod's UID.
    pub uid: &'a str,
}

impl PodTarget<'_> {
    /// Sets the condition, and the annotation.
    ///
    /// # Errors
    /// Fails with the API server's reason.
    pub async fn set_condition(
        self,
        client: &Client,
        is_true: bool,
        reason: &str,
        message: &str,
    ) -> Result<(), String> {
        let status = if is_true { "True" } else { "False" };
        let condition =
            json!({"type": WORKER_CONDITION, "status": status, "reason": reason, "message": message});
        self.patch(client, worker_patch(json!(WORKER_REQUIRED), condition)).await
    }

    /// Removes the condition and the annotation.
    ///
    /// # Errors
    /// Fails with the API server's reason.
    pub async fn release(self, client: &Client) -> Result<(), String> {
        self.patch(client, worker_patch(Value::Null, json!({"type": WORKER_CONDITION, "$patch": "delete"})))
            .await
    }

    /// Sets a label.
    ///
    /// # Errors
    /// Fails with the API server's reason.
    pub async fn set_label(self, client: &Client, name: &str, value: &str) -> Result<(), String> {
        self.patch(client, json!({"metadata": {"labels": {name: value}}})).await
    }

    async fn patch(self, client: &Client, mut patch: Value) -> Result<(), String> {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("", "v1", "Pod"));
        let pods: Api<LenientObject> = Api::namespaced_with(client.clone(), self.namespace, &resource);
        patch["metadata"]["uid"] = json!(self.uid);
        let patch = Patch::Strategic(patch);
        match tokio::time::timeout(
            LEADER_WRITE_TIMEOUT,
            pods.patch_status(self.name, &PatchParams::default(), &patch),
        )
        .await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(kube::Error::Api(status))) if status.code == 404 => Ok(()),
            Ok(Err(error)) => Err(describe_api_error(&error)),
            Err(_) => Err(format!("the API server did not answer within {LEADER_WRITE_TIMEOUT:?}")),
        }
    }
}

fn worker_patch(annotation: Value, condition: Value) -> Value {
    json!({"metadata": {"annotations": {WORKER_ANNOTATION: annotation}}, "status": {"conditions": [condition]}})
}
