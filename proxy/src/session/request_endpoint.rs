//! What a caller keeps for one endpoint that it sends HTTP requests to: its load, its ejection state and its connections.
//!
//! Behind a gateway, each slot is such an endpoint. So one bad pod ejects no other pod behind that gateway.

use super::pool::PoolKey;
use crate::balance::EndpointHealth;
use crate::balance::peak_ewma::EndpointLoad;
use sealane_http::ConnectionPool;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// One endpoint of the request load balancer.
#[derive(Debug)]
pub(crate) struct RequestEndpoint {
    load: Mutex<EndpointLoad>,
    /// The ejection state from failed requests. Failed connects count against the endpoint's candidate instead.
    pub(crate) health: EndpointHealth,
    /// The connection pool for each caller and number of slots.
    pools: Mutex<Vec<(PoolKey, u16, Weak<ConnectionPool>)>>,
}

impl RequestEndpoint {
    /// Creates an endpoint, which begins its slow start.
    pub(super) fn new() -> Arc<Self> {
        let load = Mutex::new(EndpointLoad::new(now_ms()));
        Arc::new(RequestEndpoint { load, health: EndpointHealth::default(), pools: Mutex::default() })
    }

    /// The endpoint's load.
    pub(crate) fn load(&self) -> MutexGuard<'_, EndpointLoad> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.load.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The connection pool of a caller. When the number of slots changes, a pod behind the gateway may be terminating. A new
    /// pool then makes new connections, which that pod's sidecar refuses.
    pub(crate) fn pool(&self, key: PoolKey, slots: u16) -> Arc<ConnectionPool> {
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
