//! The peer service: raft messages, snapshots, and commands that another server authenticated and forwards, one hop.

use crate::context::ServerContext;
use crate::replication::writer::clock::MAX_CLOCK_SKEW_MS;
use futures::future::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_core::apply::FatalApplyError;
use sealane_core::command::{Action, COMMAND_VERSION, Command};
use sealane_core::identity::{Principal, ServerId};
use sealane_core::reply::Reply;
use sealane_federation_consensus::error::ProposeError;
use sealane_federation_consensus::transport::grpc::{serve_raft, serve_snapshot};
use sealane_proto::Wire;
use sealane_proto::peer::v1 as pb;
use sealane_proto::peer::v1::forwarded::Kind;
use sealane_proto::peer::v1::peer_server::Peer;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of commands from one forwarding server that are proposed but have no outcome yet.
const MAX_IN_FLIGHT_COMMANDS: usize = 4096;
/// Maximum number of command outcomes in one reply to a forwarding server.
const MAX_BATCH_OUTCOMES: usize = 256;

type ForwardOutcomeSender = mpsc::Sender<Result<pb::ForwardedBatch, Status>>;

/// Serves [`Peer`].
#[derive(Debug, Clone)]
pub struct PeerService {
    serving: ServerContext,
}

impl PeerService {
    /// Creates the service.
    #[must_use]
    pub fn new(serving: ServerContext) -> Self {
        PeerService { serving }
    }

    /// Proposes forwarded commands in order, and replies to each once it is decided.
    async fn serve_forward(
        &self,
        by: ServerId,
        mut commands: Streaming<pb::ForwardBatch>,
        answers: &ForwardOutcomeSender,
    ) -> Result<(), Status> {
        let mut in_flight = FuturesUnordered::new();
        let mut outcomes = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = self.serving.closing.cancelled() => return Err(Status::unavailable("this server is shutting down")),
                permit = answers.reserve(), if !outcomes.is_empty() => match permit {
                    Ok(permit) => permit.send(Ok(pb::ForwardedBatch { outcomes: std::mem::take(&mut outcomes) })),
                    Err(_) => return Ok(()),
                },
                Some(decided) = in_flight.next(), if outcomes.len() < MAX_BATCH_OUTCOMES => {
                    outcomes.push(decided);
                    // Batch the outcomes, because one raft round decides many commands.
                    while outcomes.len() < MAX_BATCH_OUTCOMES && let Some(Some(decided)) = in_flight.next().now_or_never() {
                        outcomes.push(decided);
                    }
                }
                batch = commands.message(), if in_flight.len() < MAX_IN_FLIGHT_COMMANDS => match batch? {
                    Some(batch) => {
                        in_flight.extend(batch.commands.into_iter().map(|c| self.propose_forwarded(by, c)));
                    }
                    // The forwarding server disconnected.
                    None => return Ok(()),
                },
            }
        }
    }

    /// Proposes a forwarded command on the leader. The command is ordered when this function is called, not when the future
    /// is awaited.
    fn propose_forwarded(
        &self,
        by: ServerId,
        forward: pb::Forward,
    ) -> impl Future<Output = pb::Forwarded> + use<> {
        let proposed = self
            .check_forwarded(by, &forward.command)
            .map(|()| self.serving.replica.propose(forward.command));
        async move {
            let kind = match proposed {
                Ok(proposed) => outcome(proposed.await),
                Err(kind) => kind,
            };
            pb::Forwarded { number: forward.number, kind: Some(kind) }
        }
    }

    /// Checks that the leader can accept a forwarded command. The error is the reply to send.
    fn check_forwarded(&self, by: ServerId, command: &[u8]) -> Result<(), Kind> {
        let refused = |reason| Kind::Refused(pb::Refused { reason });
        // A retryable error for checks that may pass soon: a new leader learns the state and the other servers' versions and
        // clocks a moment after its election.
        let not_yet = || Kind::NotLeader(pb::NotLeader { leader: None });
        let command = decode_forwarded(by, command).map_err(refused)?;
        match self.serving.replica.state().1.state.can_apply(&command) {
            Ok(()) => {}
            Err(FatalApplyError::AboveClusterVersion { .. } | FatalApplyError::NotFounded { .. }) => {
                return Err(not_yet());
            }
            Err(fatal) => return Err(refused(fatal.to_string())),
        }
        if let Action::RaiseVersion { version } = command.action
            && self.common_command_version() < version
        {
            return Err(not_yet());
        }
        let ahead = command.at.since(self.serving.writer.clock().agreed_now().ok_or_else(not_yet)?);
        if ahead > MAX_CLOCK_SKEW_MS {
            let seconds = ahead / 1000;
            return Err(refused(format!(
                "server {by} dated the command {seconds} s ahead of the clocks of most servers: correct \
                 that server's clock"
            )));
        }
        Ok(())
    }

    /// The highest command version that every server supports.
    fn common_command_version(&self) -> u32 {
        let raft = self.serving.replica.status().borrow().clone();
        let others = raft.voters.iter().chain(&raft.learners).copied().filter(|id| *id != raft.id);
        self.serving.leasing.common_command_version(others).min(COMMAND_VERSION)
    }
}

