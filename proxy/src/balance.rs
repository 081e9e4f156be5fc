//! Load balancing of connections: the endpoint picker, endpoint health and retries. Requests have the crate `sealane_balance`.

pub(crate) mod address_health;
pub(crate) mod circuit_breaker;
pub(crate) mod client_affinity;
pub(crate) mod hello_limit;
mod outlier;
pub(crate) mod picker;
mod preauth_limit;
pub(crate) mod reprobe;
pub(crate) mod retry;

pub(crate) use outlier::{EjectionState, EndpointHealth};
pub(crate) use preauth_limit::{CallerAuth, PreauthLimiter, PreauthPermit};
