//! Builds the derived Services and EndpointSlices of an import.

pub(crate) mod adopted;
pub mod backends;
pub mod derived;
pub mod instances;
pub mod remote_networks;
pub mod slices;
