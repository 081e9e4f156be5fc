//! The `ConfigHistory` service: agents report changes of routes and policies, and servers copy them from each other.

use super::{AuthenticatedAgent, invalid};
use crate::context::ServerContext;
use crate::history::config::ReportContext;
use sealane_core::time::Millis;
use sealane_diagnostics::problem::RefusalReason;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::config_history_server::ConfigHistory;
use sealane_proto::{InvalidMessage, MAX_REPORTED_CHANGES};
use tonic::{Request, Response, Status};

/// Serves [`ConfigHistory`].
#[derive(Debug, Clone)]
pub struct ConfigHistoryService(pub ServerContext);

impl ConfigHistoryService {
    /// A server without a leader may be cut off from the others. Its cursor may be outdated, and its clock wrong.
    fn check_has_leader(&self) -> Result<(), Status> {
        match self.0.replica.status().borrow().leader {
            Some(_) => Ok(()),
            None => Err(Status::unavailable("this server has no leader: retry, or try another server")),
        }
    }

    fn append(
        &self,
        agent: &AuthenticatedAgent,
        report: pb::ReportChangesRequest,
    ) -> Result<(), InvalidMessage> {
        if report.changes.len() > MAX_REPORTED_CHANGES {
            return Err(InvalidMessage::new(
                "changes",
                format!("may have at most {MAX_REPORTED_CHANGES} entries"),
            ));
        }
        let context = ReportContext {
            cluster: &agent.name,
            state: &self.0.state(),
            now: self.0.writer.clock().now(),
            agent_now: Millis(report.now_ms),
        };
        for change in report.changes {
            let mut log = self.0.history.config();
            let previous = log.records(agent.name.as_str()).next_back().cloned();
            log.insert(context.record(change, previous.as_deref())?);
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl ConfigHistory for ConfigHistoryService {
    async fn get_cursor(
        &self,
        request: Request<pb::GetCursorRequest>,
    ) -> Result<Response<pb::GetCursorReply>, Status> {
        let agent = self.0.agent(&request)?;
        self.check_has_leader()?;
        self.0.refresh_config_history().await;
        let cursor =
            self.0.history.config().records(agent.name.as_str()).next_back().map(|last| last.cursor());
        Ok(Response::new(pb::GetCursorReply { cursor }))
    }

    async fn report_changes(
        &self,
        request: Request<pb::ReportChangesRequest>,
    ) -> Result<Response<pb::ReportChangesReply>, Status> {
        let agent = self.0.agent(&request)?;
        self.check_has_leader()?;
        self.append(&agent, request.into_inner()).map_err(|error| {
            self.0.refuse_agent(&agent.name, RefusalReason::InvalidReport, invalid(&error))
        })?;
        Ok(Response::new(pb::ReportChangesReply {}))
    }

    async fn pull_records(
        &self,
        request: Request<pb::PullPosition>,
    ) -> Result<Response<pb::PullRecordsReply>, Status> {
        self.0.server(&request)?;
        let (records, next) = self.0.history.config().pull(request.into_inner());
        let records: Result<_, _> =
            records.iter().map(|record| serde_json::to_string(record.as_ref())).collect();
        let records = records.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(pb::PullRecordsReply { records, next: Some(next) }))
    }
}
