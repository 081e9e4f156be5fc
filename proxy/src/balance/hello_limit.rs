//! Limits the ClientHellos that a gateway has forwarded to one endpoint, and that its proxy has not answered yet.
//!
//! Further attempts wait in the gateway, so hedges and retries cost an overloaded endpoint nothing. Only the gateway can order
//! them by the caller's address: the endpoint sees the gateway's.

use sealane_runtime::acceptor::source;
use sealane_runtime::lifo_semaphore::{LifoPermit, LifoSemaphore};
use std::net::IpAddr;

/// This allows 8,000 new connections a second to an endpoint that answers in 2 ms.
pub(crate) const MAX_UNANSWERED_HELLOS: usize = 16;

/// The limiter of one application port. A proxy answers only once its application accepts, so each port needs its own.
#[derive(Debug)]
pub(crate) struct ClientHelloLimiter(LifoSemaphore);

impl Default for ClientHelloLimiter {
    fn default() -> Self {
        ClientHelloLimiter(LifoSemaphore::new(MAX_UNANSWERED_HELLOS))
    }
}

impl ClientHelloLimiter {
    /// Waits for a permit to forward this caller's ClientHello.
    pub(crate) async fn acquire(&self, caller: IpAddr) -> LifoPermit {
        self.0.acquire(source(caller)).await
    }
}
