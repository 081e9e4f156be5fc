//! Records Events on AccessPolicies that deny callers.
//!
//! Invariant: each agent replica reports on the proxies connected to it, whether or not it is the leader. So every denial is
//! reported by one replica.

use crate::kubernetes::api::{SinkRequestError, with_write_timeout};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::api::{Api, ApiResource};
use sealane_agent_k8s;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_model::access_status::{DeniedCallers, callers_refused, denied_callers};
use sealane_agent_model::desired::ConditionDraft;
use sealane_agent_model::index::{ClusterIndex, PolicyKey};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::kind::Kind;
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The minimum interval between checks for denied callers, because proxies report constantly.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Denied callers are also checked after this time without a change, to record Events that were rate limited.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between Events about one policy.
const MIN_EVENT_INTERVAL: Duration = Duration::from_secs(300);

/// The inputs for recording Kubernetes Events on AccessPolicies.
#[derive(Debug)]
pub struct PolicyEventRecorder {
    /// The index of the cluster's objects.
    pub index: Arc<RwLock<ClusterIndex>>,
    /// The status of the proxies connected to this agent replica.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The name of this replica in Events.
    pub replica: String,
}

/// The time and message of each policy's last Event.
type LastPolicyEvents = BTreeMap<PolicyKey, (Instant, String)>;

/// Records Events on AccessPolicies until stopped.
pub async fn run_policy_event_recorder(
    client: Client,
    mut recorder: PolicyEventRecorder,
    stop: CancellationToken,
) {
    let resource = sealane_agent_k8s::api_resource(Kind::AccessPolicy, Kind::AccessPolicy.versions()[0]);
    let mut last_events = LastPolicyEvents::new();
    loop {
        let now = Instant::now();
        for (key, draft) in recorder.due(&mut last_events, now) {
            if stop.is_cancelled() {
                return;
            }
            tracing::info!(policy = %key, callers = draft.message, "an AccessPolicy denies callers, or would in enforce mode");
            last_events.insert(key.clone(), (now, draft.message.clone()));
            // A failed Event is dropped; the log has the same message.
            if let Err(error) = recorder.record(&client, &resource, &key, draft).await {
                tracing::warn!(policy = %key, %error, "cannot write an event about an AccessPolicy");
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(RESYNC_INTERVAL) => {}
            () = watch_ext::next_change(&mut recorder.proxies) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(MIN_CHECK_INTERVAL) => {}
        }
    }
}

impl PolicyEventRecorder {
    fn due(&mut self, last_events: &mut LastPolicyEvents, now: Instant) -> Vec<(PolicyKey, ConditionDraft)> {
        let callers = denied_callers(self.proxies.borrow_and_update().values());
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        due(&index, &callers, last_events, now)
    }

    async fn record(
        &self,
        client: &Client,
        resource: &ApiResource,
        key: &PolicyKey,
        draft: ConditionDraft,
    ) -> Result<(), SinkRequestError> {
        let namespace = key.namespace.as_str();
        let policies: Api<LenientObject> = Api::namespaced_with(client.clone(), namespace, resource);
        let Some(object) = with_write_timeout(policies.get_opt(&key.name)).await? else { return Ok(()) };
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
        let spec = sealane_agent_k8s::EventSpec {
            regarding,
            is_warning: true,
            reason,
            message,
            replica: &self.replica,
        };
        with_write_timeout(sealane_agent_k8s::record_event(client, spec)).await?;
        Ok(())
    }
}

/// The policies whose denied callers changed since their last Event, each with the new message.
fn due(
    index: &ClusterIndex,
    callers: &BTreeMap<String, DeniedCallers>,
    last_events: &mut LastPolicyEvents,
    now: Instant,
) -> Vec<(PolicyKey, ConditionDraft)> {
    last_events.retain(|key, _| index.policies.contains_key(key));
    let is_due = |key: &PolicyKey, draft: &ConditionDraft| {
        last_events
            .get(key)
            .is_none_or(|(at, before)| *before != draft.message && now - *at >= MIN_EVENT_INTERVAL)
    };
    let denying = index.policies.keys().filter_map(|key| {
        let draft = callers_refused(callers.get(&key.to_string())?);
        is_due(key, &draft).then(|| (key.clone(), draft))
    });
    denying.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::{IndexChange, IndexedObject, IndexedPolicy};
    use serde_json::json;

    #[test]
    fn policy_event_is_recorded_once_and_updated_after_interval() {
        let mut index = ClusterIndex::default();
        let object = json!({ "metadata": { "namespace": "shop", "name": "all" }, "spec": {} });
        let (key, policy) =
            IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
        index.apply(IndexChange::Put(IndexedObject::Policy(key.clone(), policy)));
        let callers = |caller: &str| {
            let refused = [(caller.to_owned(), [Default::default()].into())].into();
            let callers = DeniedCallers { refused, ..DeniedCallers::default() };
            BTreeMap::from([("shop/all".to_owned(), callers.clone()), ("shop/gone".to_owned(), callers)])
        };
        let (mut last_events, start) = (LastPolicyEvents::new(), Instant::now());
        let mut spec = |caller: &str, after: Duration| -> Vec<PolicyKey> {
            let now = start + after;
            let due = due(&index, &callers(caller), &mut last_events, now);
            last_events.extend(due.iter().map(|(key, draft)| (key.clone(), (now, draft.message.clone()))));
            due.into_iter().map(|(key, _)| key).collect()
        };
        assert_eq!(spec("a", Duration::ZERO), std::slice::from_ref(&key));
        assert!(spec("a", MIN_EVENT_INTERVAL).is_empty());
        assert_eq!(spec("b", MIN_EVENT_INTERVAL), std::slice::from_ref(&key));
        assert!(spec("c", 2 * MIN_EVENT_INTERVAL - Duration::from_secs(1)).is_empty());
        assert_eq!(spec("c", 2 * MIN_EVENT_INTERVAL), [key]);
    }
}
