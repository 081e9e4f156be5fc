//! Registers and removes federation servers and their addresses.

use super::admin;
use super::draft::StateDraft;
use crate::identity::ServerId;
use crate::reply::{Refusal, RefusalCode, Reply};
use crate::state::{RecordKey, ServerRecord, TokenScope};
use std::sync::Arc;

/// The maximum length of a `host:port` address.
const MAX_ADDRESS: usize = 300;

pub(super) fn put(
    draft: &mut StateDraft,
    id: ServerId,
    address: &str,
    status: &str,
) -> Result<Reply, Refusal> {
    if id.0 == 0 {
        return Err(Refusal::new(RefusalCode::Invalid, "a server id must not be 0"));
    }
    for text in [address, status] {
        if text.is_empty() || text.len() > MAX_ADDRESS {
            let rule =
                format!("the address of server {id} must be HOST:PORT with at most {MAX_ADDRESS} bytes");
            return Err(Refusal::new(RefusalCode::Invalid, rule));
        }
    }
    let capacity = draft.state.servers.get(&id).map_or(0, |existing| existing.capacity);
    let server =
        ServerRecord { id, address: address.to_owned(), status_address: status.to_owned(), capacity };
    if draft.state.servers.get(&id).is_some_and(|existing| **existing == server) {
        return Ok(Reply::Done);
    }
    draft.state.servers.insert(id, Arc::new(server));
    draft.state.meta.next_server = draft.state.meta.next_server.max(id.0.saturating_add(1));
    draft.dirty.insert(RecordKey::Server(id));
    Ok(Reply::Done)
}

pub(super) fn remove(draft: &mut StateDraft, id: ServerId) -> Result<Reply, Refusal> {
    // Drop the removed server's join tokens, even if it never ran: they would admit it again, and its certificate is valid
    // for years.
    let dropped = admin::drop_tokens(draft, |token| token.scope == TokenScope::Server { id });
    if draft.state.servers.remove(&id).is_none() && dropped == 0 {
        return Err(Refusal::new(RefusalCode::NotFound, format!("there is no server {id}")));
    }
    draft.dirty.insert(RecordKey::Server(id));
    Ok(Reply::Done)
}
