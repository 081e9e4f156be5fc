//! The sink's informer cache: the objects observed in the API server, and the reflectors that fill it.

pub mod by_service;
pub(crate) mod condition_counts;
pub mod object;
pub(crate) mod owned_fields;
pub(crate) mod reflector;
