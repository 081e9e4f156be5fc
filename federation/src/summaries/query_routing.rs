//! Routes a query to any agent of the federation, through the server that the agent is connected to.

use super::agent_queries::{AgentQueryError, QueryResponsePart, ResponseBudget};
use super::local_cache::AgentConnectionKey;
use super::{CollectedObservations, SummaryService};
use futures::stream::{BoxStream, StreamExt};
use sealane_core::diagnostics::summary::ClusterHealthSummary;
use sealane_core::identity::{ClusterId, ServerId};
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::summary::v1::{Answer, Ask, ask};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// The timeout for an agent's whole answer to a diagnostic query, including the last part.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for another server to accept or reject a forwarded query.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

impl SummaryService {
    /// Sends a query to a cluster's agent, through the server that the agent is connected to. The answer is a stream of
    /// parts. Dropping the stream cancels the query.
    ///
    /// If the agent has several replicas, the query goes to the replica that serves the proxy named in the query.
    ///
    /// # Errors
    /// Fails if too many queries are in flight, or if the agent is not connected to a responding server.
    pub async fn ask(
        &self,
        cluster: ClusterId,
        ask: Ask,
    ) -> Result<ReceiverStream<Result<Answer, Status>>, AgentQueryError> {
        let permit = Arc::clone(&self.0.questions).try_acquire_owned().map_err(|_| AgentQueryError::Busy)?;
        let gathered = self.gathered().await;
        let holders = gathered.holders.get(&cluster).map(Vec::as_slice).unwrap_or_default();
        let mut failed = AgentQueryError::NoAgent;
        for server in
            candidate_servers(holders, target_pod(&ask), self.0.parts.replica.id(), &gathered.collected)
        {
            let request = match server == self.0.parts.replica.id() {
                true => self.ask_local_agent(cluster, ask.clone()).map(|parts| parts.boxed()),
                false => self.ask_via_server(server, cluster, ask.clone()).await,
            };
            match request {
                Ok(parts) => return Ok(relay_answer(parts, ANSWER_TIMEOUT, permit)),
                Err(AgentQueryError::Busy) => failed = AgentQueryError::Busy,
                Err(AgentQueryError::NoAgent) => {}
            }
        }
        Err(failed)
    }

    /// Sends a query to an agent that is connected to this server.
    ///
    /// # Errors
    /// Fails if no such agent is connected, or if it has too many queries in flight.
    pub(crate) fn ask_local_agent(
        &self,
        cluster: ClusterId,
        ask: Ask,
    ) -> Result<ReceiverStream<QueryResponsePart>, AgentQueryError> {
        let to = self.connection_to(cluster, target_pod(&ask)).ok_or(AgentQueryError::NoAgent)?;
        self.ask_connection(to, ask)
    }

    pub(super) fn ask_connection(
        &self,
        to: AgentConnectionKey,
        ask: Ask,
    ) -> Result<ReceiverStream<QueryResponsePart>, AgentQueryError> {
        let (number, parts) = self.0.queries().ask(to, ask)?;
        let question = AgentQueryGuard { summaries: self.clone(), number };
        Ok(relay_answer(ReceiverStream::new(parts).boxed(), ANSWER_TIMEOUT, question))
    }

    async fn ask_via_server(
        &self,
        server: ServerId,
        cluster: ClusterId,
        ask: Ask,
    ) -> Result<BoxStream<'static, QueryResponsePart>, AgentQueryError> {
        let channel = self.0.parts.peers.channel(server).map_err(|_| AgentQueryError::NoAgent)?;
        let request = pb::AskAgent { cluster: cluster.0, ask: Some(ask), all_replicas: false };
        match timeout(FORWARD_TIMEOUT, ServersClient::new(channel).ask(request)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner().boxed()),
            Ok(Err(status)) if status.code() == Code::ResourceExhausted => Err(AgentQueryError::Busy),
            Ok(Err(_)) | Err(_) => Err(AgentQueryError::NoAgent),
        }
    }

    /// Returns the connection of the agent replica that serves this pod's proxy, or else of any replica.
    fn connection_to(&self, cluster: ClusterId, pod: Option<&str>) -> Option<AgentConnectionKey> {
        let agents = self.0.queries().agents(cluster);
        let pieces = self.0.store().summaries(std::time::Instant::now());
        let has = |key: &AgentConnectionKey| {
            pieces.iter().any(|(piece_key, piece)| piece_key == key && has_proxy_of(&piece.summary, pod))
        };
        agents.iter().copied().find(has).or_else(|| agents.last().copied())
    }
}

/// Guards a query sent over a local agent connection. Dropping the guard unregisters the query.
struct AgentQueryGuard {
    summaries: SummaryService,
    number: u64,
}

impl Drop for AgentQueryGuard {
    fn drop(&mut self) {
        self.summaries.0.queries().forget(self.number);
    }
}

/// Returns the pod whose proxy a query targets.
fn target_pod(ask: &Ask) -> Option<&str> {
    let pod = match ask.kind.as_ref()? {
        ask::Kind::Call(call) => &call.proxy,
        ask::Kind::Logs(logs) => &logs.program,
        ask::Kind::Routes(_) | ask::Kind::Tap(_) => return None,
    };
    Some(pod.as_str()).filter(|pod| !pod.is_empty())
}

