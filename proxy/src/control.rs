//! The proxy's client for its agent: configuration discovery, probes of other clusters, and diagnostic queries.

pub(crate) mod discovery;
mod import_lookups;
pub(crate) mod initial_sync;
pub(crate) mod lane_probe;
pub(crate) mod queries;
mod subscriptions;
