//! Limits, probes, affinity and retries of connections. The crate `sealane_balance` has the load balancer and the endpoint health.

pub(crate) mod address_health;
pub(crate) mod circuit_breaker;
pub(crate) mod client_affinity;
pub(crate) mod hello_limit;
mod preauth_limit;
pub(crate) mod reprobe;
pub(crate) mod retry;

pub(crate) use preauth_limit::{CallerAuth, PreauthLimiter, PreauthPermit};
