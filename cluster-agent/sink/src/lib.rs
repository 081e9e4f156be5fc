//! The sinks that write the desired state: to a directory of files, or to the cluster's API server.
//!
//! Both sinks take what [`sealane_agent_model::desired`] says and differ in how it is shaped and written.

pub mod files;
pub mod kubernetes;
mod outcome;
pub mod service_cidrs;

pub use outcome::{OutputReport, SinkStatus};
