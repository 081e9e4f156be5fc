//! Code shared by all test control planes, on loopback or in a node: certificates, program arguments and readiness checks.

pub mod arguments;
pub mod kubeconfig;
pub(crate) mod poll_backoff;
pub mod readiness;

pub use sealane_lab::pki;

/// Makes Go programs, such as Kubernetes, Helm and Terraform, collect garbage less often, trading memory for CPU.
pub const GOGC_ENV: (&str, &str) = ("GOGC", "400");
