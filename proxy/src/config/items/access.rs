//! Builds the access tables of pods from the agent's policies. An invalid policy never widens access.

use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto_policy::decode_access_policy;
use sealane_route::access::{AccessPolicy, AccessRule, AccessTable, PolicyMode};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Parses a list of policies. One invalid policy fails the list, since dropping only the policy could allow every caller.
pub(super) fn table(messages: Vec<wire::AccessPolicy>) -> Result<AccessTable, InvalidMessage> {
    messages.into_iter().map(|message| decode_access_policy(message).map(Arc::new)).collect()
}

/// Selects one pod's policies from a list that several pods share.
pub(super) fn select(all: &AccessTable, indexes: &[u32]) -> Result<AccessTable, InvalidMessage> {
    let policy = |at: &u32| {
        let policy = usize::try_from(*at).ok().and_then(|at| all.policies().get(at));
        policy.cloned().ok_or_else(|| InvalidMessage::new("targets.access", format!("names no policy: {at}")))
    };
    indexes.iter().map(policy).collect()
}

/// Parses the policies of a sidecar's own pod.
pub(super) fn own(message: wire::OwnAccess) -> AccessTable {
    table(message.policies).unwrap_or_else(deny_all)
}

/// Parses the policies of the pods that a gateway has asked for.
pub(super) fn unlisted(message: wire::UnlistedAccess) -> BTreeMap<String, AccessTable> {
    let all = table(message.policies);
    let of = |indexes: &[u32]| all.clone().and_then(|all| select(&all, indexes)).unwrap_or_else(deny_all);
    message.pods.into_iter().map(|pod| (pod.name, of(&pod.access))).collect()
}

fn deny_all(error: InvalidMessage) -> AccessTable {
    tracing::error!(%error, "denying all callers of a pod, because the agent sent an invalid policy");
    AccessTable::from_iter([AccessPolicy {
        name: "(invalid)".to_owned(),
        mode: PolicyMode::Enforce,
        rules: vec![AccessRule::deny_all()],
        route: None,
    }])
}
