//! Sends membership checkpoints to agents. After a restore, reads the checkpoints that agents return and replays the
//! revocations in them.
//!
//! A revocation is replayed by the ordinary commands, so every server version applies it. `backup/checkpoint.rs` decides what
//! is missing.

use super::AuthenticatedAgent;
use crate::backup::checkpoint::{MissingRevocation, checkpoint, missing_revocations, revoked_users};
use crate::context::ServerContext;
use crate::replication::writer::{CommittedWrite, WriteError};
use anyhow::ensure;
use prost::Message;
use sealane_core::command::{Action, AdminAction, CatalogChange, PreviousKey, admin_key};
use sealane_core::identity::{ClusterId, Principal};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::ServiceAccount;
use sealane_core::state::{RESTORE_ADMIN, State, TokenScope, UserId};
use sealane_proto::federation::v1 as pb;
use sealane_proto::{CHECKPOINT_PURPOSE, Wire, hello};
use sealane_trust::CertificateDer;
use sealane_trust::signed_statement::SignedStatement;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Status, Streaming};

/// How long an agent may take to send its checkpoint, and this server to apply a replayed command.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum attempts to reapply, after a restore, the revocations in an agent's membership checkpoint (a signed member list).
/// An attempt can lose a race with the replay of another agent's checkpoint.
const MAX_REPLAY_ATTEMPTS: usize = 3;
/// The lifetime of the join token that is used to replay a cluster's readmission after a restore. Its secret is never known
/// to anyone.
const REPLAY_TOKEN_TTL_MS: u64 = 600_000;

/// Caches the signed membership checkpoint (the member list that agents store in case of a restore), shared by all agent
/// streams.
#[derive(Debug, Clone, Default)]
pub(super) struct CheckpointCache(Arc<Mutex<Option<CacheEntry>>>);

#[derive(Debug)]
struct CacheEntry {
    index: u64,
    /// Each member cluster's id, key generation and trust bundle sequence number when the checkpoint was signed. Comparing
    /// them detects membership changes cheaply.
    members: Vec<(ClusterId, u32, Option<u64>)>,
    /// The revocations of users when the checkpoint was signed.
    users: Vec<(UserId, u32)>,
    signed: Arc<pb::SignedCheckpoint>,
}

impl CheckpointCache {
    /// Returns the current signed membership checkpoint. Signs a new one only if the membership changed.
    fn current(&self, serving: &ServerContext) -> Option<Arc<pb::SignedCheckpoint>> {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let machine = serving.replica.state();
        let state = &machine.1.state;
        let index = state.meta.revision.index;
        let members =
            || state.clusters.values().map(|c| (c.id, c.generation, c.bundle.as_ref().map(|b| b.sequence)));
        let users = || revoked_users(state).map(|(user, generation)| (user.clone(), generation));
        if let Some(entry) = cached.as_mut()
            && (entry.index == index
                || (members().eq(entry.members.iter().copied()) && users().eq(entry.users.iter().cloned())))
        {
            entry.index = index;
            return Some(entry.signed.clone());
        }
        let signed = sign(serving, state)?;
        *cached = Some(CacheEntry {
            index,
            members: members().collect(),
            users: users().collect(),
            signed: signed.clone(),
        });
        Some(signed)
    }
}

fn sign(serving: &ServerContext, state: &State) -> Option<Arc<pb::SignedCheckpoint>> {
    let signed =
        SignedStatement::new(&serving.pki.identity, CHECKPOINT_PURPOSE, checkpoint(state).encode_to_vec());
    let SignedStatement { statement, signature, chain } =
        signed.inspect_err(|error| tracing::error!(%error, "cannot sign the membership checkpoint")).ok()?;
    let chain = chain.iter().map(|certificate| certificate.to_vec()).collect();
    Some(Arc::new(pb::SignedCheckpoint { checkpoint: statement, signature, chain }))
}

