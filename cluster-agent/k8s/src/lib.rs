//! The agent's Kubernetes client, with Events, token reviews and leader election.
//!
//! - `client`, `object`, `error_text`: the API client, dynamically typed objects, and the messages for failed
//!   requests.
//! - `kubeconfig`, `token_file`: read the client's credentials.
//! - `leader_election`: holds the cluster's Lease.
//! - `ownership`: decides whether the agent manages an object.
//! - `restore_detection`: detects that the API server may have been restored from a backup.
//! - `event`, `worker_condition`: record Events, and write the status of pods in node mode.
//! - `token_review`: authenticates ServiceAccount tokens.
//!
//! Invariant: only the holder of the Lease writes to the API server, and it stops early enough for its last write to end
//! before the Lease does. Any replica writes what only it hears: Events, its report, and the conditions of workers.

mod client;
mod error_text;
mod event;
pub mod kubeconfig;
pub mod leader_election;
pub mod object;
pub mod ownership;
mod restore_detection;
mod token_file;
mod token_review;
pub mod worker_condition;

pub use error_text::describe_api_error;
pub use error_text::describe_watch_error;
pub use event::AgentEventRecorder;
pub use event::{EventSpec, event, pod_reference, record_event};
pub use object::api_resource;
pub use restore_detection::{RelistReason, RelistSignal, RestoreDetector};
pub use token_review::{TokenReviewClient, TokenReviewError};

pub use client::is_conflict;
pub use client::{
    API_REQUEST_TIMEOUT, ClusterUidError, KubeClientError, Kubernetes, WATCH_TIMEOUT, client, client_from,
    cluster_uid, in_cluster_client,
};
