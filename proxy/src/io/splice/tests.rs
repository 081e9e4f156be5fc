use super::*;
use crate::connections::ConnectionRegistry;
use crate::telemetry::metrics::TrafficDirection;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (far, _) = listener.accept().await.unwrap();
    (near, far)
}

#[tokio::test]
async fn only_large_chunks_take_a_pipe() {
    let ((mut client, near), (far, mut server)) = (pair().await, pair().await);
    let (near, far) = (near.into_std().unwrap(), far.into_std().unwrap());
    let connections = ConnectionRegistry::for_test();
    let connection = connections.begin(TrafficDirection::Gateway, None, client.peer_addr().unwrap());
    let pipes = PipePool::new(2);
    let begun = AtomicUsize::new(0);
    let begin = || {
        begun.fetch_add(1, Ordering::Relaxed);
    };
    let passing = splice_bidirectional(&near, &far, connection.traffic(), &pipes, progress_observer(begin));
    let talking = async {
        let mut message = [7u8; 1024];
        server.write_all(&message).await.unwrap();
        client.read_exact(&mut message).await.unwrap();
        assert_eq!(begun.load(Ordering::Relaxed), 0, "near said nothing");
        for _ in 0..200 {
            client.write_all(&message).await.unwrap();
            server.read_exact(&mut message).await.unwrap();
            server.write_all(&message).await.unwrap();
            client.read_exact(&mut message).await.unwrap();
        }
        assert_eq!(pipes.opened(), 0, "200 KiB of messages each way");
        stream(&mut client, &mut server, 8 << 20).await;
        assert!(pipes.opened() > 0, "8 MiB in a stream");
        // After the bulk transfer, send small messages in the same direction again.
        for _ in 0..20 {
            client.write_all(&message).await.unwrap();
            server.read_exact(&mut message).await.unwrap();
        }
        assert_eq!(begun.load(Ordering::Relaxed), 1);
        client.shutdown().await.unwrap();
        server.shutdown().await.unwrap();
    };
    let (passed, ()) = tokio::join!(passing, talking);
    passed.unwrap();
    assert_eq!(pipes.in_use(), 0);
    let messages = 200 * 1024;
    assert_eq!(connection.traffic().totals(), (messages + (8 << 20) + 20 * 1024, messages + 1024));
}

#[tokio::test]
async fn copies_while_kernel_grants_only_tiny_pipes() {
    let ((mut client, near), (far, mut server)) = (pair().await, pair().await);
    let (near, far) = (near.into_std().unwrap(), far.into_std().unwrap());
    let connections = ConnectionRegistry::for_test();
    let connection = connections.begin(TrafficDirection::Gateway, None, client.peer_addr().unwrap());
    // Use 8 KiB pipes, the size that the kernel grants once a user exceeds the pipe memory limit.
    let pipes = PipePool::of_size(2, 8 * 1024);
    let passing = splice_bidirectional(&near, &far, connection.traffic(), &pipes, |_| ());
    let start = std::time::Instant::now();
    let talking = async {
        stream(&mut client, &mut server, 64 << 20).await;
        client.shutdown().await.unwrap();
        server.shutdown().await.unwrap();
    };
    tokio::join!(passing, talking).0.unwrap();
    assert_eq!((pipes.in_use(), pipes.streams()), (0, 0));
    let opened = pipes.opened() as u64;
    assert!((1..=2 + start.elapsed().as_secs()).contains(&opened), "{opened} pipes were asked for");
}

/// Transfers `bytes` from `client` to `server`, which must arrive intact and in time.
async fn stream(client: &mut TcpStream, server: &mut TcpStream, bytes: usize) {
    let sent: Vec<u8> = (0..bytes).map(|i| (i >> 7) as u8).collect();
    let mut got = vec![0; bytes];
    let both = async { tokio::join!(client.write_all(&sent), server.read_exact(&mut got)) };
    let (written, read) = with_timeout(both).await;
    written.unwrap();
    read.unwrap();
    assert!(got == sent, "the stream is whole");
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(20), work).await.expect("in time")
}

#[tokio::test]
async fn small_data_after_bulk_transfer_arrives_at_once() {
    let ((mut client, near), (far, mut server)) = (pair().await, pair().await);
    let (near, far) = (near.into_std().unwrap(), far.into_std().unwrap());
    let connections = ConnectionRegistry::for_test();
    let connection = connections.begin(TrafficDirection::Gateway, None, client.peer_addr().unwrap());
    let pipes = PipePool::new(2);
    let passing = splice_bidirectional(&near, &far, connection.traffic(), &pipes, |_| ());
    let talking = async {
        for _ in 0..5 {
            stream(&mut client, &mut server, 24 << 20).await;
            // Single bytes stay below the socket's raised low-water mark and no more data follows, but they must still
            // arrive.
            for byte in 0..3 {
                client.write_all(&[byte]).await.unwrap();
                let mut got = [9];
                with_timeout(server.read_exact(&mut got)).await.unwrap();
                assert_eq!(got, [byte]);
            }
        }
        assert!(pipes.streams() > 0, "no direction was ever a stream");
        // A receiver that stalls in the middle of a transfer, then reads the rest and the EOF.
        let sent = vec![7u8; 24 << 20];
        let sending = async {
            client.write_all(&sent).await?;
            client.shutdown().await
        };
        let receiving = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let mut got = Vec::new();
            server.read_to_end(&mut got).await.map(|_| got)
        };
        let (done, got) = with_timeout(async { tokio::join!(sending, receiving) }).await;
        done.unwrap();
        assert!(got.unwrap() == sent);
        server.shutdown().await.unwrap();
    };
    let (passed, ()) = tokio::join!(passing, talking);
    passed.unwrap();
    assert_eq!(pipes.in_use(), 0);
}

