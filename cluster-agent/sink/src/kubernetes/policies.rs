//! What AccessPolicies say of themselves: conditions, and [`events`] where callers are refused.
//!
//! What they should say is pure ([`conditions`]). Laws: only the holder of the Lease writes, at the version that it read; a policy is read
//! only where it should say something else than what was written last.

mod conditions;
pub mod events;

use super::api::{RequestError, ask};
use conditions::Wanted;
use kube::Client;
use kube::api::{Api, ApiResource, GroupVersionKind, Patch, PatchParams};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::Object;
use sealane_agent_model::catalog::Catalog;
use sealane_agent_model::desired::{Condition, Draft};
use sealane_agent_model::index::{Index, PolicyKey};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::labels::MANAGER;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// How long after a round the next one begins: proxies report all the time, and each round is a look at all pods.
const REST: Duration = Duration::from_secs(5);
/// When a round begins though nothing changed, for what could not be written.
const LOOK: Duration = Duration::from_secs(30);

/// What the conditions are made of.
#[derive(Debug)]
pub struct Inputs {
    /// The objects of the cluster.
    pub index: Arc<RwLock<Index>>,
    /// Changes with the policies, and with the pods behind exports.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// What proxies report.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// What those of other replicas report.
    pub others: watch::Receiver<Vec<ProxyStatus>>,
    /// Whether this replica writes.
    pub leadership: Leadership,
}

impl Inputs {
    fn wanted(&mut self) -> BTreeMap<PolicyKey, Wanted> {
        self.catalog.mark_unchanged();
        let (callers, uncaptured) = {
            let (proxies, others) = (self.proxies.borrow_and_update(), self.others.borrow_and_update());
            let all = || proxies.values().chain(others.iter());
            (conditions::callers(all()), conditions::uncaptured(all()))
        };
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        conditions::all(&index, &callers, &uncaptured)
    }
}

fn resource() -> ApiResource {
    let kind = GroupVersionKind::gvk("sealane.dev", "v1alpha1", "AccessPolicy");
    ApiResource::from_gvk_with_plural(&kind, "accesspolicies")
}

/// Keeps the conditions as they should be, until stopped.
pub async fn keep(client: Client, mut inputs: Inputs, stop: CancellationToken) {
    let writer = Writer { client, resource: resource() };
    let (mut written, mut last): (BTreeMap<PolicyKey, Wanted>, _) = (BTreeMap::new(), None);
    let mut trouble = String::new();
    loop {
        let term = tokio::select! {
            () = stop.cancelled() => return,
            term = inputs.leadership.begun() => term,
        };
        if last.replace(term) != Some(term) {
            // Another replica wrote meanwhile.
            written.clear();
        }
        let wanted = inputs.wanted();
        written.retain(|key, _| wanted.contains_key(key));
        for (key, wanted) in wanted {
            if written.get(&key) == Some(&wanted) {
                continue;
            }
            if stop.is_cancelled() || !inputs.leadership.may_write() {
                break;
            }
            let Err(error) = writer.write(&key, &wanted).await else {
                written.insert(key, wanted);
                continue;
            };
            let said = error.to_string();
            if said != trouble {
                tracing::warn!(policy = %key, error = said, "cannot write the conditions of an AccessPolicy");
                trouble = said;
            }
            if error.status().is_none() {
                // It answers nothing else either.
                break;
            }
        }
        // Whoever changes a policy in a quiet cluster sees at once what it says now.
        let rested = Instant::now() + REST;
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(LOOK) => {}
            () = watch_ext::next(&mut inputs.catalog) => {}
            () = watch_ext::next(&mut inputs.proxies) => {}
            () = watch_ext::next(&mut inputs.others) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep_until(rested) => {}
        }
    }
}

struct Writer {
    client: Client,
    resource: ApiResource,
}

impl Writer {
    /// Writes what a policy should say, if it is there and does not say so already.
    async fn write(&self, key: &PolicyKey, wanted: &Wanted) -> Result<(), RequestError> {
        let client = self.client.clone();
        let api: Api<Object> = Api::namespaced_with(client, key.namespace.as_str(), &self.resource);
        let Some(object) = ask(api.get_opt(&key.name)).await? else { return Ok(()) };
        let before = Vec::<Condition>::deserialize(&object.data["status"]["conditions"]).unwrap_or_default();
        let stamp = |draft: &Draft| draft.clone().stamp(&before, wanted.generation, clock::now());
        let conditions: Vec<Condition> = wanted.drafts.iter().map(stamp).collect();
        if conditions == before {
            return Ok(());
        }
        let body = json!({
            "apiVersion": self.resource.api_version,
            "kind": self.resource.kind,
            "metadata": {
                "name": key.name,
                "namespace": key.namespace.as_str(),
                "resourceVersion": object.metadata.resource_version,
            },
            "status": { "conditions": conditions },
        });
        ask(api.patch_status(&key.name, &PatchParams::apply(MANAGER), &Patch::Apply(&body))).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use conditions::tests::{pod, policy};
    use http::{Method, Request, Response};
    use kube::client::Body;
    use serde_json::Value;
    use std::convert::Infallible;
    use tokio::sync::mpsc;

    #[tokio::test(start_paused = true)]
    async fn a_policy_that_is_changed_in_a_quiet_cluster_says_at_once_what_holds_now() {
        let (tell, mut told) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: Request<Body>| {
            let tell = tell.clone();
            async move {
                if request.method() == Method::PATCH {
                    let sent = request.into_body().collect_bytes().await.unwrap();
                    let sent: Value = serde_json::from_slice(&sent).unwrap();
                    let _ = tell.send(sent["status"]["conditions"][1]["reason"].clone());
                }
                let answer = json!({"metadata": {"name": "all", "namespace": "shop"}});
                Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
            }
        });
        let index = Arc::new(RwLock::new(Index::default()));
        let change = |change| drop(index.write().unwrap().apply(change));
        change(pod("a", Some(15008)));
        change(policy(json!({"rules": [{"namespaces": ["web"]}]})));
        let (catalog, proxies, others) =
            (watch::Sender::new(None), watch::Sender::default(), watch::Sender::default());
        let inputs = Inputs {
            index: index.clone(),
            catalog: catalog.subscribe(),
            proxies: proxies.subscribe(),
            others: others.subscribe(),
            leadership: Leadership::alone(),
        };
        let stop = CancellationToken::new();
        let kept = tokio::spawn(keep(Client::new(service, "default"), inputs, stop.clone()));
        assert_eq!(told.recv().await, Some(json!("Unencrypted")));

        sleep(REST * 2).await;
        change(policy(json!({"rules": [{"namespaces": ["web"]}], "mtls": "Strict"})));
        let changed = Instant::now();
        catalog.send_replace(None);
        assert_eq!(told.recv().await, Some(json!("Enforced")));
        assert!(changed.elapsed() < REST, "the clock stands still while there is something to do");
        stop.cancel();
        kept.await.unwrap();
    }
}
