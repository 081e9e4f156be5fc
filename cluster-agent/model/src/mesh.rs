//! The configuration for calls inside the cluster: each meshed pod's `MeshConfig`, and the `LocalDestination` of each address
//! that its sidecar subscribes to.
//!
//! Everything is computed from the index on demand. Gateways learn of no unexported Service but their policies' authorizers.

pub mod announced;
mod destination;
mod pod_config;
mod subscriptions;

pub use destination::{Caller, authorizer_services, local_destination};
pub(crate) use destination::{ingress_backend, sidecar_routes};
pub use pod_config::mesh_config;
pub use subscriptions::{LocalCallsDelta, LocalCallsState, MAX_SUBSCRIPTIONS};

#[cfg(test)]
mod tests;
