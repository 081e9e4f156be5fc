//! Enrolls clusters in a federation as their agents would: each with a token, a key and a certificate.

use anyhow::{Context, Result, bail, ensure};
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_core::identity::FederationId;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::create_token_request::Scope;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_proto::federation::v1::join_reply::Joined;
use sealane_runtime::grpc::{DialOptions, channel};
use sealane_trust::CertificateDer;
use sealane_trust::bundle::RootHash;
use sealane_trust::csr::Csr;
use sealane_trust::join_token::{JoinToken, PinnedRoot, TokenKind};
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::{ALPN_H2, TlsIdentity, TrustDomainPolicy, client_config};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The number of clusters that join concurrently.
const ENROLL_CONCURRENCY: usize = 16;
/// The retry limit and delay for a rate-limited join.
const MAX_JOIN_RETRIES: usize = 200;
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A cluster that has joined the federation.
#[derive(Debug, Clone)]
pub(crate) struct EnrolledClient {
    /// The cluster's name.
    pub(crate) name: String,
    /// The ID of the cluster's federation.
    pub(crate) federation: FederationId,
    identity: TlsIdentity,
    servers: Arc<TrustDomainPolicy>,
}

impl EnrolledClient {
    /// Opens a separate connection to one server.
    ///
    /// # Errors
    /// Fails if the address is malformed.
    pub(crate) fn dial(&self, server: &str) -> Result<Channel> {
        let tls = client_config(Some(&self.identity), self.servers.clone(), &[ALPN_H2]);
        Ok(channel(&[server.to_owned()], tls, &DialOptions::default())?)
    }
}

/// Enrolls `count` clusters.
///
/// # Errors
/// Fails if a cluster cannot join.
pub(crate) async fn enrol(context: &Path, count: usize) -> Result<Vec<EnrolledClient>> {
    let context = Arc::new(AdminContext::load(context)?);
    let mut members = Vec::with_capacity(count);
    let mut joining = JoinSet::new();
    for number in 0..count {
        if joining.len() == ENROLL_CONCURRENCY
            && let Some(joined) = joining.join_next().await
        {
            members.push(joined??);
        }
        joining.spawn(join(context.clone(), number));
    }
    while let Some(joined) = joining.join_next().await {
        members.push(joined??);
    }
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

async fn join(context: Arc<AdminContext>, number: usize) -> Result<EnrolledClient> {
    let name = format!("bench-{number:03}");
    let mut token = token(&context, &name).await.with_context(|| format!("no token for {name}"))?;
    let first = number % token.endpoints.len().max(1);
    token.endpoints.rotate_left(first);
    let key = PrivateKey::generate()?;
    let pinned = Arc::new(PinnedRoot::new(token.root_hash));
    let tls = client_config(None, pinned.clone(), &[ALPN_H2]);
    let channel = channel(&token.endpoints, tls, &DialOptions::default())?;
    let request = pb::JoinRequest {
        secret: token.secret().to_vec(),
        csr: Csr::create(&key)?.der().to_vec(),
        projected: None,
    };
    let reply = join_with_retry(EnrollClient::new(channel), request).await;
    let reply = reply.with_context(|| format!("{name} can not join"))?;
    let Some(Joined::Cluster(joined)) = reply.joined else { bail!("{name} joined as something else") };
    ensure!(joined.name == name, "{name} joined as {}", joined.name);
    let chain: Vec<_> = reply.chain.into_iter().map(CertificateDer::from).collect();
    let identity = TlsIdentity::new(chain, &key)?;
    let bundle = pinned.bundle().context("no server was verified")?;
    Ok(EnrolledClient {
        name,
        federation: token.federation,
        identity,
        servers: Arc::new(TrustDomainPolicy::servers(bundle)),
    })
}

/// Joins, retrying when rate-limited: each server admits 20 joins per second.
async fn join_with_retry(
    mut client: EnrollClient<Channel>,
    request: pb::JoinRequest,
) -> Result<pb::JoinReply, Status> {
    let mut tries = 0;
    loop {
        match client.join(request.clone()).await {
            Err(status) if status.code() == Code::ResourceExhausted && tries < MAX_JOIN_RETRIES => tries += 1,
            done => return done.map(tonic::Response::into_inner),
        }
        tokio::time::sleep(JOIN_RETRY_DELAY).await;
    }
}

async fn token(context: &AdminContext, name: &str) -> Result<JoinToken> {
    let root = RootHash::of(context.roots().first().context("the context has no roots")?);
    let servers = context.servers().iter().map(|s| s.grpc.clone()).collect();
    let token = JoinToken::new(context.federation().parse()?, TokenKind::Cluster, root, servers)?;
    let everything = vec!["*".to_owned()];
    let scope = pb::ClusterScope {
        name: name.to_owned(),
        exports: everything.clone(),
        imports: everything,
        ..Default::default()
    };
    let request = pb::CreateTokenRequest {
        key: admin::idempotency_key()?,
        secret_hash: token.secret_hash().to_vec(),
        ttl_s: 600,
        scope: Some(Scope::Cluster(scope)),
    };
    admin::connect(context)?.create_token(request).await?;
    Ok(token)
}
