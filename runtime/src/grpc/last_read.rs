//! When the other end of a connection last sent anything.
//!
//! A stream ends in the same way whether its client closed it or stopped answering the server's pings. This tells the two apart.

use crate::guarded_stream::Guard;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

/// When a request's connection last brought bytes. Clones share it.
#[derive(Debug, Clone)]
pub struct Heard(Arc<Mutex<Instant>>);

impl Heard {
    pub(super) fn now() -> Self {
        Heard(Arc::new(Mutex::new(Instant::now())))
    }

    /// For how long nothing has come. A client that runs answers a ping after each [`Limits::keepalive`](crate::acceptor::Limits).
    #[must_use]
    pub fn silence(&self) -> Duration {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }
}

impl Guard for Heard {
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
    use crate::guarded_stream::Guarded;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn silence_counts_from_the_last_bytes() {
        let (heard, (mut client, server)) = (Heard::now(), duplex(64));
        let mut server = Guarded::new(server, heard.clone());
        advance(Duration::from_secs(4)).await;
        client.write_u8(1).await.unwrap();
        server.read_u8().await.unwrap();
        advance(Duration::from_secs(3)).await;
        drop(client);
        server.read_u8().await.unwrap_err();
        assert_eq!(heard.silence(), Duration::from_secs(3));
    }
}
