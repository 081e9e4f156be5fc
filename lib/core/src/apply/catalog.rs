//! Catalog writes: a cluster changes its own catalog within its session, and each write applies exactly once.

use super::draft::StateDraft;
use super::{authorization, endpoints, exports, profile};
use crate::command::CatalogChange;
use crate::identity::{ClusterId, Principal, SessionId};
use crate::reply::{CatalogError, CatalogResult, Refusal, Reply};
use crate::state::Session;
use std::sync::Arc;

pub(super) fn write(
    draft: &mut StateDraft,
    by: Option<&Principal>,
    id: ClusterId,
    session: SessionId,
    sequence: u64,
    changes: &[CatalogChange],
) -> Result<Reply, Refusal> {
    let Some(cluster) = draft.cluster(id) else {
        return Ok(Reply::Catalog(Err(CatalogError::NotMember)));
    };
    authorization::agent_of(by, &cluster)?;
    let Some(current) = cluster.session.as_ref().filter(|current| current.id == session) else {
        return Ok(Reply::Catalog(Err(CatalogError::Fenced)));
    };
    match check_sequence(current, sequence) {
        Ok(Some(again)) => Ok(Reply::Catalog(Ok(again))),
        Err(refused) => Ok(Reply::Catalog(Err(refused))),
        Ok(None) => {
            let result = apply_changes(draft, id, changes);
            let stored = Arc::new(result.clone());
            edit_session(draft, id, |session| {
                session.sequence = sequence;
                session.last_result = stored;
            });
            Ok(Reply::Catalog(Ok(result)))
        }
    }
}

/// Checks a catalog write's sequence number. Returns `None` for the next expected write, the cached result for a retry, and
/// an error for any other number.
fn check_sequence(session: &Session, sequence: u64) -> Result<Option<CatalogResult>, CatalogError> {
    let expected = session.sequence.saturating_add(1);
    match sequence {
        got if got == expected => Ok(None),
        got if got > expected => Err(CatalogError::Gap { expected, got }),
        got if got == session.sequence && got > 0 => Ok(Some((*session.last_result).clone())),
        _ => Err(CatalogError::Expired),
    }
}

fn apply_changes(draft: &mut StateDraft, id: ClusterId, changes: &[CatalogChange]) -> CatalogResult {
    let mut result = CatalogResult::default();
    for (position, change) in (0u32..).zip(changes) {
        if let Err(refusal) = apply_change(draft, id, change) {
            result.refused.push((position, refusal));
        }
    }
    result
}

/// Applies one change. Each change is validated fully before it mutates anything, except in `put_lanes`, which keeps the
/// valid lanes.
fn apply_change(draft: &mut StateDraft, id: ClusterId, change: &CatalogChange) -> Result<(), Refusal> {
    match change {
        CatalogChange::PutProfile { network, locality, probes } => {
            profile::put(draft, id, network, locality, probes)
        }
        CatalogChange::PutExport { service, export } => exports::put(draft, id, service, export),
        CatalogChange::RemoveExport { service } => {
            draft.remove_shard(service, id);
            Ok(())
        }
        CatalogChange::PutEndpoints { service, endpoints } => endpoints::put(draft, id, service, endpoints),
        CatalogChange::RemoveEndpoints { service, ids } => {
            endpoints::retain(draft, id, service, |endpoint| !ids.contains(endpoint));
            Ok(())
        }
        CatalogChange::RetainEndpoints { service, ids } => {
            endpoints::retain(draft, id, service, |endpoint| ids.contains(endpoint));
            Ok(())
        }
        CatalogChange::PutGateways { gateways } => profile::put_gateways(draft, id, gateways),
        CatalogChange::PutBundle { bundle } => profile::put_bundle(draft, id, bundle),
        CatalogChange::PutInterest { namespaces } => profile::put_interest(draft, id, namespaces),
        CatalogChange::PutLanes { lanes } => profile::put_lanes(draft, id, lanes),
        CatalogChange::RemoveLanes { targets } => {
            profile::remove_lanes(draft, id, targets);
            Ok(())
        }
        CatalogChange::Synced { services } => {
            exports::retain(draft, id, services);
            edit_session(draft, id, |session| session.synced = true);
            Ok(())
        }
    }
}

fn edit_session(draft: &mut StateDraft, id: ClusterId, change: impl FnOnce(&mut Session)) {
    draft.edit(id, None, |cluster| {
        if let Some(session) = cluster.session.as_mut() {
            change(session);
        }
    });
}
