//! Routes a query to any agent of the federation, through the server that the agent is connected to.

use super::agent_queries::{AskError, Bounds, Part};
use super::local_cache::Key;
use super::{Collected, Summaries};
use futures::stream::{BoxStream, StreamExt};
use sealane_core::diagnostics::summary::Summary;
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

/// The timeout for a whole answer, including its last part.
const PATIENCE: Duration = Duration::from_secs(60);
/// The timeout for another server to accept or reject a forwarded query.
const PASSED: Duration = Duration::from_secs(2);

impl Summaries {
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
    ) -> Result<ReceiverStream<Result<Answer, Status>>, AskError> {
        let turn = Arc::clone(&self.0.questions).try_acquire_owned().map_err(|_| AskError::Busy)?;
        let gathered = self.gathered().await;
        let holders = gathered.holders.get(&cluster).map(Vec::as_slice).unwrap_or_default();
        let mut failed = AskError::NoAgent;
        for server in order(holders, pod(&ask), self.0.parts.replica.id(), &gathered.collected) {
            let asked = match server == self.0.parts.replica.id() {
                true => self.ask_here(cluster, ask.clone()).map(|parts| parts.boxed()),
                false => self.ask_at(server, cluster, ask.clone()).await,
            };
            match asked {
                Ok(parts) => return Ok(pass_on(parts, PATIENCE, turn)),
                Err(AskError::Busy) => failed = AskError::Busy,
                Err(AskError::NoAgent) => {}
            }
        }
        Err(failed)
    }

    /// Sends a query to an agent that is connected to this server.
    ///
    /// # Errors
    /// Fails if no such agent is connected, or if it has too many queries in flight.
    pub(crate) fn ask_here(&self, cluster: ClusterId, ask: Ask) -> Result<ReceiverStream<Part>, AskError> {
        let to = self.connection_to(cluster, pod(&ask)).ok_or(AskError::NoAgent)?;
        let (number, parts) = self.0.asking().ask(to, ask)?;
        let question = Question { summaries: self.clone(), number };
        Ok(pass_on(ReceiverStream::new(parts).boxed(), PATIENCE, question))
    }

    async fn ask_at(
        &self,
        server: ServerId,
        cluster: ClusterId,
        ask: Ask,
    ) -> Result<BoxStream<'static, Part>, AskError> {
        let channel = self.0.parts.peers.channel(server).map_err(|_| AskError::NoAgent)?;
        let request = pb::AskAgent { cluster: cluster.0, ask: Some(ask) };
        match timeout(PASSED, ServersClient::new(channel).ask(request)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner().boxed()),
            Ok(Err(status)) if status.code() == Code::ResourceExhausted => Err(AskError::Busy),
            Ok(Err(_)) | Err(_) => Err(AskError::NoAgent),
        }
    }

    /// Returns the connection of the agent replica that serves this pod's proxy, or else of any replica.
    fn connection_to(&self, cluster: ClusterId, pod: Option<&str>) -> Option<Key> {
        let agents = self.0.asking().agents(cluster);
        let pieces = self.0.book().pieces(std::time::Instant::now());
        let has = |key: &Key| pieces.iter().any(|(known, piece)| known == key && names(&piece.summary, pod));
        agents.iter().copied().find(has).or_else(|| agents.last().copied())
    }
}

/// Guards a query sent over a local agent connection. Dropping the guard unregisters the query.
struct Question {
    summaries: Summaries,
    number: u64,
}

impl Drop for Question {
    fn drop(&mut self) {
        self.summaries.0.asking().forget(self.number);
    }
}

/// Returns the pod whose proxy a query targets.
fn pod(ask: &Ask) -> Option<&str> {
    let pod = match ask.kind.as_ref()? {
        ask::Kind::Call(call) => &call.proxy,
        ask::Kind::Logs(logs) => &logs.program,
    };
    Some(pod.as_str()).filter(|pod| !pod.is_empty())
}

