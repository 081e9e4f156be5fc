//! The connection of one replica of an agent.

use super::Summaries;
use sealane_core::diagnostics::summary::Summary;
use sealane_core::identity::ClusterId;
use sealane_core::time::Revision;
use sealane_proto::Wire;
use sealane_proto::summary::v1 as pb;
use std::time::Instant;
use tokio::sync::mpsc;

/// What an agent says over one connection, and what it is asked. When this is dropped the connection has ended.
#[derive(Debug)]
pub(crate) struct Connection {
    summaries: Summaries,
    cluster: ClusterId,
    number: u64,
    asks: Option<mpsc::Receiver<pb::Ask>>,
    complained: bool,
}

impl Summaries {
    /// An agent connected. `answers` says whether it takes questions.
    pub(crate) fn connected(&self, cluster: ClusterId, answers: bool) -> Connection {
        let number = self.next_connection();
        let asks = answers.then(|| self.0.asking().connected((cluster, number)));
        Connection { summaries: self.clone(), cluster, number, asks, complained: false }
    }
}

impl Connection {
    /// The next question to the agent.
    pub(crate) async fn asked(&mut self) -> pb::Ask {
        if let Some(asks) = &mut self.asks
            && let Some(ask) = asks.recv().await
        {
            return ask;
        }
        std::future::pending().await
    }

    /// The agent sums up its cluster. What can not be read changes nothing: the cluster's view does not depend on it.
    pub(crate) fn says(&mut self, summary: pb::Summary) {
        match Summary::from_wire(summary) {
            Ok(summary) => self.summaries.put(self.cluster, self.number, summary),
            Err(error) if !self.complained => {
                self.complained = true;
                tracing::warn!(cluster = %self.cluster, %error, "ignored an agent's summary of its cluster");
            }
            Err(_) => {}
        }
    }

    /// The agent was sent its view up to this revision.
    pub(crate) fn sent(&self, revision: Revision) {
        self.summaries.0.sent().put(Instant::now(), (self.cluster, self.number), revision);
    }

    /// The agent answers a question.
    pub(crate) fn answers(&self, answer: pb::Answer) {
        self.summaries.0.asking().answered((self.cluster, self.number), answer);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.summaries.gone(self.cluster, self.number);
    }
}
