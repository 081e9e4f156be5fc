//! The agent's Kubernetes client, with Events, token reviews and leader election.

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

pub use error_text::why;
pub use error_text::why_unwatched;
pub use event::Bell;
pub use event::{Said, about_pod, event, tell};
pub use restore_detection::{Break, History, Restored};
pub use token_review::Reviews;

pub use client::is_overtaken;
pub use client::{ClientError, Kubernetes, REQUEST, UidError, WATCH, client, cluster_uid};