/// Whether the agent's summary lists a connected proxy for the pod.
fn names(summary: &Summary, pod: Option<&str>) -> bool {
    pod.is_some_and(|pod| summary.proxies.iter().any(|proxy| proxy.pod == pod && proxy.lost_ms.is_none()))
}

/// Orders the servers to try: first those whose agent serves the proxy, then those with any agent of the cluster, with this
/// server first in each group. The other servers come last, because an agent may have just connected to one. Unresponsive
/// servers are skipped.
fn order(
    holders: &[(ServerId, Arc<Summary>)],
    pod: Option<&str>,
    me: ServerId,
    collected: &Collected,
) -> Vec<ServerId> {
    let place = |id: &ServerId| {
        let mut held = holders.iter().filter(|(server, _)| server == id).peekable();
        let holds = held.peek().is_some();
        (!held.any(|(_, summary)| names(summary, pod)), !holds, *id != me, *id)
    };
    let answering = collected.servers.keys().filter(|id| !collected.silent.contains(id));
    let ordered: BTreeSet<_> = answering.map(place).collect();
    ordered.into_iter().map(|(.., id)| id).collect()
}

/// Relays the parts of an answer until the last part arrives, the timeout expires or the requester disconnects.
fn pass_on(
    mut parts: BoxStream<'static, Part>,
    patience: Duration,
    lasts: impl Send + 'static,
) -> ReceiverStream<Part> {
    let (to, passed) = mpsc::channel(1);
    tokio::spawn(async move {
        let _ends_with_it = lasts;
        let mut bounds = Bounds::default();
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
            ended = timeout(patience, passing) => ended,
        };
        let why = match ended {
            Ok(true) => return,
            Ok(false) => Status::unavailable("the answer ended early"),
            Err(_) => Status::deadline_exceeded(format!(
                "the answer was not complete within {} s",
                patience.as_secs()
            )),
        };
        // A requester that has stopped reading does not get the error.
        let _ = timeout(PASSED, to.send(Err(why))).await;
    });
    ReceiverStream::new(passed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use sealane_core::diagnostics::problem::Server;
    use sealane_core::diagnostics::summary::{Proxy, ProxyRole};
    use sealane_core::time::{Millis, Revision};

    fn with_proxy(pod: &str) -> Arc<Summary> {
        let proxy = Proxy {
            role: ProxyRole::Sidecar,
            pod: pod.to_owned(),
            version: String::new(),
            lost_ms: None,
            revision: Revision::default(),
            behind: false,
            not_after: Millis(0),
            error: String::new(),
        };
        Arc::new(Summary { proxies: vec![proxy], ..Summary::default() })
    }

    #[test]
    fn the_server_is_asked_first_whose_agent_has_the_proxy_and_a_silent_one_never() {
        let servers = (1..=5).map(|id| (ServerId(id), Server::default())).collect();
        let collected = Collected { servers, silent: vec![ServerId(2)], ..Collected::default() };
        let holders =
            [(2, "shop/a"), (3, "shop/b"), (5, "shop/a")].map(|(id, pod)| (ServerId(id), with_proxy(pod)));
        let asked =
            |pod| order(&holders, pod, ServerId(4), &collected).iter().map(|id| id.0).collect::<Vec<_>>();
        assert_eq!(asked(Some("shop/a")), [5, 3, 4, 1]);
        assert_eq!(asked(Some("shop/b")), [3, 5, 4, 1]);
        assert_eq!(asked(None), [3, 5, 4, 1]);
    }

    #[tokio::test]
    async fn an_answer_ends_with_its_last_part_and_one_that_breaks_off_says_so() {
        let part = |more| Ok(Answer { more, ..Answer::default() });
        let passed = async |parts: Vec<Part>| {
            let all: Vec<Part> = pass_on(stream::iter(parts).boxed(), PATIENCE, ()).collect().await;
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
    async fn who_does_not_answer_in_time_is_not_waited_for() {
        let mut parts = pass_on(stream::pending().boxed(), Duration::ZERO, ());
        assert_eq!(parts.next().await.unwrap().unwrap_err().code(), Code::DeadlineExceeded);
        assert!(parts.next().await.is_none());
    }
}
