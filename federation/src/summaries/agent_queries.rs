//! Routes diagnostic queries to the agents connected to this server, and their responses back.
//!
//! Invariant: a response has a bounded size, and is accepted only for a query sent on the same connection. Nothing here
//! blocks.

use super::local_cache::AgentConnectionKey;
use sealane_core::identity::ClusterId;
use sealane_proto::summary::v1::{Answer, Ask};
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tonic::Status;

/// Maximum concurrent queries per cluster.
const MAX_OPEN_QUERIES_PER_CLUSTER: usize = 4;
/// Maximum number of parts in an agent's response to one diagnostic query.
const MAX_RESPONSE_PARTS: usize = 256;
/// Maximum size of an agent's response to one diagnostic query, enough for the last 2,000 log lines.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// A response part, or the error that ends the response.
pub(super) type QueryResponsePart = Result<Answer, Status>;

/// Why a query was not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AgentQueryError {
    /// Too many diagnostic queries are in progress.
    #[error("too many queries are in progress: try again in a moment")]
    Busy,
    /// No responsive server is connected to an agent that supports queries.
    #[error(
        "the agent of this cluster is not connected to a server, or the agent or its server is too old to \
         answer diagnostic queries. `sealane status` shows whether its server is down"
    )]
    NoAgent,
}

/// The parts and bytes received so far of an agent's response to a diagnostic query, counted against the size limits.
#[derive(Debug, Default)]
pub(super) struct ResponseBudget {
    parts: usize,
    bytes: usize,
}

impl ResponseBudget {
    /// Counts one part of an agent's response to a diagnostic query. Fails if the response now has too many parts or bytes.
    pub(super) fn take(&mut self, part: Answer) -> QueryResponsePart {
        self.parts += 1;
        self.bytes = self.bytes.saturating_add(prost::Message::encoded_len(&part));
        if self.parts > MAX_RESPONSE_PARTS || self.bytes > MAX_RESPONSE_BYTES {
            let max = MAX_RESPONSE_BYTES >> 20;
            return Err(Status::resource_exhausted(format!(
                "the response is larger than {max} MiB, or has too many parts"
            )));
        }
        Ok(part)
    }
}

#[derive(Debug)]
struct OpenQuery {
    to: AgentConnectionKey,
    /// The number that the caller gave the diagnostic query. Each response part is returned to the caller with this number.
    number: u64,
    bounds: ResponseBudget,
    parts: mpsc::Sender<QueryResponsePart>,
}

/// The agents that support queries, and the open queries.
#[derive(Debug, Default)]
pub(super) struct AgentQueryRouter {
    agents: BTreeMap<AgentConnectionKey, mpsc::Sender<Ask>>,
    open: BTreeMap<u64, OpenQuery>,
    last: u64,
}

impl AgentQueryRouter {
    /// Registers a connection whose agent supports queries.
    pub(super) fn connected(&mut self, key: AgentConnectionKey) -> mpsc::Receiver<Ask> {
        let (asks, receiver) = mpsc::channel(MAX_OPEN_QUERIES_PER_CLUSTER);
        self.agents.insert(key, asks);
        receiver
    }

    /// Unregisters an agent's connection, and fails the diagnostic queries that still wait for its response.
    pub(super) fn on_disconnect(&mut self, key: AgentConnectionKey) {
        self.agents.remove(&key);
        self.open.retain(|_, open| {
            if open.to == key {
                let why = Status::unavailable("the agent disconnected before its response was complete");
                // Ignore the send error: the query's caller may have disconnected too.
                let _ = open.parts.try_send(Err(why));
            }
            open.to != key
        });
    }

    /// The connections of a cluster's agent that support queries.
    pub(super) fn agents(&self, cluster: ClusterId) -> Vec<AgentConnectionKey> {
        self.agents.range((cluster, 0)..=(cluster, u64::MAX)).map(|(key, _)| *key).collect()
    }

    /// Sends a query. Returns its id, for `forget`, and the receiver of its response.
    pub(super) fn ask(
        &mut self,
        to: AgentConnectionKey,
        mut ask: Ask,
    ) -> Result<(u64, mpsc::Receiver<QueryResponsePart>), AgentQueryError> {
        let agent = self.agents.get(&to).ok_or(AgentQueryError::NoAgent)?;
        if self.open.values().filter(|open| open.to.0 == to.0).count() >= MAX_OPEN_QUERIES_PER_CLUSTER {
            return Err(AgentQueryError::Busy);
        }
        let number = std::mem::replace(&mut ask.number, self.last + 1);
        agent.try_send(ask).map_err(|error| match error {
            TrySendError::Full(_) => AgentQueryError::Busy,
            TrySendError::Closed(_) => AgentQueryError::NoAgent,
        })?;
        self.last += 1;
        // Size the channel for all response parts plus a final error.
        let (parts, answer) = mpsc::channel(MAX_RESPONSE_PARTS + 1);
        self.open.insert(self.last, OpenQuery { to, number, bounds: ResponseBudget::default(), parts });
        Ok((self.last, answer))
    }

