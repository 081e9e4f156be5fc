//! The gRPC services for agents, administrators and other servers, on one port.
//!
//! Invariant: a handler first authenticates the caller, from the connection's certificate and the state. Only Enroll.Join
//! and Enroll.Readmit are open to unauthenticated peers. Handlers hold no state except the counters of their limits.

mod admin;
mod auth;
mod catalog;
mod checkpoints;
mod config_history;
mod discovery;
mod enroll;
mod export;
mod importer_coverage;
mod leader_timeout;
mod peer;
mod root_distribution;
mod servers;
mod stream_limit;

pub use admin::AdminService;
pub use auth::{AuthenticatedAgent, is_member_server};
pub use catalog::CatalogService;
pub use config_history::ConfigHistoryService;
pub use discovery::DiscoveryService;
pub use enroll::EnrollService;
pub use peer::PeerService;
pub use servers::ServersService;

use crate::context::ServerContext;
use sealane_core::command::{OWNERSHIP_VERSION, ROUTES_VERSION};
use sealane_core::name::ClusterName;
use sealane_core::reply::{Refusal, RefusalCode};
use sealane_diagnostics::problem::{RefusalReason, RefusedClient};
use sealane_proto::federation::v1::Hello;
use sealane_proto::{InvalidMessage, hello};
use tonic::Status;

/// The maximum size of a gRPC request. It fits a 1 MiB command with its enclosing message, or the digests of a whole
/// catalog.
pub const MAX_REQUEST_BYTES: usize = 4 << 20;

impl ServerContext {
    /// Fails while this server's disk is full, so that agents move to another server. A server with a full disk can neither
    /// write nor replicate.
    pub(crate) fn check_disk_space(&self) -> Result<(), Status> {
        let status = self.replica.status();
        let raft = status.borrow();
        if raft.disk_full.is_some() && raft.voters.len() > 1 {
            return Err(Status::unavailable("the disk of this server is full: use another server"));
        }
        Ok(())
    }

    /// Records for `sealane status` that an agent gets this error, and returns it.
    fn refuse_agent(&self, cluster: &ClusterName, reason: RefusalReason, status: Status) -> Status {
        self.summaries.record_refusal(RefusedClient::Agent(cluster.clone()), reason, status.message());
        status
    }

    /// Validates a client's hello and returns this server's.
    pub(crate) fn negotiate_hello(&self, theirs: Option<&Hello>) -> Result<Hello, Status> {
        let theirs = theirs.ok_or_else(|| Status::invalid_argument("hello: is missing"))?;
        let mut ours = hello::hello(Some(self.federation));
        ours.features.extend(
            [hello::FEATURE_SUMMARIES, hello::FEATURE_DRAINING_GATEWAYS, hello::FEATURE_REQUESTS]
                .map(str::to_owned),
        );
        // Do not offer long cluster names until every server supports them: older servers cannot decode them.
        if !self.supports_long_names() {
            ours.features.retain(|feature| feature != hello::FEATURE_LONG_NAMES);
        }
        ours.features.extend(self.supports(ROUTES_VERSION).then(|| hello::FEATURE_ROUTES.to_owned()));
        ours.features.extend(self.supports(OWNERSHIP_VERSION).then(|| hello::FEATURE_OWNERSHIP.to_owned()));
        ours.features
            .extend(self.supports_session_resume().then(|| hello::FEATURE_SESSION_RESUME.to_owned()));
        hello::negotiate(&ours, theirs).map_err(|e| Status::failed_precondition(e.to_string()))?;
        match hello::federation(theirs).map_err(|e| invalid(&e))? {
            Some(pinned) if pinned != self.federation => Err(Status::failed_precondition(format!(
                "this server belongs to the federation {}, but the client belongs to {pinned}",
                self.federation
            ))),
            _ => Ok(ours),
        }
    }
}

pub(crate) fn invalid(error: &InvalidMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

pub(crate) fn refused(refusal: &Refusal) -> Status {
    let message = refusal.message.clone();
    match refusal.code {
        RefusalCode::NotFound => Status::not_found(message),
        RefusalCode::Exists => Status::already_exists(message),
        RefusalCode::Forbidden => Status::permission_denied(message),
        RefusalCode::Expired | RefusalCode::Consumed | RefusalCode::Forgotten => {
            Status::failed_precondition(message)
        }
        RefusalCode::Invalid => Status::invalid_argument(message),
    }
}

/// The error for a state machine reply that does not match the request. That is a bug, but not a fatal one.
pub(crate) fn unexpected() -> Status {
    Status::internal(
        "the store's reply does not match the request: this is a bug in Sealane, please report it",
    )
}
