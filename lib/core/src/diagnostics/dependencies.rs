//! Which services connect to which on ports without HTTP, such as a database's. Request edges have the other dependencies.

use crate::name::ServiceKey;

/// The most dependencies in one summary.
pub const MAX_CONNECTION_DEPENDENCIES: usize = 500;

/// The pods of one service used connections to another in the last minute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionDependency {
    /// A service for which the calling pods got requests.
    pub caller: ServiceKey,
    /// The called service.
    pub service: ServiceKey,
    /// The number of failed connections.
    pub failures: u64,
}
