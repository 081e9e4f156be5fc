//! Sends a query to every replica of a cluster's agent, through all servers.

use super::SummaryService;
use super::agent_queries::{AgentQueryError, QueryResponsePart};
use super::local_cache::AgentConnectionKey;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::text::one_line;
use sealane_federation_analysis::agent_answers::ReplicaAnswers;
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::summary::v1::{Ask, answer, ask};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

/// The timeout for one agent replica. It answers from memory.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for all clusters. A request has at most two rounds, and its client waits ten seconds.
const ROUND_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a query waits at a concurrency limit. A service's page sends four at once, and browsers refresh together.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(20);
const MAX_CONCURRENT_CLUSTERS: usize = 32;
/// The most replicas of one agent that one server relays answers from.
const MAX_REPLICAS: usize = 16;

/// The answer of one replica, or why it is missing.
type ReplicaAnswer = Result<answer::Kind, String>;

impl SummaryService {
    /// Sends each cluster its query about routes. Rollouts, drains and observed calls need the answers of all replicas, and any other query only one.
    ///
    /// # Errors
    /// Fails if too many queries are in flight.
    pub(crate) async fn ask_routes(
        &self,
        queries: Vec<(ClusterId, Arc<RouteQuery>)>,
    ) -> Result<BTreeMap<ClusterId, ReplicaAnswers>, AgentQueryError> {
        let per_replica = queries.iter().filter(|(_, query)| {
            matches!(
                **query,
                RouteQuery::Rollout { .. }
                    | RouteQuery::ObservedCalls(_)
                    | RouteQuery::Drain { .. }
                    | RouteQuery::DrainTraffic { .. }
            )
        });
        let needs_all: BTreeSet<ClusterId> = per_replica.map(|(cluster, _)| *cluster).collect();
        let encode = |(cluster, query): (ClusterId, Arc<RouteQuery>)| {
            let encoded = serde_json::to_vec(&*query).unwrap_or_default();
            (cluster, Ask { kind: Some(ask::Kind::Routes(encoded)), ..Ask::default() })
        };
        let answers = self.ask_all_replicas(queries.into_iter().map(encode).collect()).await?;
        Ok(answers
            .into_iter()
            .map(|(cluster, parts)| (cluster, decode_replicas(parts, needs_all.contains(&cluster))))
            .collect())
    }

    /// Sends each cluster its query. Returns at least one answer for each cluster.
    ///
    /// # Errors
    /// Fails if too many queries are in flight.
    pub(crate) async fn ask_all_replicas(
        &self,
        queries: Vec<(ClusterId, Ask)>,
    ) -> Result<BTreeMap<ClusterId, Vec<ReplicaAnswer>>, AgentQueryError> {
        let (collected, deadline) = (self.collect().await, Instant::now() + ROUND_TIMEOUT);
        let Ok(Ok(_permit)) = timeout(QUEUE_TIMEOUT, self.0.replica_queries.acquire()).await else {
            return Err(AgentQueryError::Busy);
        };
        let others = collected.servers.keys().filter(|id| !collected.unresponsive.contains(id));
        let others: Vec<ServerId> = others.copied().filter(|id| *id != self.0.parts.replica.id()).collect();
        let mut asking = Vec::new();
        for (cluster, query) in queries {
            let others = &others;
            asking.push(async move {
                let answers = timeout_at(deadline, self.ask_replicas(cluster, &query, others)).await;
                (
                    cluster,
                    answers.unwrap_or_else(|_| vec![Err("the query to its agent timed out".to_owned())]),
                )
            });
        }
        Ok(stream::iter(asking).buffer_unordered(MAX_CONCURRENT_CLUSTERS).collect().await)
    }

