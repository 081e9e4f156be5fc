//! Parses access policies.

use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_route::access::{AccessPolicy, AccessRule, AccessTable, PathPattern, PolicyMode};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Parses a list of policies. One invalid policy fails the list, since dropping only the policy could allow every caller.
pub(super) fn table(messages: Vec<wire::AccessPolicy>) -> Result<AccessTable, InvalidMessage> {
    messages.into_iter().map(policy).collect()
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
        rules: Vec::new(),
    }])
}

fn policy(message: wire::AccessPolicy) -> Result<Arc<AccessPolicy>, InvalidMessage> {
    let mode = match wire::AccessMode::try_from(message.mode) {
        Ok(wire::AccessMode::Enforce) => PolicyMode::Enforce,
        Ok(wire::AccessMode::Audit) => PolicyMode::Audit,
        Ok(wire::AccessMode::Unspecified) | Err(_) => {
            let rule = format!("is not known to this proxy: upgrade the proxy (policy {})", message.name);
            return Err(InvalidMessage::new("access.mode", rule));
        }
    };
    let rule = |rule: wire::AccessRule| {
        let wire::AccessRule { identities, clusters, namespaces, ports, methods, paths } = rule;
        let paths = paths.iter().map(|path| PathPattern::parse(path)).collect::<Result<_, _>>();
        let paths = paths.map_err(|error| InvalidMessage::new("access.rules.paths", error.to_string()))?;
        let ports = ports
            .into_iter()
            .map(|port| field::port(port, "access.rules.ports"))
            .collect::<Result<_, _>>()?;
        Ok(AccessRule { identities, clusters, namespaces, ports, methods, paths })
    };
    Ok(Arc::new(AccessPolicy {
        name: message.name,
        mode,
        rules: message.rules.into_iter().map(rule).collect::<Result<_, InvalidMessage>>()?,
    }))
}
