//! The agent's two streams to the store: its catalog upwards, its view downwards. It only ever dials out.
//!
//! Each stream is one loop: connect to any server, go on until something ends it, say so, wait, begin again.

mod access_report;
mod catalog_diff;
mod catalog_session;
mod catalog_status;
mod catalog_stream;
pub mod diagnostics;
pub mod replica_reports;
mod service_problems;
mod view_persist;
mod view_stream;

pub use access_report::{AccessLines, AccessLoop, keep_telling_access};
pub use catalog_diff::Upward;
pub use catalog_status::{Answers, CatalogStream, SessionReport};
pub use catalog_stream::{ExportLoop, keep_exporting};
pub use service_problems::Troubles;
pub use view_persist::{OnDisk, persist};
pub use view_stream::{ViewReport, ViewStream, WatchLoop, keep_watching};

use sealane_agent_identity::federation_client::Store;
use sealane_agent_identity::removal::is_removal;
use sealane_agent_model::timestamp::rfc3339;
use sealane_core::time::Millis;
use sealane_runtime::grpc::ChannelError;
use std::time::Duration;

/// The shortest bound of a wait between tries.
const FIRST: Duration = Duration::from_millis(100);
/// The longest wait between tries.
const MOST: Duration = Duration::from_secs(5);
/// How long a server may take to answer the first message of a stream.
const OPENING: Duration = Duration::from_secs(5);
/// The largest message that is taken from a server. One delta has 256 KiB or one large item.
const MAX_MESSAGE: usize = 16 * 1024 * 1024;
/// The life of a lease: after being shut out by another instance we stay away for this long.
const TTL: Duration = Duration::from_secs(5);

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The store ended it or could not be reached.
    #[error("{}", sealane_runtime::error_text::causes(&**.0))]
    Call(Box<tonic::Status>),
    /// No server takes the agent's certificate any more.
    #[error("the certificate of this cluster's agent expired on {}", rfc3339(*.0))]
    Expired(Millis),
    /// The known servers' addresses are unusable.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// Another instance of this cluster's agent shut us out.
    #[error("{0}")]
    Fenced(String),
    /// Another instance of this cluster's agent holds the session.
    #[error("{0}")]
    Held(String),
    /// The member of this name is another Kubernetes cluster.
    #[error("{0}")]
    OtherCluster(String),
    /// The store does not know this cluster any more.
    #[error("{said}")]
    Removed {
        /// What it said.
        said: String,
        /// Its goodbye, as it came; empty where it said none.
        goodbye: Vec<u8>,
    },
    /// The view was refused.
    #[error(transparent)]
    View(#[from] sealane_agent_model::view::ViewError),
    /// A message is not a domain value.
    #[error(transparent)]
    Invalid(#[from] sealane_proto::Invalid),
    /// The server broke the protocol.
    #[error("the server broke the protocol: {0}")]
    Protocol(String),
    /// The server went silent.
    #[error("the server has not answered for {0:?}")]
    Silent(Duration),
    /// The server ended the stream in order.
    #[error("the server ended the stream")]
    Ended,
    /// No random bytes for a session id.
    #[error(transparent)]
    Random(#[from] sealane_trust::RandomError),
}

impl From<tonic::Status> for StreamError {
    fn from(status: tonic::Status) -> Self {
        // The store says so in these words: at the opening, and to a session that another one replaced.
        match (status.code(), status.message().split_once(": ")) {
            (tonic::Code::FailedPrecondition, Some(("held", by))) => StreamError::Held(by.to_owned()),
            (tonic::Code::FailedPrecondition, Some(("fenced", by))) => StreamError::Fenced(by.to_owned()),
            (tonic::Code::FailedPrecondition, Some(("other-cluster", said))) => {
                StreamError::OtherCluster(said.to_owned())
            }
            (tonic::Code::PermissionDenied, _) if is_removal(status.message()) => {
                StreamError::Removed { said: status.message().to_owned(), goodbye: status.details().to_vec() }
            }
            _ => StreamError::Call(Box::new(status)),
        }
    }
}

impl StreamError {
    /// The same, but for an agent whose certificate has expired: servers end its connections without a word.
    fn of(self, store: &Store) -> Self {
        match (self, store.expired()) {
            (StreamError::Call(_) | StreamError::Silent(_) | StreamError::Ended, Some(end)) => {
                StreamError::Expired(end)
            }
            (error, _) => error,
        }
    }
}

#[cfg(test)]
mod tests;