    async fn ask_replicas(&self, cluster: ClusterId, ask: &Ask, others: &[ServerId]) -> Vec<ReplicaAnswer> {
        let remote =
            join_all(others.iter().map(|server| self.ask_replicas_via(*server, cluster, ask.clone())));
        let (local, remote) = tokio::join!(self.ask_local_replicas(cluster, ask), remote);
        let parts: Vec<QueryResponsePart> = local.into_iter().chain(remote.into_iter().flatten()).collect();
        if parts.is_empty() {
            return vec![Err(
                "its agent is not connected to a server that responds, or is too old to answer".to_owned(),
            )];
        }
        parts.into_iter().map(content).collect()
    }

    /// Asks every replica of the agent that is connected to this server. Returns one part for each.
    pub(crate) async fn ask_local_replicas(&self, cluster: ClusterId, ask: &Ask) -> Vec<QueryResponsePart> {
        let connections = self.0.queries().agents(cluster);
        let mut parts = Vec::new();
        // Ask in turn, to use only one of the cluster's open queries.
        for connection in connections.into_iter().take(MAX_REPLICAS) {
            parts.push(self.ask_local_replica(connection, ask).await);
        }
        parts
    }

    async fn ask_local_replica(&self, connection: AgentConnectionKey, ask: &Ask) -> QueryResponsePart {
        let deadline = Instant::now() + QUEUE_TIMEOUT;
        let mut answer = loop {
            match self.ask_connection(connection, ask.clone()) {
                Ok(answer) => break answer,
                Err(AgentQueryError::Busy) if Instant::now() < deadline => sleep(BUSY_RETRY_INTERVAL).await,
                Err(error) => return Err(Status::unavailable(error.to_string())),
            }
        };
        let part = timeout(REPLICA_TIMEOUT, answer.next()).await.ok().flatten();
        part.unwrap_or_else(|| Err(Status::deadline_exceeded("its agent does not respond")))
    }

    async fn ask_replicas_via(
        &self,
        server: ServerId,
        cluster: ClusterId,
        ask: Ask,
    ) -> Vec<QueryResponsePart> {
        let failed = || vec![Err(Status::unavailable(format!("server {server} cannot relay the query")))];
        let Ok(channel) = self.0.parts.peers.channel(server) else { return failed() };
        let request = pb::AskAgent { cluster: cluster.0, ask: Some(ask), all_replicas: true };
        match ServersClient::new(channel).ask(request).await {
            Ok(parts) => parts.into_inner().take(MAX_REPLICAS).collect().await,
            // An older server responds so if the agent is not connected to it.
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => Vec::new(),
            Err(_) => failed(),
        }
    }
}

fn content(part: QueryResponsePart) -> ReplicaAnswer {
    match part.map_err(|status| status.message().to_owned())?.kind {
        Some(answer::Kind::Refused(why)) => Err(one_line(why)),
        kind => kind.ok_or_else(|| "this server cannot read its agent's response".to_owned()),
    }
}

/// Unless all are needed, a replica that is starting, silent or too old does not hide the answer of another.
fn decode_replicas(parts: Vec<ReplicaAnswer>, needs_all: bool) -> ReplicaAnswers {
    let mut answers: Vec<_> = parts.into_iter().map(|part| part.and_then(decode_routes)).collect();
    if !needs_all && answers.iter().any(Result::is_ok) {
        answers.retain(Result::is_ok);
    }
    answers.into_iter().collect()
}

fn decode_routes(kind: answer::Kind) -> Result<RouteAnswer, String> {
    let answer::Kind::Routes(bytes) = kind else {
        return Err("its agent sent a response to another query".to_owned());
    };
    serde_json::from_slice(&bytes).map_err(|_| "this server cannot read its agent's response".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_replica_is_enough_unless_all_are_needed() {
        let (names, why) = (RouteAnswer::PodNames(BTreeMap::new()), "it is starting".to_owned());
        let parts = vec![Err(why.clone()), Ok(answer::Kind::Routes(serde_json::to_vec(&names).unwrap()))];
        assert_eq!(decode_replicas(parts.clone(), false), Ok(vec![names]));
        assert_eq!(decode_replicas(parts[..1].to_vec(), false), Err(why.clone()));
        assert_eq!(decode_replicas(parts, true), Err(why));
    }
}
