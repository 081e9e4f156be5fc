//! Limits the ClientHellos that a gateway has forwarded to one endpoint, and that its proxy has not answered yet.
//!
//! Further attempts wait in the gateway, so hedges and retries cost an overloaded endpoint nothing. Only the gateway can order
//! them by the caller's address: the endpoint sees the gateway's.

use sealane_runtime::acceptor::source;
use sealane_runtime::lifo_semaphore::{LifoPermit, LifoSemaphore};
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// This allows 8,000 new connections a second to an endpoint that answers in 2 ms.
pub(crate) const MAX_UNANSWERED_HELLOS: usize = 16;
/// The kernel of an overloaded endpoint still accepts a TCP connection within this time.
const SLOW_CONNECT_THRESHOLD: Duration = Duration::from_millis(50);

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

/// Releases the permit if the connect is slow. Otherwise attempts at an unreachable endpoint would wait for each other's timeouts.
pub(crate) async fn hold_while_connecting<T, P>(
    permit: P,
    connect: impl Future<Output = T>,
) -> (T, Option<P>) {
    let mut connect = pin!(connect);
    if let Ok(connected) = timeout(SLOW_CONNECT_THRESHOLD, &mut connect).await {
        return (connected, Some(permit));
    }
    drop(permit);
    (connect.await, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_connect_releases_its_permit_early() {
        for (connect_time, holders) in [(SLOW_CONNECT_THRESHOLD / 2, 1), (SLOW_CONNECT_THRESHOLD * 2, 0)] {
            let permit = Arc::new(());
            let observer = Arc::downgrade(&permit);
            let connect = async {
                sleep(connect_time).await;
                observer.strong_count()
            };
            let (during, _kept) = hold_while_connecting(permit, connect).await;
            assert_eq!([during, observer.strong_count()], [holders; 2]);
        }
    }
}
