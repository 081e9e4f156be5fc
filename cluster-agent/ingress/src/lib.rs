//! Translates Gateway API objects into the configuration of each Gateway's proxies, and into the objects' status.
//!
//! - `inputs`, `output`, `translator`: turn Gateway API objects into each Gateway's configuration and each object's status,
//!   without I/O.
//! - `objects`, `spec`, `parameters`, `label_selector`: parse the objects, with an API server's defaults.
//! - `gateway`, `listener`, `conflicts`, `references`: resolve a Gateway's listeners, ListenerSets, certificates and
//!   grants.
//! - `resolved_route`, `route_cache`, `attachment`: attach routes, and rebuild only the virtual hosts that changed.
//! - `external_auth`: turns the filter `ExternalAuth` into a policy for its rule.
//! - `backend_tls`, `reason`, `features`: BackendTLSPolicies; the reasons of conditions; the supported features.
//!
//! Invariant: no I/O, clock or randomness. A private key is only in the result of the Gateways that may use it.

mod attachment;
mod backend_tls;
mod conflicts;
mod external_auth;
mod features;
mod gateway;
mod gateway_cache;
pub mod inputs;
pub mod label_selector;
mod listener;
pub mod objects;
pub mod output;
mod parameters;
pub mod patch;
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
pub use parameters::PARAMETERS_KEY;
pub use reason::{CONDITION_TYPES, Reason};
pub use translator::Translator;

#[cfg(test)]
mod tests;
