//! The summary and diagnostics connection of one agent replica.

use super::SummaryService;
use sealane_core::diagnostics::summary::ClusterHealthSummary;
use sealane_core::identity::ClusterId;
use sealane_core::time::Revision;
use sealane_diagnostics::problem::{RefusalReason, RefusedClient};
use sealane_proto::Wire;
use sealane_proto::summary::v1 as pb;
use std::time::Instant;
use tokio::sync::mpsc;

/// Handles the summaries and queries of one agent connection. Dropping it marks the connection as ended.
#[derive(Debug)]
pub(crate) struct AgentConnection {
    summaries: SummaryService,
    cluster: ClusterId,
    number: u64,
    asks: Option<mpsc::Receiver<pb::Ask>>,
    warned: bool,
}

impl SummaryService {
    /// Registers an agent connection. `answers` says whether the agent supports queries.
    pub(crate) fn connected(&self, cluster: ClusterId, answers: bool) -> AgentConnection {
        let number = self.next_connection();
        let asks = answers.then(|| self.0.queries().connected((cluster, number)));
        AgentConnection { summaries: self.clone(), cluster, number, asks, warned: false }
    }
}

impl AgentConnection {
    /// Waits for the next query to send to the agent.
    pub(crate) async fn next_query(&mut self) -> pb::Ask {
        if let Some(asks) = &mut self.asks
            && let Some(ask) = asks.recv().await
        {
            return ask;
        }
        std::future::pending().await
    }

    /// Stores the agent's summary. An invalid one is ignored, because the view does not depend on it.
    pub(crate) fn on_summary(&mut self, summary: pb::Summary) {
        match ClusterHealthSummary::from_wire(summary) {
            Ok(summary) => self.summaries.put(self.cluster, self.number, summary),
            Err(error) => {
                if !std::mem::replace(&mut self.warned, true) {
                    tracing::warn!(cluster = %self.cluster, %error, "ignored an agent's summary of its cluster");
                }
                let machine = self.summaries.0.parts.replica.state();
                if let Some(cluster) = machine.1.state.clusters.get(&self.cluster) {
                    let (client, message) = (
                        RefusedClient::Agent(cluster.name.clone()),
                        format!("its summary is invalid: {error}"),
                    );
                    self.summaries.record_refusal(client, RefusalReason::InvalidReport, &message);
                }
            }
        }
    }

    /// Records that the view was sent up to this revision.
    pub(crate) fn on_view_sent(&self, revision: Revision) {
        self.summaries.0.sent().record(Instant::now(), (self.cluster, self.number), revision);
    }

    /// Routes the agent's response to a query.
    pub(crate) fn on_response(&self, answer: pb::Answer) {
        self.summaries.0.queries().on_response((self.cluster, self.number), answer);
    }
}

impl Drop for AgentConnection {
    fn drop(&mut self) {
        self.summaries.on_disconnect(self.cluster, self.number);
    }
}
