//! The roles, each the life of a connection read from top to bottom.

pub(crate) mod gateway;
pub(crate) mod sidecar;

#[cfg(test)]
pub(crate) mod tests;
