//! The sinks that write the desired state: to a directory of files, or to the cluster's API server.
//!
//! Both take the objects from [`sealane_agent_model::desired`], and differ in how they shape and write them.

pub mod files;
mod ingress_changes;
pub mod kubernetes;
mod outcome;
pub mod service_cidrs;

pub use outcome::{OutputReport, SinkStatus};
