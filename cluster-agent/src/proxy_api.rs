//! The gRPC API that the cluster's proxies connect to: the listener, the configuration stream and the registry of connected
//! proxies.

pub(crate) mod applied_routes;
pub mod cluster_addresses;
pub mod config_service;
mod diagnostics;
pub mod health_advice;
pub(crate) mod listener;
pub mod local_calls;
pub mod registry;
