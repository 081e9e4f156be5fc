use super::*;
use crate::connections::ConnectionRegistry;
use crate::telemetry::metrics::TrafficDirection;
use std::collections::VecDeque;
use std::net::UdpSocket;
use std::os::fd::BorrowedFd;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpListener;

/// A TLS side that plays back a script, discards what it receives, and ends with the script.
struct ScriptedPeer(VecDeque<io::Result<Vec<u8>>>, UdpSocket);

impl PeerStream for ScriptedPeer {
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.1.as_fd())
    }

    fn abort(&mut self) {}
}

impl AsyncRead for ScriptedPeer {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        unreachable!("the relay reads by the buffer")
    }
}

impl AsyncBufRead for ScriptedPeer {
    fn poll_fill_buf(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let script = &mut self.get_mut().0;
        if matches!(script.front(), Some(Err(_))) {
            return Poll::Ready(script.pop_front().transpose().map(|_| &[][..]));
        }
        Poll::Ready(Ok(script.front().and_then(|s| s.as_deref().ok()).unwrap_or_default()))
    }

    fn consume(self: Pin<&mut Self>, n: usize) {
        let script = &mut self.get_mut().0;
        if let Some(Ok(chunk)) = script.front_mut() {
            chunk.drain(..n);
            if chunk.is_empty() {
                script.pop_front();
            }
        }
    }
}

impl AsyncWrite for ScriptedPeer {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Runs the relay, and returns the bytes that the application received and the relay's result.
async fn relayed(script: Vec<io::Result<Vec<u8>>>) -> (Vec<u8>, Result<(), (RelaySide, bool)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut application = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (mut plain, from) = listener.accept().await.unwrap();
    let connections = ConnectionRegistry::for_test();
    let connection = connections.begin(TrafficDirection::Inbound, None, from);
    let mut tls = ScriptedPeer(script.into(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let relaying = async {
        let mut opening = ReplayBuffer::default();
        let result = relay(&mut plain, &mut tls, connection.traffic(), &mut opening, || ()).await;
        drop(plain);
        result.map_err(|broken| (broken.side, broken.has_read_data))
    };
    let reading = async {
        application.shutdown().await.unwrap();
        let mut got = Vec::new();
        (application.read_to_end(&mut got).await.is_ok(), got)
    };
    let (result, (whole, got)) = tokio::join!(relaying, reading);
    assert_eq!(whole, result.is_ok(), "the application is told when it did not get all");
    assert_eq!(connection.traffic().totals(), (0, got.len() as u64));
    (got, result)
}

/// Builds test TLS records of these lengths. Their bytes depend on their position in the stream.
fn records(lengths: &[usize]) -> Vec<io::Result<Vec<u8>>> {
    let record = |(at, length): (usize, &usize)| (0..*length).map(|i| (at * 31 + i) as u8).collect();
    lengths.iter().enumerate().map(record).map(Ok).collect()
}

fn all(records: &[io::Result<Vec<u8>>]) -> Vec<u8> {
    records.iter().flat_map(|r| r.as_deref().unwrap()).copied().collect()
}

#[tokio::test]
async fn messages_and_streams_arrive_as_they_were_sent() {
    const FULL: usize = 16 * 1024;
    for lengths in [
        &[][..],
        &[1],
        &[MIN_GATHER_BYTES - 1, MIN_GATHER_BYTES, MIN_GATHER_BYTES + 1],
        &[FULL, FULL, FULL, FULL, FULL, 7],
        &[3, FULL, 5, FULL, FULL],
        &[FULL; 40],
    ] {
        let sent = records(lengths);
        assert_eq!(relayed(records(lengths)).await, (all(&sent), Ok(())), "{lengths:?}");
    }
}

#[tokio::test]
async fn data_before_a_break_is_delivered_and_the_break_is_reported() {
    let broken = || Err(io::ErrorKind::UnexpectedEof.into());
    for (lengths, touched) in [(&[][..], false), (&[100], true), (&[16 * 1024; 3], true)] {
        let sent = all(&records(lengths));
        let script = records(lengths).into_iter().chain([broken()]).collect();
        assert_eq!(relayed(script).await, (sent, Err((RelaySide::Tls, touched))), "{lengths:?}");
    }
}
