//! Finds out whether a client that has sent its FIN has left, or has half-closed and still waits.
//!
//! Both look the same until the client's kernel answers response bytes or a TCP keepalive with a reset. After a FIN, reads do
//! not show that reset. An empty write does, and sends nothing.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Sleep, sleep};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The timer of the next probe. The first poll starts it.
#[derive(Default)]
pub(super) struct ClientProbe(Option<Pin<Box<Sleep>>>);

impl ClientProbe {
    /// Ready when the client can no longer receive a response.
    pub(super) fn poll_gone(
        &mut self,
        client: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep(PROBE_INTERVAL)));
        loop {
            ready!(timer.as_mut().poll(cx));
            if ready!(Pin::new(&mut *client).poll_write(cx, &[])).is_err() {
                return Poll::Ready(());
            }
            timer.as_mut().reset(Instant::now() + PROBE_INTERVAL);
        }
    }
}
