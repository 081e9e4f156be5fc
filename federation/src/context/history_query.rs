//! History queries across servers: the one with the longest complete history answers, and all add their observations.

use super::Serving;
use crate::history::{Entry, MOST, Memory, Query, server_events};
use futures::future::join_all;
use sealane_core::identity::ServerId;
use sealane_core::name::{ClusterName, NameError, ServiceKey};
use sealane_core::time::Millis;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::servers::v1::{RememberReply, RememberRequest, Remembered};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

/// Timeout for asking a peer how far back its history is complete, and for its observations.
const GLANCE: Duration = Duration::from_millis(500);
/// Timeout for fetching a peer's entries.
const ANSWER: Duration = Duration::from_secs(5);
/// Maximum response size. Entries are short, apart from rare long messages.
const BYTES: usize = 32 << 20;

/// A history response, with its source and the servers that did not respond.
#[derive(Debug)]
pub(crate) struct Answer {
    /// The server whose history was used.
    pub(crate) server: ServerId,
    /// The entries.
    pub(crate) memory: Memory,
    /// The servers that did not respond.
    pub(crate) silent: Vec<ServerId>,
}

impl Serving {
    /// Queries the server with the most complete history. Peers are asked if the local history does not cover the period, or
    /// if the query includes server events.
    pub(crate) async fn remembered(&self, query: Query) -> Answer {
        let since = |known: Option<Millis>| known.unwrap_or(Millis(u64::MAX));
        let own = since(self.history.complete_since());
        let (mut silent, mut best): (_, Option<(Millis, ServerId)>) = (Vec::new(), None);
        let widened = server_events::widened(&query);
        let mut seen = self.history.observed(&widened);
        if own > query.since || (query.cluster.is_none() && query.service.is_none()) {
            let others: Vec<ServerId> =
                self.state().servers.keys().copied().filter(|id| *id != self.id).collect();
            let asked = others.iter().map(|id| self.ask_memory(*id, &widened, 0, GLANCE));
            for (id, told) in others.iter().zip(join_all(asked).await) {
                match told {
                    Ok(told) => {
                        let known = since(told.complete_since);
                        if own > query.since && known < best.map_or(own, |(known, _)| known) {
                            best = Some((known, *id));
                        }
                        seen.extend(told.entries);
                    }
                    Err(_) => silent.push(*id),
                }
            }
        }
        if let Some((_, server)) = best {
            match self.ask_memory(server, &query, query.limit, ANSWER).await {
                Ok(memory) => {
                    return Answer { server, memory: server_events::merge(memory, seen, &query), silent };
                }
                Err(_) => silent.push(server),
            }
        }
        let memory = self.own_memory(query.clone()).await;
        Answer { server: self.id, memory: server_events::merge(memory, seen, &query), silent }
    }

    /// Queries this server's own history.
    async fn own_memory(&self, query: Query) -> Memory {
        let history = self.history.clone();
        let read = spawn_blocking(move || history.read(&query)).await;
        read.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the change history: this is a bug in Sealane, please report it");
            Memory::default()
        })
    }

    async fn ask_memory(
        &self,
        server: ServerId,
        query: &Query,
        limit: usize,
        patience: Duration,
    ) -> Result<Memory, Status> {
        let channel = self.peers.channel(server).map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = ServersClient::new(channel).max_decoding_message_size(BYTES);
        let request = RememberRequest {
            since_ms: query.since.0,
            cluster: query.cluster.as_ref().map(ToString::to_string).unwrap_or_default(),
            service: query.service.as_ref().map(ToString::to_string).unwrap_or_default(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        let reply = timeout(patience, client.remember(request)).await;
        let reply = reply.map_err(|_| Status::deadline_exceeded("it did not answer in time"))??;
        Ok(Memory::of(reply.into_inner()))
    }

    /// Serves a peer's history request.
    pub(crate) async fn recall(&self, request: RememberRequest) -> Result<RememberReply, Status> {
        let invalid = |error: NameError| Status::invalid_argument(error.to_string());
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let limit = usize::try_from(request.limit).unwrap_or(MOST).min(MOST);
        let query = Query {
            since: Millis(request.since_ms),
            cluster: text(request.cluster)
                .map(|name| ClusterName::parse(&name))
                .transpose()
                .map_err(invalid)?,
            service: text(request.service)
                .map(|name| ServiceKey::parse(&name))
                .transpose()
                .map_err(invalid)?,
            limit,
        };
        if limit == 0 {
            let (complete_since, entries) = (self.history.complete_since(), self.history.observed(&query));
            return Ok(Memory { complete_since, entries, more: false }.into_reply());
        }
        Ok(self.own_memory(query).await.into_reply())
    }
}

impl Memory {
    fn of(reply: RememberReply) -> Self {
        let entry = |told: Remembered| Entry {
            revision: told.revision,
            at: told.at_ms,
            by: told.by,
            code: told.code,
            what: told.what,
            kind: told.kind,
            name: told.name,
            cluster: Some(told.cluster).filter(|name| !name.is_empty()),
        };
        Memory {
            complete_since: reply.complete_since_ms.map(Millis),
            entries: reply.entries.into_iter().map(entry).collect(),
            more: reply.more,
        }
    }

    fn into_reply(self) -> RememberReply {
        let entry = |entry: Entry| Remembered {
            revision: entry.revision,
            at_ms: entry.at,
            by: entry.by,
            code: entry.code,
            what: entry.what,
            kind: entry.kind,
            name: entry.name,
            cluster: entry.cluster.unwrap_or_default(),
        };
        RememberReply {
            complete_since_ms: self.complete_since.map(|at| at.0),
            entries: self.entries.into_iter().map(entry).collect(),
            more: self.more,
        }
    }
}