/// Whether the agent's summary lists a connected proxy for the pod.
fn has_proxy_of(summary: &ClusterHealthSummary, pod: Option<&str>) -> bool {
    pod.is_some_and(|pod| {
        summary.proxies.iter().any(|proxy| proxy.pod == pod && proxy.disconnected_ms.is_none())
    })
}

/// Orders the servers to try: first those whose agent serves the proxy, then those with any agent of the cluster, with this
/// server first in each group. The other servers come last, because an agent may have just connected to one. Unresponsive
/// servers are skipped.
fn candidate_servers(
    holders: &[(ServerId, Arc<ClusterHealthSummary>)],
    pod: Option<&str>,
    me: ServerId,
    collected: &CollectedObservations,
) -> Vec<ServerId> {
    let sort_key = |id: &ServerId| {
        let mut connections = holders.iter().filter(|(server, _)| server == id).peekable();
        let holds = connections.peek().is_some();
        (!connections.any(|(_, summary)| has_proxy_of(summary, pod)), !holds, *id != me, *id)
    };
    let answering = collected.servers.keys().filter(|id| !collected.unresponsive.contains(id));
    let ordered: BTreeSet<_> = answering.map(sort_key).collect();
    ordered.into_iter().map(|(.., id)| id).collect()
}

/// Relays the parts of an answer until the last part arrives, the timeout expires or the requester disconnects.
fn relay_answer(
    mut parts: BoxStream<'static, QueryResponsePart>,
    answer_timeout: Duration,
    guard: impl Send + 'static,
) -> ReceiverStream<QueryResponsePart> {
    let (to, passed) = mpsc::channel(1);
    tokio::spawn(async move {
        let _ends_with_it = guard;
        let mut bounds = ResponseBudget::default();
        let passing = async {
            while let Some(part) = parts.next().await {
                let part = part.and_then(|part| bounds.take(part));
                let more = part.as_ref().is_ok_and(|part| part.more);
                if to.send(part).await.is_err() || !more {
                    return true;
                }
            }
            false
        };
        let ended = tokio::select! {
            () = to.closed() => return,
            ended = timeout(answer_timeout, passing) => ended,
        };
        let why = match ended {
            Ok(true) => return,
            Ok(false) => Status::unavailable("the answer ended early"),
            Err(_) => Status::deadline_exceeded(format!(
                "the answer was not complete within {} s",
                answer_timeout.as_secs()
            )),
        };
        // Send the error with a timeout, so that a requester that has stopped reading cannot block this task.
        let _ = timeout(FORWARD_TIMEOUT, to.send(Err(why))).await;
    });
    ReceiverStream::new(passed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use sealane_core::diagnostics::summary::ProxySummary;
    use sealane_diagnostics::problem::ServerObservation;

    fn with_proxy(pod: &str) -> Arc<ClusterHealthSummary> {
        let proxy = ProxySummary { pod: pod.to_owned(), ..ProxySummary::default() };
        Arc::new(ClusterHealthSummary { proxies: vec![proxy], ..ClusterHealthSummary::default() })
    }

    #[test]
    fn prefers_server_whose_agent_has_the_proxy_and_skips_unresponsive_servers() {
        let servers = (1..=5).map(|id| (ServerId(id), ServerObservation::default())).collect();
        let collected = CollectedObservations {
            servers,
            unresponsive: vec![ServerId(2)],
            ..CollectedObservations::default()
        };
        let holders =
            [(2, "shop/a"), (3, "shop/b"), (5, "shop/a")].map(|(id, pod)| (ServerId(id), with_proxy(pod)));
        let candidates = |pod| {
            candidate_servers(&holders, pod, ServerId(4), &collected)
                .iter()
                .map(|id| id.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(candidates(Some("shop/a")), [5, 3, 4, 1]);
        assert_eq!(candidates(Some("shop/b")), [3, 5, 4, 1]);
        assert_eq!(candidates(None), [3, 5, 4, 1]);
    }

    #[tokio::test]
    async fn answer_ends_at_last_part_and_truncation_is_an_error() {
        let part = |more| Ok(Answer { more, ..Answer::default() });
        let passed = async |parts: Vec<QueryResponsePart>| {
            let all: Vec<QueryResponsePart> =
                relay_answer(stream::iter(parts).boxed(), ANSWER_TIMEOUT, ()).collect().await;
            all.into_iter()
                .map(|part| part.map(|part| part.more).map_err(|status| status.code()))
                .collect::<Vec<_>>()
        };
        assert_eq!(passed(vec![part(true), part(false), part(false)]).await, [Ok(true), Ok(false)]);
        assert_eq!(passed(vec![part(true)]).await, [Ok(true), Err(Code::Unavailable)]);
        let refused = Err(Status::not_found("nobody"));
        assert_eq!(passed(vec![refused, part(false)]).await, [Err(Code::NotFound)]);
    }

    #[tokio::test]
    async fn slow_answer_times_out() {
        let mut parts = relay_answer(stream::pending().boxed(), Duration::ZERO, ());
        assert_eq!(parts.next().await.unwrap().unwrap_err().code(), Code::DeadlineExceeded);
        assert!(parts.next().await.is_none());
    }
}
