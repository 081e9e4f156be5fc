//! The TLS stream of a session, as the HTTP/2 library reads and writes it.
//!
//! It keeps what that library forgets: by which alert the far end refused us, and whether anybody is still there. Its end is
//! orderly: who closes first waits a moment for the other, so that nothing between them sees a broken connection.

use super::batch::Batch;
use super::frames::Frames;
use super::pace::Pace;
use crate::alive::{self, Watch};
use crate::balance::now_ms;
use crate::low_water::make_room;
use crate::on_call::on_call;
use crate::tls::alert_of;
use crate::wire::{Far, PLAIN};
use rustls::AlertDescription;
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep};

/// Below so much that waits in the kernel to be sent, in bytes, it takes more: one segment, which holds a frame of ours.
/// More would only stand before the next stream's. It costs a bulk transfer one wake-up for each such segment.
const UNSENT: u32 = 16 * 1024;
/// What the socket takes although nobody reads it, in bytes. While a ping or its answer is due, the HTTP/2 library reads nothing until it
/// has written its last frame. If both ends did so with full sockets, they would wait for each other. This is more than the sender
/// can have before the end of that frame. It is not enough if both ends had fallen far behind with reading already.
const UNREAD: i32 = 512 * 1024;
/// So much is read at a time, and then the streams' tasks have their turn.
const TURN: usize = PLAIN;
/// The same in frames: until the tasks take them, the HTTP/2 library keeps each by itself. After a lost packet, many come at once.
pub(super) const FRAMES: usize = 128;
/// How long the far end may take to close. It does so when it has heard everything, which a slow network may delay. If the socket
/// were gone by then, the far end's next word would break the connection, with all that is still on its way.
const FAREWELL: Duration = Duration::from_secs(10);
/// After so long without a word of it the far end may be gone.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);

/// What became known of a session's connection.
#[derive(Debug, Default)]
pub(crate) struct Told {
    alert: OnceLock<AlertDescription>,
    /// When something came last, in milliseconds.
    heard: AtomicU64,
    /// How quickly it carries.
    pub(crate) pace: Pace,
}

impl Told {
    /// Whether nothing has come for a while.
    pub(crate) fn is_silent(&self) -> bool {
        let since = now_ms().saturating_sub(self.heard.load(Ordering::Relaxed));
        Duration::from_millis(since) >= SILENCE
    }

    fn came(&self) {
        self.heard.store(now_ms(), Ordering::Relaxed);
    }

    /// The alert by which the far end ended it, as the TLS library says it.
    pub(crate) fn refusal(&self) -> Option<io::Error> {
        let alert = rustls::Error::AlertReceived(*self.alert.get()?);
        Some(io::Error::new(io::ErrorKind::InvalidData, alert))
    }

    fn hear(&self, error: &io::Error) {
        if let Some(alert) = alert_of(error) {
            // The first says why.
            let _ = self.alert.set(alert);
        }
    }
}

/// A TLS stream under HTTP/2.
pub(crate) struct Carrier<S> {
    stream: S,
    batch: Batch,
    told: Arc<Told>,
    watch: Pin<Box<Watch>>,
    /// Written and read so far.
    moved: (u64, u64),
    /// Read since others had their turn.
    in_turn: usize,
    frames: Frames,
    /// How many more may begin in this turn.
    allowed: usize,
    /// Others have their turn now.
    pause: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    parting: Option<Pin<Box<Sleep>>>,
}

impl<S: Far> Carrier<S> {
    /// Of a connection whose handshake is done, and whose far end begins with these frames.
    pub(crate) fn new(stream: S, frames: Frames, told: Arc<Told>) -> Self {
        if let Some(socket) = stream.descriptor() {
            // Without it streams wait longer for each other, and that is all.
            let _ = SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT);
            // Without it the session may stall, and then ends because a ping gets no answer.
            let _ = make_room(&socket, UNREAD);
        }
        told.came();
        let watch = Box::pin(Watch::new());
        Carrier {
            stream,
            batch: Batch::default(),
            told,
            watch,
            moved: (0, 0),
            in_turn: 0,
            frames,
            allowed: FRAMES,
            pause: None,
            parting: None,
        }
    }

    /// Ends a turn, and waits until the tasks that it woke had theirs. The library may ask again before this task has paused.
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.pause.get_or_insert_with(|| Box::pin(on_call(yield_now()))).as_mut().poll(cx));
        (self.pause, self.in_turn, self.allowed) = (None, 0, FRAMES);
        Poll::Ready(())
    }

    /// Nothing moves just now: is anybody there?
    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let sockets: [Option<BorrowedFd<'_>>; 2] = [self.stream.descriptor(), None];
        self.watch.as_mut().poll_gone(self.moved, sockets, cx).map(|_| alive::gone())
    }

    /// What became of a write. Where it failed, the far end may have said why.
    fn wrote<T>(&mut self, wrote: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        match wrote {
            Poll::Pending => self.poll_gone(cx).map(Err),
            Poll::Ready(Ok(done)) => Poll::Ready(Ok(done)),
            Poll::Ready(Err(error)) => {
                let mut rest = [0u8; 512];
                let read = Pin::new(&mut self.stream).poll_read(cx, &mut ReadBuf::new(&mut rest));
                if let Poll::Ready(Err(why)) = read {
                    self.told.hear(&why);
                }
                Poll::Ready(Err(error))
            }
        }
    }
}