/// Tracks which membership checkpoint one stream has sent to its agent.
pub(super) struct CheckpointSender {
    /// The shared checkpoint cache; `None` if the agent does not support checkpoints.
    cache: Option<CheckpointCache>,
    sent: Option<Arc<pb::SignedCheckpoint>>,
}

impl CheckpointSender {
    pub(super) fn new(cache: CheckpointCache, is_supported: bool) -> Self {
        CheckpointSender { cache: is_supported.then_some(cache), sent: None }
    }

    pub(super) fn has_new(&self, serving: &ServerContext) -> bool {
        self.unsent(serving).is_some()
    }

    /// Returns the current membership checkpoint, unless this stream has already sent it.
    pub(super) fn take_new(&mut self, serving: &ServerContext) -> Option<pb::SignedCheckpoint> {
        let unsent = self.unsent(serving)?;
        Some(pb::SignedCheckpoint::clone(self.sent.insert(unsent)))
    }

    fn unsent(&self, serving: &ServerContext) -> Option<Arc<pb::SignedCheckpoint>> {
        let current = self.cache.as_ref()?.current(serving)?;
        self.sent.as_ref().is_none_or(|sent| !Arc::ptr_eq(sent, &current)).then_some(current)
    }
}

impl ServerContext {
    /// Whether to ask the agent for its stored membership checkpoint: the agent supports checkpoints, and its view is from
    /// before a restore or a recovery.
    pub(super) fn wants_checkpoint(&self, subscribe: &pb::Subscribe) -> bool {
        let revision = subscribe.resume.as_ref().and_then(|token| token.revision);
        subscribe.hello.as_ref().is_some_and(|theirs| hello::has_feature(theirs, hello::FEATURE_CHECKPOINTS))
            && revision
                .is_some_and(|revision| revision.generation < self.replica.state().1.revision().generation)
    }

