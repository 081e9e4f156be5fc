//! Connection handling for each role, in the order of its stages.

pub(crate) mod gateway;
pub(crate) mod ingress;
pub(crate) mod sidecar;

#[cfg(test)]
pub(crate) mod tests;
