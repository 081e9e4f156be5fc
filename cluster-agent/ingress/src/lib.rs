//! Translates Gateway API objects into the configuration of each Gateway's proxies, and into the objects' status.
//!
//! Invariant: no I/O, clock or randomness. A private key is only in the result of the Gateways that may use it.

mod attachment;
mod backend_tls;
mod conflicts;
mod features;
mod gateway;
mod gateway_cache;
pub mod inputs;
pub mod label_selector;
mod listener;
pub mod objects;
pub mod output;
mod parameters;
mod reason;
mod references;
mod resolved_route;
mod route_cache;
mod spec;
mod translator;

pub use backend_tls::MAX_ANCESTORS;
pub use features::SUPPORTED_FEATURES;
pub use gateway::workload_name;
pub use objects::{IngressObject, IngressObjects};
pub use reason::{CONDITION_TYPES, Reason};
pub use translator::Translator;

#[cfg(test)]
mod tests;
