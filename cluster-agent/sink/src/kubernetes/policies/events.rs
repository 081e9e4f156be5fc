//! Records Events on AccessPolicies that deny callers.
//!
//! Invariant: each agent replica reports on the proxies connected to it, whether or not it is the leader. So every denial is
//! reported by one replica.

use super::conditions::{self, Callers};
use super::resource;
use crate::kubernetes::api::{RequestError, ask};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::api::{Api, ApiResource};
use sealane_agent_k8s;
use sealane_agent_k8s::object::Object;
use sealane_agent_model::desired::Draft;
use sealane_agent_model::index::{Index, PolicyKey};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Throttles the checks, because proxies report constantly.
const REST: Duration = Duration::from_secs(5);
/// A check also runs after this time without a change, for Events that were rate limited.
const LOOK: Duration = Duration::from_secs(30);
/// The minimum interval between Events about one policy.
const AGAIN: Duration = Duration::from_secs(300);

/// The inputs of the policy Events.
#[derive(Debug)]
pub struct Reports {
    /// The index of the cluster's objects.
    pub index: Arc<RwLock<Index>>,
    /// This replica's proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The name of this replica in Events.
    pub replica: String,
}

/// The time and message of each policy's last Event.
type Told = BTreeMap<PolicyKey, (Instant, String)>;

/// Records Events on AccessPolicies until stopped.
pub async fn keep_telling(client: Client, mut reports: Reports, stop: CancellationToken) {
    let (resource, mut told) = (resource(), Told::new());
    loop {
        let now = Instant::now();
        for (key, draft) in reports.due(&mut told, now) {
            if stop.is_cancelled() {
                return;
            }
            tracing::info!(policy = %key, callers = draft.message, "an AccessPolicy denies callers, or would in enforce mode");
            told.insert(key.clone(), (now, draft.message.clone()));
            // A failed Event is dropped; the log has the same message.
            if let Err(error) = reports.tell(&client, &resource, &key, draft).await {
                tracing::warn!(policy = %key, %error, "cannot write an event about an AccessPolicy");
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(LOOK) => {}
            () = watch_ext::next(&mut reports.proxies) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(REST) => {}
        }
    }
}

impl Reports {
    fn due(&mut self, told: &mut Told, now: Instant) -> Vec<(PolicyKey, Draft)> {
        let callers = conditions::callers(self.proxies.borrow_and_update().values());
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        due(&index, &callers, told, now)
    }

    async fn tell(
        &self,
        client: &Client,
        resource: &ApiResource,
        key: &PolicyKey,
        draft: Draft,
    ) -> Result<(), RequestError> {
        let namespace = key.namespace.as_str();
        let policies: Api<Object> = Api::namespaced_with(client.clone(), namespace, resource);
        let Some(object) = ask(policies.get_opt(&key.name)).await? else { return Ok(()) };
        let regarding = ObjectReference {
            api_version: Some(resource.api_version.clone()),
            kind: Some(resource.kind.clone()),
            namespace: Some(key.namespace.to_string()),
            name: Some(key.name.clone()),
            // Without the UID, `kubectl describe` does not show the Event.
            uid: object.metadata.uid,
            ..ObjectReference::default()
        };
        let (reason, message) = (draft.reason.as_str(), draft.message);
        let said =
            sealane_agent_k8s::Said { regarding, is_warning: true, reason, message, replica: &self.replica };
        ask(sealane_agent_k8s::tell(client, said)).await?;
        Ok(())
    }
}

/// The policies whose denied callers changed since their last Event, each with the new message.
fn due(
    index: &Index,
    callers: &BTreeMap<String, Callers>,
    told: &mut Told,
    now: Instant,
) -> Vec<(PolicyKey, Draft)> {
    told.retain(|key, _| index.policies.contains_key(key));
    let is_due = |key: &PolicyKey, draft: &Draft| {
        told.get(key).is_none_or(|(at, before)| *before != draft.message && now - *at >= AGAIN)
    };
    let kept_out = index.policies.iter().filter_map(|(key, policy)| {
        let draft = conditions::refused(callers.get(&policy.access.name)?);
        is_due(key, &draft).then(|| (key.clone(), draft))
    });
    kept_out.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::{Change, Part, Policy};
    use serde_json::json;

    #[test]
    fn a_policy_names_its_callers_once_and_others_after_a_while() {
        let mut index = Index::default();
        let object = json!({ "metadata": { "namespace": "shop", "name": "all" }, "spec": {} });
        let (key, policy) = Policy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
        index.apply(Change::Put(Part::Policy(key.clone(), policy)));
        let callers = |caller: &str| {
            let callers = Callers { refused: [caller.to_owned()].into(), ..Callers::default() };
            BTreeMap::from([("shop/all".to_owned(), callers.clone()), ("shop/gone".to_owned(), callers)])
        };
        let (mut told, start) = (Told::new(), Instant::now());
        let mut said = |caller: &str, after: Duration| -> Vec<PolicyKey> {
            let now = start + after;
            let due = due(&index, &callers(caller), &mut told, now);
            told.extend(due.iter().map(|(key, draft)| (key.clone(), (now, draft.message.clone()))));
            due.into_iter().map(|(key, _)| key).collect()
        };
        assert_eq!(said("a", Duration::ZERO), std::slice::from_ref(&key));
        assert!(said("a", AGAIN).is_empty());
        assert_eq!(said("b", AGAIN), std::slice::from_ref(&key));
        assert!(said("c", 2 * AGAIN - Duration::from_secs(1)).is_empty());
        assert_eq!(said("c", 2 * AGAIN), [key]);
    }
}
