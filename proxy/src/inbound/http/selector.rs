//! The endpoint selection of an inbound request: every attempt goes to the local application.

use super::upstream::AppConnector;
use sealane_http::{
    AttemptFailure, ConnectFuture, ConnectionPool, EndpointSelector, ProxyError, ProxyErrorKind, RequestEvent,
};
use std::sync::Arc;

/// The most attempts of a request. There is only one endpoint, so a retry helps only if a pooled connection was closing.
const MAX_ATTEMPTS: usize = 3;

pub(super) struct AppSelector<'a> {
    connector: &'a Arc<AppConnector>,
    pool: &'a Arc<ConnectionPool>,
    attempts: usize,
    /// Why the application refused the last attempt.
    refusal: Option<ProxyError>,
}

impl<'a> AppSelector<'a> {
    pub(super) fn new(connector: &'a Arc<AppConnector>, pool: &'a Arc<ConnectionPool>) -> Self {
        AppSelector { connector, pool, attempts: 0, refusal: None }
    }
}

impl EndpointSelector for AppSelector<'_> {
    type Endpoint = ();

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, ()), ProxyError> {
        self.attempts += 1;
        if self.attempts > MAX_ATTEMPTS {
            let exhausted =
                || ProxyError::new(ProxyErrorKind::Unavailable, "the application refused every attempt");
            return Err(self.refusal.take().unwrap_or_else(exhausted));
        }
        Ok((Arc::clone(self.pool), ()))
    }

    fn connect(&self, (): &()) -> ConnectFuture {
        Box::pin(Arc::clone(self.connector).connect())
    }

    fn repeats_idempotent_http2(&self) -> bool {
        false
    }

    fn observe(&mut self, event: RequestEvent<'_>) {
        if let RequestEvent::Failed(AttemptFailure::Refused(error)) = event {
            self.refusal = Some(error.clone());
        }
    }
}
