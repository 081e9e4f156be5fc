//! A caller's HTTP connections to one endpoint, or to one slot of a gateway.

use super::pool::PoolKey;
use sealane_http::ConnectionPool;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

/// Only requests with the same key share a connection.
#[derive(Debug, PartialEq)]
pub(crate) struct RequestPoolKey {
    pub(crate) caller: PoolKey,
    /// The fingerprint of the BackendTLSPolicy, if there is one.
    pub(crate) backend_tls: Option<u64>,
}

/// One endpoint of the request load balancer.
#[derive(Debug, Default)]
pub(crate) struct RequestEndpoint {
    /// The connection pool for each caller and number of slots.
    pools: Mutex<Vec<(RequestPoolKey, u16, Weak<ConnectionPool>)>>,
    pinned: OnceLock<Arc<RequestEndpoint>>,
}

impl RequestEndpoint {
    /// The same endpoint with separate pools, for the calls that a route pins to its cluster. A drain can then close their
    /// connections without resetting the streams of direct callers.
    pub(crate) fn for_pinned_calls(&self) -> Arc<Self> {
        Arc::clone(self.pinned.get_or_init(Arc::default))
    }

    /// The connection pool of a caller. When the number of slots changes, a pod behind the gateway may be terminating. A new
    /// pool then makes new connections, which that pod's sidecar refuses.
    pub(crate) fn pool(&self, key: RequestPoolKey, slots: u16) -> Arc<ConnectionPool> {
        // Ignore poisoning: no update under this lock can be left half done.
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let mut matching = pools.iter().filter(|(other, of, _)| *other == key && *of == slots);
        if let Some(pool) = matching.find_map(|(.., pool)| pool.upgrade()) {
            return pool;
        }
        let pool = Arc::default();
        pools.retain(|(_, of, pool)| *of == slots && pool.strong_count() > 0);
        pools.push((key, slots, Arc::downgrade(&pool)));
        pool
    }
}