    /// Reads the membership checkpoint (signed member list) that the agent stored, and applies the revocations that the
    /// restored state lacks.
    pub(super) async fn replay_revocations(
        &self,
        agent: &AuthenticatedAgent,
        requests: &mut Streaming<pb::WatchRequest>,
    ) -> Result<(), Status> {
        let late = |_| Status::deadline_exceeded("the agent did not send its checkpoint in time");
        let report = timeout(REPLAY_TIMEOUT, read_report(requests)).await.map_err(late)??;
        let Some(signed) = report.checkpoint else { return Ok(()) };
        let checkpoint = match self.verify_checkpoint(signed) {
            Ok(checkpoint) => checkpoint,
            Err(error) => {
                tracing::warn!(cluster = %agent.name, %error, "ignoring an invalid membership checkpoint");
                return Ok(());
            }
        };
        let bundles: Vec<Bundle> =
            report.bundles.into_iter().filter_map(|b| Bundle::from_wire(b).ok()).collect();
        let missing = || missing_revocations(&self.state(), &checkpoint, &bundles);
        for _ in 0..MAX_REPLAY_ATTEMPTS {
            for revocation in missing() {
                let (subject, what) = self.describe(&revocation);
                tracing::warn!(subject, what, known_by = %agent.name, "replaying a revocation that the backup lacks");
                match self.replay(revocation).await {
                    // Ignore a rejected revocation command, because retrying cannot help. Revocations that are still missing
                    // after all attempts are logged.
                    Ok(()) | Err(WriteError::Refused(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        for revocation in missing() {
            if let MissingRevocation::User { user, .. } = revocation {
                tracing::error!(%user, "cannot replay a revocation: revoke the user again");
                continue;
            }
            let (cluster, what) = self.describe(&revocation);
            tracing::error!(
                cluster,
                what,
                "cannot replay a revocation: remove the cluster, and let it join again"
            );
        }
        Ok(())
    }

    fn verify_checkpoint(&self, signed: pb::SignedCheckpoint) -> anyhow::Result<pb::Checkpoint> {
        let chain = signed.chain.into_iter().map(CertificateDer::from).collect();
        let signed = SignedStatement { statement: signed.checkpoint, signature: signed.signature, chain };
        // Accept an expired certificate: the server that signed the checkpoint is lost, and its certificate may have expired
        // since.
        let verified =
            signed.verify_expired(&self.pki.bundle, CHECKPOINT_PURPOSE, self.writer.clock().now())?;
        let signer = &verified.spiffe_id;
        let is_server = matches!(signer.principal(&self.trust_domain), Some(Principal::Server(_)));
        ensure!(is_server, "the checkpoint's signer {signer} is not a federation server");
        Ok(pb::Checkpoint::decode(&signed.statement[..])?)
    }

    fn describe(&self, revocation: &MissingRevocation) -> (String, &'static str) {
        match revocation {
            MissingRevocation::Cluster(cluster) => (cluster.to_string(), "membership"),
            MissingRevocation::Roots { cluster, .. } => (cluster.to_string(), "roots"),
            MissingRevocation::User { user, .. } => (user.to_string(), "certificates"),
            MissingRevocation::AgentKeys { cluster, .. } => {
                let name = self.state().clusters.get(cluster).map(|member| member.name.to_string());
                (name.unwrap_or_default(), "agent keys")
            }
        }
    }

    async fn replay(&self, revocation: MissingRevocation) -> Result<(), WriteError> {
        let written = match revocation {
            MissingRevocation::Cluster(name) => {
                self.write_as_admin(AdminAction::RemoveCluster { name }).await?
            }
            MissingRevocation::User { user, below } => {
                self.write_as_admin(AdminAction::RevokeUser { user, below: Some(below) }).await?
            }
            MissingRevocation::Roots { cluster, id, session, sequence, bundle } => {
                let changes = vec![CatalogChange::PutBundle { bundle }];
                let action = Action::Catalog { cluster: id, session, sequence, changes };
                self.writer.write(Some(Principal::Agent(cluster)), action).await?
            }
            MissingRevocation::AgentKeys { cluster, generation } => {
                let Some(not_after) = self.state().clusters.get(&cluster).map(|c| c.certificate.not_after)
                else {
                    return Ok(());
                };
                let (hash, scope) = (rand::random(), TokenScope::Member { id: cluster });
                let expires = self.writer.clock().now().plus(REPLAY_TOKEN_TTL_MS);
                self.write_as_admin(AdminAction::CreateToken { hash, scope, expires }).await?;
                let former = PreviousKey { cluster, generation: generation.saturating_sub(1) };
                // Record the replayed readmission with a random key hash that matches no real key. Otherwise the holder of
                // the revoked agent key could retry its join token and get a new certificate.
                self.writer.write(None, Action::Readmit { token: hash, former, key: hash, not_after }).await?
            }
        };
        let applied = self.replica.wait_applied(written.index, Instant::now() + REPLAY_TIMEOUT).await;
        applied.map(drop).map_err(|_| WriteError::Unknown)
    }

    async fn write_as_admin(&self, action: AdminAction) -> Result<CommittedWrite, WriteError> {
        let admin = ServiceAccount::parse(RESTORE_ADMIN).expect("the constant is a valid name");
        let key = admin_key(self.writer.clock().now(), rand::random());
        self.writer.write(Some(Principal::Admin(admin)), Action::Admin { key, action }).await
    }
}

/// Reads until the agent returns its stored membership checkpoint. Other messages are skipped, because the agent repeats
/// them once it has a view.
async fn read_report(requests: &mut Streaming<pb::WatchRequest>) -> Result<pb::CheckpointReport, Status> {
    loop {
        let request =
            requests.message().await?.ok_or_else(|| Status::cancelled("the client disconnected"))?;
        if let Some(pb::watch_request::Kind::CheckpointReport(report)) = request.kind {
            return Ok(report);
        }
    }
}
