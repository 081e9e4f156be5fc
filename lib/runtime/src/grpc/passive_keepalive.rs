//! Keepalive for a mostly idle client, which relies on the server's pings.
//!
//! hyper does not count a received ping as activity, so both ends of an idle connection ping, each on a timer of its own. Here
//! any received byte counts. The client sends a probe only if the server's ping is overdue. That also happens with a healthy
//! server, which does not ping a client that keeps sending.

use crate::aligned_timer::sleep_until;
use crate::guarded_stream::ReadGuard;
use http::{HeaderValue, Method, Request, Uri, header};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tower::ServiceExt;

/// tonic cannot send a ping on demand, so the probe is a request. No server implements this method: any answer is enough.
const PROBE_PATH: &str = "/sealane.Keepalive/Probe";

/// A channel with passive keepalive. Keep it while the channel is in use, because it owns the task that sends the probes.
#[derive(Debug)]
pub struct PassiveChannel {
    channel: Channel,
    _prober: JoinSet<()>,
}

impl PassiveChannel {
    pub(super) fn new(channel: Channel, keepalive: PassiveKeepalive) -> Self {
        let mut prober = JoinSet::new();
        prober.spawn(keepalive.send_probes(channel.clone()));
        PassiveChannel { channel, _prober: prober }
    }

    /// The channel for gRPC clients.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }
}

#[derive(Clone)]
pub(super) struct PassiveKeepalive {
    /// How long the server may be silent before it is probed.
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
    pub(super) probe_due: Arc<Notify>,
}

impl PassiveKeepalive {
    async fn send_probes(self, channel: Channel) {
        loop {
            self.probe_due.notified().await;
            let mut probe = Request::new(tonic::body::Body::empty());
            *probe.method_mut() = Method::POST;
            *probe.uri_mut() = Uri::from_static(PROBE_PATH);
            probe.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            // The connection's `SilenceGuard` notices whether an answer arrives.
            let _ = timeout(self.timeout, channel.clone().oneshot(probe)).await;
        }
    }

    async fn wait_for_timeout(self) {
        sleep_until(Instant::now() + self.interval).await;
        self.probe_due.notify_one();
        // Count from now, so that a pause of this process does not shorten the server's time to answer.
        sleep_until(Instant::now() + self.timeout).await;
    }
}

/// A read guard that requests a probe when the server is silent, and fails if it stays silent.
pub(super) struct SilenceGuard {
    keepalive: PassiveKeepalive,
    /// It runs while a read is pending.
    timer: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl SilenceGuard {
    pub(super) fn new(keepalive: PassiveKeepalive) -> Self {
        SilenceGuard { keepalive, timer: None }
    }
}

impl ReadGuard for SilenceGuard {
    fn read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut read = stream.poll_read(cx, into);
        if read.is_pending() {
            let timer = self.timer.get_or_insert_with(|| Box::pin(self.keepalive.clone().wait_for_timeout()));
            ready!(timer.as_mut().poll(cx));
            read = Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "keep-alive timed out")));
        }
        self.timer = None;
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guarded_stream::GuardedStream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test(start_paused = true)]
    async fn only_a_silent_server_is_probed_and_then_dropped() {
        let (probe_due, start) = (Arc::new(Notify::new()), Instant::now());
        let keepalive = PassiveKeepalive {
            interval: Duration::from_secs(6),
            timeout: Duration::from_secs(4),
            probe_due: Arc::clone(&probe_due),
        };
        let (client, mut server) = duplex(64);
        let mut client = GuardedStream::new(client, SilenceGuard::new(keepalive));
        let (mut probed_at, mut received) = (Vec::new(), Vec::new());
        let serve = async {
            for second in [5, 10, 19] {
                sleep_until(start + Duration::from_secs(second)).await;
                server.write_u8(0).await.unwrap();
            }
        };
        let record_probes = async {
            for _ in 0..2 {
                probe_due.notified().await;
                probed_at.push(start.elapsed().as_secs());
            }
        };
        let all = async { tokio::join!(client.read_to_end(&mut received), serve, record_probes).0 };
        let read = timeout(Duration::from_secs(60), all).await.unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!((probed_at, start.elapsed().as_secs()), (vec![16, 25], 29));
    }
}