/// Decodes a forwarded command. A server may forward only its own and its clients' commands.
fn decode_forwarded(by: ServerId, command: &[u8]) -> Result<Command, String> {
    let command = Command::decode(command).map_err(|e| e.to_string())?;
    let foreign = matches!(command.principal, Some(Principal::Server(other)) if other != by);
    if foreign || matches!(command.action, Action::Found { .. }) {
        return Err("a server may forward only its own commands and those of its clients".to_owned());
    }
    Ok(command)
}

fn outcome(proposed: Result<(u64, Reply), ProposeError>) -> Kind {
    match proposed {
        Ok((index, reply)) => Kind::Committed(pb::Committed { index, reply: reply.encode().into() }),
        Err(ProposeError::NotLeader { leader }) => {
            Kind::NotLeader(pb::NotLeader { leader: leader.map(|l| l.0) })
        }
        Err(ProposeError::Unknown) => Kind::Unknown(pb::Unknown {}),
        Err(ProposeError::Busy) => Kind::Busy(pb::Busy {}),
        Err(error @ ProposeError::TooLarge) => Kind::Refused(pb::Refused { reason: error.to_string() }),
        Err(ProposeError::Full | ProposeError::Stopped(_)) => Kind::NotLeader(pb::NotLeader { leader: None }),
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn raft(
        &self,
        request: Request<Streaming<pb::RaftBatch>>,
    ) -> Result<Response<pb::RaftAck>, Status> {
        let peer = self.serving.server(&request)?;
        let link = self.serving.replica.link();
        tokio::select! {
            ack = serve_raft(&link, peer, request.into_inner()) => ack.map(Response::new),
            () = self.serving.closing.cancelled() => Err(Status::unavailable("this server is shutting down")),
        }
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::SnapshotAck>, Status> {
        let peer = self.serving.server(&request)?;
        serve_snapshot(&self.serving.replica.link(), peer, request.into_inner()).await.map(Response::new)
    }

    type ForwardStream = ReceiverStream<Result<pb::ForwardedBatch, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardBatch>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let by = self.serving.server(&request)?;
        let (answers, stream) = mpsc::channel(1);
        let (service, commands) = (self.clone(), request.into_inner());
        tokio::spawn(async move {
            let served = tokio::select! {
                served = service.serve_forward(by, commands, &answers) => served,
                () = answers.closed() => return,
            };
            if let Err(status) = served {
                tracing::debug!(server = %by, reason = status.message(), "a stream of commands ended");
                // Drop the status if the peer has stopped reading.
                let _ = answers.try_send(Err(status));
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
