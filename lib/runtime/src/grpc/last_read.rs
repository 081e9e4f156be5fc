//! Tracks when a connection last received bytes.
//!
//! A gRPC stream ends the same way whether the client closed it or stopped answering pings. The time since the last received
//! byte distinguishes the two.

use crate::guarded_stream::ReadGuard;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

/// When a request's connection last received bytes. Clones share the value.
#[derive(Debug, Clone)]
pub struct LastReadTime(Arc<Mutex<Instant>>);

impl LastReadTime {
    pub(super) fn now() -> Self {
        LastReadTime(Arc::new(Mutex::new(Instant::now())))
    }

    /// The time since the last received byte. A live client answers a ping every
    /// [`AcceptorLimits::keepalive`](crate::acceptor::AcceptorLimits).
    #[must_use]
    pub fn idle_time(&self) -> Duration {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }
}

impl ReadGuard for LastReadTime {
    fn read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = stream.poll_read(cx, into);
        if into.filled().len() > before {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guarded_stream::GuardedStream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn idle_time_counts_from_the_last_read() {
        let (last_read, (mut client, server)) = (LastReadTime::now(), duplex(64));
        let mut server = GuardedStream::new(server, last_read.clone());
        advance(Duration::from_secs(4)).await;
        client.write_u8(1).await.unwrap();
        server.read_u8().await.unwrap();
        advance(Duration::from_secs(3)).await;
        drop(client);
        server.read_u8().await.unwrap_err();
        assert_eq!(last_read.idle_time(), Duration::from_secs(3));
    }
}
