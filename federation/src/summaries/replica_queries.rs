//! Sends a query to every replica of a cluster's agent, through all servers.

use super::SummaryService;
use super::agent_queries::{AgentQueryError, QueryResponsePart};
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::text::one_line;
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::summary::v1::{Ask, answer, ask};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

/// The timeout for one agent replica. It answers from memory.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for all clusters. A request has at most two rounds, and its client waits ten seconds.
const ROUND_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_CONCURRENT_CLUSTERS: usize = 32;
/// The most replicas of one agent that one server relays answers from.
const MAX_REPLICAS: usize = 16;

/// The answers of all replicas of an agent, at least one; or why one is missing.
pub(crate) type ReplicaAnswers = Result<Vec<RouteAnswer>, String>;

/// The answer of one replica, or why it is missing.
type ReplicaAnswer = Result<answer::Kind, String>;

impl SummaryService {
    /// Sends each cluster its query about routes.
    ///
    /// # Errors
    /// Fails if too many queries are in flight.
    pub(crate) async fn ask_routes(
        &self,
        queries: Vec<(ClusterId, Arc<RouteQuery>)>,
    ) -> Result<BTreeMap<ClusterId, ReplicaAnswers>, AgentQueryError> {
        let encode = |(cluster, query): (ClusterId, Arc<RouteQuery>)| {
            let encoded = serde_json::to_vec(&*query).unwrap_or_default();
            (cluster, Ask { kind: Some(ask::Kind::Routes(encoded)), ..Ask::default() })
        };
        let answers = self.ask_all_replicas(queries.into_iter().map(encode).collect()).await?;
        let decoded =
            |parts: Vec<ReplicaAnswer>| parts.into_iter().map(|part| decode_routes(part?)).collect();
        Ok(answers.into_iter().map(|(cluster, parts)| (cluster, decoded(parts))).collect())
    }

    /// Sends each cluster its query. Returns at least one answer for each cluster.
    ///
    /// # Errors
    /// Fails if too many queries are in flight.
    pub(crate) async fn ask_all_replicas(
        &self,
        queries: Vec<(ClusterId, Ask)>,
    ) -> Result<BTreeMap<ClusterId, Vec<ReplicaAnswer>>, AgentQueryError> {
        let _permit = self.0.questions.try_acquire().map_err(|_| AgentQueryError::Busy)?;
        let (collected, deadline) = (self.collect().await, Instant::now() + ROUND_TIMEOUT);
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
            return vec![Err("its agent is not connected, or is too old to answer".to_owned())];
        }
        parts.into_iter().map(content).collect()
    }

    /// Asks every replica of the agent that is connected to this server. Returns one part for each.
    pub(crate) async fn ask_local_replicas(&self, cluster: ClusterId, ask: &Ask) -> Vec<QueryResponsePart> {
        let connections = self.0.queries().agents(cluster);
        let mut parts = Vec::new();
        // Ask in turn, to use only one of the cluster's open queries.
        for connection in connections.into_iter().take(MAX_REPLICAS) {
            parts.push(match self.ask_connection(connection, ask.clone()) {
                Ok(mut answer) => (timeout(REPLICA_TIMEOUT, answer.next()).await.ok().flatten())
                    .unwrap_or_else(|| Err(Status::deadline_exceeded("its agent does not respond"))),
                Err(error) => Err(Status::unavailable(error.to_string())),
            });
        }
        parts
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

fn decode_routes(kind: answer::Kind) -> Result<RouteAnswer, String> {
    let answer::Kind::Routes(bytes) = kind else {
        return Err("its agent sent a response to another query".to_owned());
    };
    serde_json::from_slice(&bytes).map_err(|_| "this server cannot read its agent's response".to_owned())
}
