//! The data that clusters publish: services, endpoints, gateways and trust bundles.

pub mod drain;
pub mod endpoint;
pub mod foreign;
pub mod routing;
pub mod service;
pub mod trust_bundle;
