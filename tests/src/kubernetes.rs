//! Code shared by all test control planes, on loopback or in a node: certificates, program arguments and readiness checks.

pub mod arguments;
pub mod ask;
pub mod kubeconfig;
pub(crate) mod pace;
pub mod pki;

/// Makes Kubernetes' programs collect garbage less often, trading memory for CPU.
pub const GARBAGE: (&str, &str) = ("GOGC", "400");