    /// Routes an agent's response part. Unrequested and abandoned ones are dropped.
    pub(super) fn on_response(&mut self, by: AgentConnectionKey, mut answer: Answer) {
        let query_id = answer.number;
        let Some(open) = self.open.get_mut(&query_id).filter(|open| open.to == by) else { return };
        answer.number = open.number;
        let part = open.bounds.take(answer);
        let more = part.as_ref().is_ok_and(|part| part.more);
        if open.parts.try_send(part).is_err() || !more {
            self.open.remove(&query_id);
        }
    }

    /// Drops a query whose caller is gone.
    pub(super) fn forget(&mut self, number: u64) {
        self.open.remove(&number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_proto::summary::v1::answer::Kind;
    use tonic::Code;

    const EAST: AgentConnectionKey = (ClusterId(1), 7);
    const WEST: AgentConnectionKey = (ClusterId(2), 8);

    fn ask(number: u64) -> Ask {
        Ask { number, ..Ask::default() }
    }

    fn answer(number: u64, more: bool, text: &str) -> Answer {
        Answer { number, more, kind: Some(Kind::Refused(text.to_owned())) }
    }

    #[test]
    fn response_parts_reach_caller_with_its_number() {
        let mut asking = AgentQueryRouter::default();
        let mut east = asking.connected(EAST);
        let _west = asking.connected(WEST);
        let (_, mut one) = asking.ask(EAST, ask(40)).unwrap();
        let (_, mut two) = asking.ask(EAST, ask(40)).unwrap();
        let (first, second) = (east.try_recv().unwrap().number, east.try_recv().unwrap().number);
        asking.on_response(WEST, answer(first, false, "from another cluster"));
        asking.on_response(EAST, answer(second, false, "two"));
        asking.on_response(EAST, answer(first, true, "one"));
        asking.on_response(EAST, answer(first, false, "and more"));
        asking.on_response(EAST, answer(first, false, "after its end"));
        assert_eq!(one.try_recv().unwrap().unwrap(), answer(40, true, "one"));
        assert_eq!(one.try_recv().unwrap().unwrap(), answer(40, false, "and more"));
        assert!(one.try_recv().is_err());
        assert_eq!(two.try_recv().unwrap().unwrap(), answer(40, false, "two"));
    }

    #[test]
    fn open_queries_are_limited_and_fail_on_disconnect() {
        let mut asking = AgentQueryRouter::default();
        assert_eq!(asking.ask(EAST, ask(1)).unwrap_err(), AgentQueryError::NoAgent);
        let mut east = asking.connected(EAST);
        let mut open: Vec<_> =
            (0..MAX_OPEN_QUERIES_PER_CLUSTER).map(|_| asking.ask(EAST, ask(1)).unwrap()).collect();
        while east.try_recv().is_ok() {}
        assert_eq!(asking.ask(EAST, ask(1)).unwrap_err(), AgentQueryError::Busy);
        let (forgotten, _) = open.remove(0);
        asking.forget(forgotten);
        assert!(asking.ask(EAST, ask(1)).is_ok());
        asking.on_disconnect(EAST);
        let (_, parts) = &mut open[0];
        assert_eq!(parts.try_recv().unwrap().unwrap_err().code(), Code::Unavailable);
        assert_eq!((asking.agents(EAST.0), asking.open.len()), (Vec::new(), 0));
    }

    #[test]
    fn endless_response_is_cut_off() {
        let mut asking = AgentQueryRouter::default();
        let mut east = asking.connected(EAST);
        let (_, mut parts) = asking.ask(EAST, ask(1)).unwrap();
        let number = east.try_recv().unwrap().number;
        let long = "x".repeat(MAX_RESPONSE_BYTES / 2);
        (0..3).for_each(|_| asking.on_response(EAST, answer(number, true, &long)));
        assert!(parts.try_recv().unwrap().is_ok());
        assert_eq!(parts.try_recv().unwrap().unwrap_err().code(), Code::ResourceExhausted);
        let (_, mut parts) = asking.ask(EAST, ask(1)).unwrap();
        let number = east.try_recv().unwrap().number;
        (0..=MAX_RESPONSE_PARTS).for_each(|_| asking.on_response(EAST, answer(number, true, "")));
        let mut came = 0;
        while parts.try_recv().unwrap().is_ok() {
            came += 1;
        }
        assert_eq!(came, MAX_RESPONSE_PARTS);
    }
}