#[tokio::test]
async fn aborted_bulk_transfer_ends_at_once() {
    let ((mut client, near), (far, mut server)) = (pair().await, pair().await);
    let (near, far) = (near.into_std().unwrap(), far.into_std().unwrap());
    let connections = ConnectionRegistry::for_test();
    let connection = connections.begin(TrafficDirection::Gateway, None, client.peer_addr().unwrap());
    let pipes = PipePool::new(2);
    let passing = splice_bidirectional(&near, &far, connection.traffic(), &pipes, |_| ());
    let talking = async {
        stream(&mut client, &mut server, 24 << 20).await;
        crate::io::linger::reset_on_drop(&client);
        drop(client);
    };
    let (passed, ()) = with_timeout(async { tokio::join!(passing, talking) }).await;
    assert_eq!(passed.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(pipes.in_use(), 0);
}

/// Exchanges requests and responses that are large enough to be spliced, but too small to count as a bulk transfer.
async fn exchange_medium_messages() {
    let ((mut client, near), (far, mut server)) = (pair().await, pair().await);
    let (near, far) = (near.into_std().unwrap(), far.into_std().unwrap());
    let connections = ConnectionRegistry::for_test();
    let connection = connections.begin(TrafficDirection::Gateway, None, client.peer_addr().unwrap());
    let pipes = PipePool::new(2);
    let passing = splice_bidirectional(&near, &far, connection.traffic(), &pipes, |_| ());
    let talking = async {
        for kib in [70, 100, 300, 700, 90, 20, 1] {
            stream(&mut client, &mut server, kib * 1024).await;
            stream(&mut server, &mut client, kib * 1024).await;
        }
        assert!(pipes.opened() > 0, "no pipe was needed");
        client.shutdown().await.unwrap();
        server.shutdown().await.unwrap();
    };
    tokio::join!(passing, talking).0.unwrap();
}

/// Urgent data before, between and after copied and spliced data. The last urgent byte ends the stream.
async fn exchange_urgent_data() {
    let ((mut client, near), (far, mut server)) = (pair().await, pair().await);
    let (near, far) = (near.into_std().unwrap(), far.into_std().unwrap());
    let connections = ConnectionRegistry::for_test();
    let connection = connections.begin(TrafficDirection::Gateway, None, client.peer_addr().unwrap());
    let pipes = PipePool::new(2);
    let passing = splice_bidirectional(&near, &far, connection.traffic(), &pipes, |_| ());
    let talking = async {
        for kib in [0, 1, 100, 24 << 10] {
            stream(&mut client, &mut server, kib * 1024).await;
            for after in [0, 500, 100 * 1024] {
                client.write_all(&[1; 100]).await.unwrap();
                let urgent = rustix::net::send(&client, &[2], rustix::net::SendFlags::OOB);
                assert_eq!(urgent, Ok(1));
                let mut got = vec![0; 101 + after];
                let rest = vec![3; after];
                let both = async { tokio::join!(client.write_all(&rest), server.read_exact(&mut got)) };
                let (written, read) = with_timeout(both).await;
                written.unwrap();
                read.unwrap();
                assert_eq!(
                    (got[99], got[100], got.last()),
                    (1, 2, if after == 0 { Some(&2) } else { Some(&3) })
                );
            }
        }
        stream(&mut client, &mut server, 24 << 20).await;
        rustix::net::send(&client, &[2], rustix::net::SendFlags::OOB).unwrap();
        client.write_all(&[3; 500]).await.unwrap();
        client.shutdown().await.unwrap();
        let mut got = Vec::new();
        with_timeout(server.read_to_end(&mut got)).await.unwrap();
        assert_eq!(got.len(), 501, "what follows urgent data is passed on before the end");
        server.shutdown().await.unwrap();
    };
    tokio::join!(passing, talking).0.unwrap();
}

/// Runs a test exchange on its own thread with a timeout outside it, since a copy loop that spins would block the timers of
/// its own runtime.
fn assert_terminates<F: Future<Output = ()>>(conversation: impl FnOnce() -> F + Send + 'static) {
    let (done, finished) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(conversation());
        done.send(()).unwrap();
    });
    finished.recv_timeout(Duration::from_secs(60)).expect("a conversation comes to its end");
}

#[test]
fn an_answer_follows_a_request_of_any_size() {
    assert_terminates(exchange_medium_messages);
}

#[test]
fn urgent_data_is_forwarded_and_blocks_nothing() {
    assert_terminates(exchange_urgent_data);
}
