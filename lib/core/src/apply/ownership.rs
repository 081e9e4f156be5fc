//! Changes the ownership of services by an administrator's command.

use super::draft::StateDraft;
use super::drain::unknown_cluster;
use crate::identity::ClusterId;
use crate::name::{ClusterName, ServiceKey};
use crate::reply::{Refusal, RefusalCode, Reply};
use crate::state::ServiceOwnership;
use std::collections::BTreeSet;

pub(super) fn transfer(
    draft: &mut StateDraft,
    services: &BTreeSet<ServiceKey>,
    to: &ClusterName,
) -> Result<Reply, Refusal> {
    let id = *draft.state.by_name.get(to).ok_or_else(|| unknown_cluster(to))?;
    for service in services {
        if draft.state.exporter(service, id).is_none() {
            let rule =
                format!("{to} has no valid export of {service}, and only an exporter can own a service");
            return Err(Refusal::new(RefusalCode::NotFound, rule));
        }
        draft
            .set_ownership(service, ServiceOwnership { precedence: vec![id], ..ServiceOwnership::default() });
    }
    Ok(Reply::Done)
}

/// Takes its place and its requirements from a cluster that is no longer a member.
pub(super) fn forget(draft: &mut StateDraft, removed: ClusterId) {
    let names_it = |record: &ServiceOwnership| {
        record.precedence.contains(&removed)
            || record.requirement.as_ref().is_some_and(|r| r.set_by == removed)
    };
    for (service, _) in draft.state.ownership.clone().iter().filter(|(_, record)| names_it(record)) {
        draft.update_ownership(service, removed, |_| ());
    }
}