impl<S: Far> AsyncRead for Carrier<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // If this fails, what has come is read first. The next flush fails again.
        let _ = this.batch.poll_pass(&mut this.stream, cx);
        if this.in_turn >= TURN || this.allowed == 0 {
            ready!(this.poll_pause(cx));
        }
        match Pin::new(&mut this.stream).poll_fill_buf(cx) {
            Poll::Pending => {
                this.in_turn = 0;
                this.poll_gone(cx).map(Err)
            }
            Poll::Ready(Ok(bytes)) => {
                let read = this.frames.pass(&bytes[..bytes.len().min(into.remaining())], &mut this.allowed);
                into.put_slice(&bytes[..read]);
                Pin::new(&mut this.stream).consume(read);
                this.in_turn += read;
                this.moved.1 += read as u64;
                this.told.came();
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => {
                this.told.hear(&error);
                Poll::Ready(Err(error))
            }
        }
    }
}

impl<S: Far> AsyncWrite for Carrier<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let wrote = this.batch.poll_write(&mut this.stream, bytes, cx);
        let length = ready!(this.wrote(wrote, cx))?;
        this.moved.0 += length as u64;
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = this.batch.poll_flush(&mut this.stream, cx);
        this.wrote(flushed, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.parting.is_none() {
            let passed = this.batch.poll_pass(&mut this.stream, cx);
            ready!(this.wrote(passed, cx))?;
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        }
        let parting = this.parting.get_or_insert_with(|| Box::pin(sleep(FAREWELL)));
        let mut rest = [0u8; 512];
        loop {
            let mut space = ReadBuf::new(&mut rest);
            match Pin::new(&mut this.stream).poll_read(cx, &mut space) {
                Poll::Ready(Ok(())) if !space.filled().is_empty() => {}
                // Whoever does not close in time is left.
                Poll::Pending => return parting.as_mut().poll(cx).map(Ok),
                // However it ended: all was said.
                Poll::Ready(_) => return Poll::Ready(Ok(())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::os::fd::AsFd;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    impl Far for BufReader<DuplexStream> {
        fn descriptor(&self) -> Option<BorrowedFd<'_>> {
            None
        }

        fn cut(&mut self) {}
    }

    impl Far for BufReader<TcpStream> {
        fn descriptor(&self) -> Option<BorrowedFd<'_>> {
            Some(self.get_ref().as_fd())
        }

        fn cut(&mut self) {}
    }

    #[tokio::test]
    async fn several_frames_can_be_written_to_a_far_end_that_reads_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let far = listener.accept().await.unwrap().0;
        let [mut near, _far] =
            [near, far].map(|end| Carrier::new(BufReader::new(end), Frames::default(), Arc::default()));
        timeout(Duration::from_secs(20), near.write_all(&vec![7; 6 * PLAIN]))
            .await
            .expect("there is room")
            .unwrap();
    }

    #[tokio::test]
    async fn whoever_sends_much_at_once_leaves_the_streams_their_turn() {
        let (near, mut far) = duplex(8 * TURN);
        far.write_all(&vec![7u8; 7 * TURN]).await.unwrap();
        let mut piece = vec![0u8; TURN / 4];
        let near = BufReader::with_capacity(piece.len(), near);
        let mut carrier = Carrier::new(near, Frames::default(), Arc::default());
        for _ in 0..3 {
            let turn = poll_fn(|cx| {
                let mut read = 0;
                loop {
                    let mut into = ReadBuf::new(&mut piece);
                    match Pin::new(&mut carrier).poll_read(cx, &mut into) {
                        Poll::Ready(result) => result.unwrap(),
                        Poll::Pending => return Poll::Ready(read),
                    }
                    read += into.filled().len();
                }
            });
            assert_eq!(turn.await, TURN);
            // Its pause ends when other tasks had their turn.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let rest = async {
            for _ in 0..16 {
                carrier.read_exact(&mut piece).await.unwrap();
                assert!(piece.iter().all(|byte| *byte == 7));
            }
        };
        timeout(Duration::from_secs(20), rest).await.expect("it goes on by itself");
    }

    #[tokio::test]
    async fn small_frames_come_in_turns_however_often_the_library_asks() {
        const FRAME: [u8; 10] = [0, 0, 1, 0, 0, 0, 0, 0, 1, b'!'];
        let (near, mut far) = duplex(TURN);
        far.write_all(&FRAME.repeat(3 * FRAMES)).await.unwrap();
        let mut carrier = Carrier::new(BufReader::new(near), Frames::default(), Arc::default());
        let mut piece = [0u8; 7];
        let (mut read, mut turns) = (0, Vec::new());
        poll_fn(|cx| {
            for _ in 0..3 * FRAME.len() * FRAMES {
                let mut into = ReadBuf::new(&mut piece);
                let _ = Pin::new(&mut carrier).poll_read(cx, &mut into);
                read += into.filled().len();
            }
            turns.push(read.div_ceil(FRAME.len()));
            if turns.len() == 2 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        assert_eq!(turns, [FRAMES, 2 * FRAMES]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_far_end_hears_everything_before_the_connection_is_gone() {
        let (near, mut far) = duplex(64);
        let mut carrier = Carrier::new(BufReader::new(near), Frames::default(), Arc::default());
        let closing = tokio::spawn(async move { carrier.shutdown().await });
        for _ in 0..5 {
            sleep(Duration::from_secs(1)).await;
            far.write_all(b"more room").await.expect("somebody is there");
        }
        drop(far);
        closing.await.unwrap().unwrap();
    }
}
