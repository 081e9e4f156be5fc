//! What holds of every message that another server may send. Property tests and the fuzz target `raft_message` ask it.

use super::{decode, message_from_wire, message_to_wire};
use sealane_proto::peer::v1 as pb;

/// Panics where a message that is taken would not travel on as it is.
pub(crate) fn check(bytes: &[u8]) {
    let Ok(message) = decode::<pb::RaftMessage>("message", bytes) else { return };
    let Ok(taken) = message_from_wire(message) else { return };
    let sent = message_to_wire(taken);
    assert!(sent.is_some(), "it is of a kind that never leaves its server");
    assert_eq!(sent.clone().map(message_from_wire).and_then(Result::ok).and_then(message_to_wire), sent);
}
