//! Tests against a leader with scripted replies.

use super::*;
use sealane_core::reply::CatalogError;
use sealane_proto::peer::v1::peer_server::{Peer, PeerServer};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

type ForwardedBatches = Streaming<pb::ForwardBatch>;
type ForwardReplySender = mpsc::Sender<Result<pb::ForwardedBatch, Status>>;

/// A mock leader that passes each stream of forwarded commands to the test.
struct ScriptedLeader(mpsc::Sender<(ForwardedBatches, ForwardReplySender)>);

#[tonic::async_trait]
impl Peer for ScriptedLeader {
    type ForwardStream = ReceiverStream<Result<pb::ForwardedBatch, Status>>;

    async fn raft(&self, _: Request<Streaming<pb::RaftBatch>>) -> Result<Response<pb::RaftAck>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn snapshot(
        &self,
        _: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::SnapshotAck>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn forward(
        &self,
        request: Request<ForwardedBatches>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let (answers, stream) = mpsc::channel(4);
        self.0
            .send((request.into_inner(), answers))
            .await
            .map_err(|_| Status::aborted("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Starts a mock leader. Returns a forwarder connected to it, and the forwarding streams that the leader receives.
async fn bench() -> (Arc<LeaderForwarder>, mpsc::Receiver<(ForwardedBatches, ForwardReplySender)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let (streams, batches) = mpsc::channel(4);
    let server = Server::builder().add_service(PeerServer::new(ScriptedLeader(streams)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let dial = move |_| Some(Endpoint::from_shared(address.clone()).unwrap().connect_lazy());
    (Arc::new(LeaderForwarder::new(Arc::new(dial))), batches)
}

fn write(
    forwarder: &Arc<LeaderForwarder>,
    command: impl Into<Bytes>,
) -> tokio::task::JoinHandle<ForwardResult> {
    let (forwarder, command) = (Arc::clone(forwarder), command.into());
    tokio::spawn(async move { forwarder.forward(ServerId(1), command).await })
}

/// Reads until `count` commands have arrived.
async fn take(batches: &mut ForwardedBatches, count: usize) -> Vec<pb::Forward> {
    let mut commands = Vec::new();
    while commands.len() < count {
        let batch = timeout(Duration::from_secs(20), batches.message()).await.expect("in time");
        commands.extend(batch.unwrap().expect("the stream goes on").commands);
    }
    commands
}

/// The mock leader's reply that command `number` was committed. Tests use the log index to tell the replies apart.
fn committed(number: u64, index: u64) -> pb::Forwarded {
    let reply = Reply::Catalog(Err(CatalogError::Fenced)).encode().into();
    pb::Forwarded { number, kind: Some(Kind::Committed(pb::Committed { index, reply })) }
}

#[tokio::test]
async fn commands_keep_their_order_and_each_gets_its_own_answer() {
    let (forwarder, mut streams) = bench().await;
    // Poll each write once, in order, to fix the order of the commands.
    let mut writes: Vec<_> =
        (0..300u32).map(|n| Box::pin(forwarder.forward(ServerId(1), n.to_string().into()))).collect();
    for write in &mut writes {
        assert!(futures::poll!(write).is_pending());
    }
    let (mut batches, answers) = streams.recv().await.unwrap();
    let commands = take(&mut batches, 300).await;
    let index = |f: &pb::Forward| std::str::from_utf8(&f.command).unwrap().parse::<u64>().unwrap();
    assert!(commands.iter().map(index).eq(0..300), "in the order in which they were written");
    let outcomes = commands.iter().rev().map(|f| committed(f.number, index(f))).collect();
    answers.send(Ok(pb::ForwardedBatch { outcomes })).await.unwrap();
    for (n, write) in (0..300).zip(writes) {
        assert_eq!(write.await.unwrap().index, n);
    }
}

#[tokio::test]
async fn every_leader_outcome_maps_to_its_result() {
    let (forwarder, mut streams) = bench().await;
    let kinds = [
        (Some(Kind::NotLeader(pb::NotLeader { leader: None })), WriteError::NoLeader),
        (Some(Kind::Busy(pb::Busy {})), WriteError::Busy),
        (Some(Kind::Unknown(pb::Unknown {})), WriteError::Unknown),
        (Some(Kind::Refused(pb::Refused { reason: "no".into() })), WriteError::Refused("no".into())),
        (Some(Kind::Committed(pb::Committed { index: 1, reply: "no reply".into() })), WriteError::Unknown),
        (None, WriteError::Unknown),
    ];
    let first = write(&forwarder, "x");
    let (mut batches, answers) = streams.recv().await.unwrap();
    let number = take(&mut batches, 1).await[0].number;
    // The first outcome has a command number that no writer waits for, so the forwarder ignores it.
    let outcomes = vec![committed(number + 1_000, 1), committed(number, 5)];
    answers.send(Ok(pb::ForwardedBatch { outcomes })).await.unwrap();
    assert_eq!(first.await.unwrap().unwrap().index, 5);
    for (kind, expected) in kinds {
        let written = write(&forwarder, "x");
        let number = take(&mut batches, 1).await[0].number;
        let outcomes = vec![pb::Forwarded { number, kind }];
        answers.send(Ok(pb::ForwardedBatch { outcomes })).await.unwrap();
        assert_eq!(written.await.unwrap(), Err(expected));
    }
}

#[tokio::test]
async fn broken_stream_makes_sent_commands_unknown_and_reconnects() {
    let (forwarder, mut streams) = bench().await;
    let sent = write(&forwarder, "sent");
    let (mut batches, answers) = streams.recv().await.unwrap();
    take(&mut batches, 1).await;
    drop((batches, answers));
    assert_eq!(sent.await.unwrap(), Err(WriteError::Unknown));
    // Retry, because the forwarder may not have noticed yet that the previous stream ended.
    for _ in 0..100 {
        let mut again = write(&forwarder, "again");
        let (mut batches, answers) = tokio::select! {
            biased;
            _ = &mut again => continue,
            opened = timeout(Duration::from_secs(20), streams.recv()) => opened.expect("in time").unwrap(),
        };
        let number = take(&mut batches, 1).await[0].number;
        let outcomes = vec![committed(number, 7)];
        answers.send(Ok(pb::ForwardedBatch { outcomes })).await.unwrap();
        assert_eq!(again.await.unwrap().unwrap().index, 7);
        return;
    }
    panic!("no other stream was opened");
}

#[tokio::test]
async fn unsent_command_fails_as_never_sent() {
    let dial = |_| Some(Endpoint::from_static("http://127.0.0.1:1").connect_lazy());
    let forwarder = Arc::new(LeaderForwarder::new(Arc::new(dial)));
    assert_eq!(write(&forwarder, "x").await.unwrap(), Err(WriteError::NoLeader));
    let unknown = Arc::new(LeaderForwarder::new(Arc::new(|_| None)));
    assert_eq!(write(&unknown, "x").await.unwrap(), Err(WriteError::NoLeader));
}

#[tokio::test]
async fn timed_out_writers_free_slots_without_leader_reply() {
    let (forwarder, mut streams) = bench().await;
    let mut waiting: Vec<_> = (0..MAX_IN_FLIGHT_COMMANDS).map(|_| write(&forwarder, "x")).collect();
    let (mut batches, _answers) = streams.recv().await.unwrap();
    let mut accepted = 0;
    // Resubmit the writes that failed as busy: the forwarding queue is shorter than the in-flight limit that this test must
    // reach.
    while accepted < MAX_IN_FLIGHT_COMMANDS {
        let batch = timeout(Duration::from_secs(20), batches.message()).await;
        accepted += batch.expect("in time").unwrap().unwrap().commands.len();
        let busy = waiting.iter().filter(|w| w.is_finished()).count();
        waiting.retain(|w| !w.is_finished());
        waiting.extend((0..busy).map(|_| write(&forwarder, "x")));
    }
    for write in waiting.drain(..) {
        write.abort();
    }
    let late = write(&forwarder, "late");
    let batch = timeout(Duration::from_secs(20), batches.message()).await.expect("there is room again");
    assert_eq!(batch.unwrap().unwrap().commands.last().unwrap().command, "late");
    late.abort();
}
