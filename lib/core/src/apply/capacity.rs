//! State size limits. Above the capacity of any server, only additions are refused; removals, renewals and replacements
//! pass.

use super::draft::StateDraft;
use super::exports::invalid;
use crate::identity::ServerId;
use crate::reply::{Refusal, RefusalCode, Reply};
use crate::state::{RecordKey, ServerRecord, State};
use std::sync::Arc;

/// Records how many bytes of state a server can hold. Lowering that removes nothing from the state.
pub(super) fn put(draft: &mut StateDraft, id: ServerId, bytes: u64) -> Result<Reply, Refusal> {
    let Some(existing) = draft.state.servers.get(&id).cloned() else {
        return Err(Refusal::new(RefusalCode::NotFound, format!("there is no server {id}")));
    };
    if existing.capacity != bytes {
        draft.state.servers.insert(id, Arc::new(ServerRecord { capacity: bytes, ..(*existing).clone() }));
        draft.dirty.insert(RecordKey::Server(id));
    }
    Ok(Reply::Done)
}

/// Refuses to add `more` bytes if that would exceed any server's capacity.
pub(super) fn check_capacity(state: &State, more: u64) -> Result<(), Refusal> {
    let Some((server, capacity)) = state.capacity() else { return Ok(()) };
    if more == 0 || state.estimated_bytes().saturating_add(more) <= capacity {
        return Ok(());
    }
    Err(invalid(format!(
        "the federation's state would exceed the {} MiB that server {server} can hold: remove unused \
         exports, or give this server more memory",
        capacity >> 20
    )))
}
