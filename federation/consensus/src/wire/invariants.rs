//! Round-trip check for any message from a peer. Used by property tests and the fuzz target `raft_message`.

use super::{decode, message_from_wire, message_to_wire};
use sealane_proto::peer::v1 as pb;

/// Panics if an accepted message does not survive a round trip unchanged.
pub(crate) fn check(bytes: &[u8]) {
    let Ok(message) = decode::<pb::RaftMessage>("message", bytes) else { return };
    let Ok(decoded) = message_from_wire(message) else { return };
    let sent = message_to_wire(decoded);
    assert!(sent.is_some(), "an accepted message has a local-only type");
    assert_eq!(sent.clone().map(message_from_wire).and_then(Result::ok).and_then(message_to_wire), sent);
}
