//! The client of the agent: configuration discovery, lane probes and diagnostic queries.

pub(crate) mod discovery;
pub(crate) mod lane_probe;
pub(crate) mod queries;
