//! The requests that write one object's status. Nothing is written if the stored status is already the desired one.

use crate::kubernetes::api::{SinkRequestError, with_write_timeout};
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_model::desired::{Condition, ConditionDraft};
use sealane_core::kind::Kind;
use sealane_core::labels::MANAGER_NAME;
use sealane_trust::clock;
use serde::Deserialize;
use serde_json::{Value, json};

/// The desired status of one object.
pub(in crate::kubernetes) struct StatusPatch<'a> {
    pub(in crate::kubernetes) kind: Kind,
    /// The API version, without the group.
    pub(in crate::kubernetes) version: &'a str,
    pub(in crate::kubernetes) object: ObjectName,
    pub(in crate::kubernetes) update: StatusUpdate<'a>,
}

/// How a status is written. It decides the agent's entry in `managedFields`, so a kind must keep its variant.
pub(in crate::kubernetes) enum StatusUpdate<'a> {
    /// A merge patch of a status that other controllers write too. It is conditional on the resource version from which
    /// `desired` was made, so it never overwrites another controller's newer entry.
    MergeFields { resource_version: &'a str, stored: &'a Value, desired: Value },
    /// An unconditional merge patch of conditions that only the agent writes.
    MergeConditions { stored: &'a [Condition], desired: Vec<Condition> },
    /// A server-side apply of conditions that the source does not keep. The object is read first.
    ApplyConditions { generation: Option<i64>, drafts: &'a [ConditionDraft] },
}

impl StatusPatch<'_> {
    /// Writes the status, if the object exists and its status differs.
    pub(super) async fn send(&self, client: &Client) -> Result<(), SinkRequestError> {
        let api = self.api(client);
        match &self.update {
            StatusUpdate::MergeFields { resource_version, stored, desired } => {
                let is_stored =
                    |(field, list): (&String, &Value)| stored.get(field).unwrap_or(&json!([])) == list;
                if desired.as_object().into_iter().flatten().all(is_stored) {
                    return Ok(());
                }
                let body = json!({"metadata": {"resourceVersion": resource_version}, "status": desired});
                // After a conflict, the source delivers the newer version, which starts the next write.
                ignore_status(409, self.merge(&api, body).await)
            }
            StatusUpdate::MergeConditions { stored, desired } if **stored == desired[..] => Ok(()),
            StatusUpdate::MergeConditions { desired, .. } => {
                self.merge(&api, json!({"status": {"conditions": desired}})).await
            }
            StatusUpdate::ApplyConditions { generation, drafts } => {
                self.apply(&api, *generation, drafts).await
            }
        }
    }

    fn api(&self, client: &Client) -> Api<LenientObject> {
        let resource = sealane_agent_k8s::api_resource(self.kind, self.version);
        match self.object.namespace.as_str() {
            "" => Api::all_with(client.clone(), &resource),
            namespace => Api::namespaced_with(client.clone(), namespace, &resource),
        }
    }

    async fn merge(&self, api: &Api<LenientObject>, body: Value) -> Result<(), SinkRequestError> {
        let params = PatchParams { field_manager: Some(MANAGER_NAME.to_owned()), ..PatchParams::default() };
        let result =
            with_write_timeout(api.patch_status(&self.object.name, &params, &Patch::Merge(body))).await;
        ignore_status(404, result.map(drop))
    }

    async fn apply(
        &self,
        api: &Api<LenientObject>,
        generation: Option<i64>,
        drafts: &[ConditionDraft],
    ) -> Result<(), SinkRequestError> {
        let ObjectName { namespace, name } = &self.object;
        let Some(object) = with_write_timeout(api.get_opt(name)).await? else { return Ok(()) };
        let stored = Vec::<Condition>::deserialize(&object.data["status"]["conditions"]).unwrap_or_default();
        let stamp = |draft: &ConditionDraft| draft.clone().stamp(&stored, generation, clock::now());
        let conditions: Vec<Condition> = drafts.iter().map(stamp).collect();
        if conditions == stored {
            return Ok(());
        }
        let body = json!({
            "apiVersion": self.kind.api_version(self.version),
            "kind": self.kind.name(),
            "metadata": {"name": name, "namespace": namespace, "resourceVersion": object.metadata.resource_version},
            "status": {"conditions": conditions},
        });
        let params = PatchParams::apply(MANAGER_NAME);
        with_write_timeout(api.patch_status(name, &params, &Patch::Apply(&body))).await.map(drop)
    }
}

fn ignore_status(code: u16, result: Result<(), SinkRequestError>) -> Result<(), SinkRequestError> {
    result.or_else(
        |error| if error.status().is_some_and(|status| status.code == code) { Ok(()) } else { Err(error) },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use kube::client::Body;
    use std::convert::Infallible;
    use std::sync::{Arc, Mutex};

    /// Sends a patch to an API server that responds to writes with `code`. Returns whether it needs no retry, and the requests.
    async fn send(kind: Kind, update: StatusUpdate<'_>, code: u16) -> (bool, Vec<String>) {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let content = request.headers().get("content-type").map_or("", |value| value.to_str().unwrap());
            let (method, path) = (request.method(), request.uri().path());
            let resource = path.trim_start_matches("/apis/sealane.dev/v1alpha1/namespaces/shop/");
            log.lock().unwrap().push(format!("{method} {resource} {content}").trim().to_owned());
            let code = if method == "GET" { 200 } else { code };
            let body = json!({"metadata": {}, "status": "Failure", "code": code}).to_string().into_bytes();
            std::future::ready(Ok::<_, Infallible>(
                Response::builder().status(code).body(Body::from(body)).unwrap(),
            ))
        });
        let object = ObjectName { namespace: "shop".to_owned(), name: "a".to_owned() };
        let patch = StatusPatch { kind, version: "v1alpha1", object, update };
        let result = patch.send(&Client::new(service, "default")).await;
        (result.is_ok(), requests.lock().unwrap().clone())
    }

    #[tokio::test]
    async fn each_update_has_its_request_and_retries_what_no_watch_repeats() {
        let drafts = [ConditionDraft::new("Ready", "True", "Ready", String::new())];
        let conditions = vec![drafts[0].clone().stamp(&[], None, clock::now())];
        let merge = |plural: &str| vec![format!("PATCH {plural}/a/status application/merge-patch+json")];
        let apply = ["GET accesspolicies/a", "PATCH accesspolicies/a/status application/apply-patch+yaml"];
        for (code, [fields_done, merged, applied]) in
            [(200, [true; 3]), (404, [true, true, false]), (409, [true, false, false]), (500, [false; 3])]
        {
            let desired = json!({"ancestors": [{}]});
            let update = StatusUpdate::MergeFields { resource_version: "1", stored: &Value::Null, desired };
            assert_eq!(
                send(Kind::TrafficPolicy, update, code).await,
                (fields_done, merge("trafficpolicies"))
            );
            let update = StatusUpdate::MergeConditions { stored: &[], desired: conditions.clone() };
            assert_eq!(send(Kind::ForeignMesh, update, code).await, (merged, merge("foreignmeshes")));
            let update = StatusUpdate::ApplyConditions { generation: None, drafts: &drafts };
            assert_eq!(
                send(Kind::AccessPolicy, update, code).await,
                (applied, apply.map(str::to_owned).into())
            );
        }
        let unchanged = StatusUpdate::MergeConditions { stored: &conditions, desired: conditions.clone() };
        assert_eq!(send(Kind::ForeignMesh, unchanged, 500).await, (true, Vec::new()));
    }
}
