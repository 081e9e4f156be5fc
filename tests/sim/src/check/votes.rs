//! A server votes once per term and never returns to an earlier term, even across crashes.

use super::{Observation, Property};
use sealane_proto::peer::v1::MessageType;
use std::collections::BTreeMap;

/// Checks that each server votes once per term.
#[derive(Debug, Default)]
pub(super) struct OneVoteATerm {
    /// The candidate that each server voted for, by server and term.
    votes: BTreeMap<(u64, u64), u64>,
    /// The highest term that each server has sent to any peer.
    terms: BTreeMap<u64, u64>,
}

impl Property for OneVoteATerm {
    fn name(&self) -> &'static str {
        "one-vote-a-term"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), String> {
        let Observation::Sent { from, message } = seen else { return Ok(()) };
        let kind = message.r#type();
        // Skip pre-votes and read index requests in the term check: pre-votes are not binding, and a forwarded read has no
        // term.
        if matches!(
            kind,
            MessageType::RequestPreVote | MessageType::RequestPreVoteResponse | MessageType::ReadIndex
        ) {
            return Ok(());
        }
        let term = self.terms.entry(*from).or_insert(0);
        if message.term < *term {
            return Err(format!(
                "server {from} speaks in term {} and was in term {term} before",
                message.term
            ));
        }
        *term = message.term;
        let vote = match kind {
            MessageType::RequestVote => *from,
            MessageType::RequestVoteResponse if !message.reject => message.to,
            _ => return Ok(()),
        };
        let first = *self.votes.entry((*from, message.term)).or_insert(vote);
        if first == vote {
            return Ok(());
        }
        Err(format!("server {from} voted for server {first} and for server {vote} in term {}", message.term))
    }
}
