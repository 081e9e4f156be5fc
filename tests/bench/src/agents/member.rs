//! Enrolls simulated clusters like real agents: a join token, a key and a certificate.

use anyhow::{Context, Result, bail, ensure};
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_core::identity::FederationId;
use sealane_core::name::TrustDomain;
use sealane_demo::harness::LocalFederation;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::admin_client::AdminClient;
use sealane_proto::federation::v1::create_token_request::Scope;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_runtime::grpc::{DialOptions, channel};
use sealane_trust::CertificateDer;
use sealane_trust::bundle::{Bundle, RootHash};
use sealane_trust::csr::Csr;
use sealane_trust::join_token::{JoinToken, PinnedRoot, TokenKind};
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::{ALPN_H2, TlsIdentity, TrustDomainPolicy, client_config};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long to retry while a server is not ready.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Enrolls clusters through the admin API. Clones share the connection.
#[derive(Debug, Clone)]
pub(crate) struct Registrar {
    admin: AdminClient<Channel>,
    federation: FederationId,
    bundle: Bundle,
    /// The servers' addresses.
    pub(crate) servers: Vec<String>,
}

/// A simulated cluster that has joined the federation.
#[derive(Debug, Clone)]
pub(crate) struct SimulatedMember {
    /// The cluster's name.
    pub(crate) name: String,
    /// The trust domain of the cluster's workloads.
    pub(crate) trust_domain: TrustDomain,
    /// The ID of the federation that the cluster joined.
    pub(crate) federation: FederationId,
    identity: TlsIdentity,
    servers: Bundle,
}

impl Registrar {
    /// Connects to a running federation.
    ///
    /// # Errors
    /// Fails if the admin context is unusable.
    pub(crate) fn of(federation: &LocalFederation) -> Result<Self> {
        let context = AdminContext::load(&federation.context)?;
        let bundle = Bundle::new(context.trust_domain().clone(), context.roots().to_vec())?;
        Ok(Registrar {
            admin: admin::connect(&context)?,
            federation: context.federation().parse()?,
            bundle,
            servers: federation.servers.iter().map(|s| s.grpc.to_string()).collect(),
        })
    }

    /// Enrolls a new cluster.
    ///
    /// # Errors
    /// Fails if the cluster is not admitted.
    pub(crate) async fn enrol(&self, name: &str) -> Result<SimulatedMember> {
        let token = self.token(name).await.with_context(|| format!("a token for {name}"))?;
        self.join(name, &token).await.with_context(|| format!("{name} can not join"))
    }

    async fn token(&self, name: &str) -> Result<JoinToken> {
        let root = RootHash::of(self.bundle.roots().first().context("no root")?);
        let token = JoinToken::new(self.federation, TokenKind::Cluster, root, self.servers.clone())?;
        let any = vec!["*".to_owned()];
        let scope = pb::ClusterScope {
            name: name.to_owned(),
            exports: any.clone(),
            imports: any,
            ..Default::default()
        };
        let request = pb::CreateTokenRequest {
            key: admin::idempotency_key()?,
            secret_hash: token.secret_hash().to_vec(),
            ttl_s: 600,
            scope: Some(Scope::Cluster(scope)),
        };
        self.admin.clone().create_token(request).await?;
        Ok(token)
    }

    async fn join(&self, name: &str, token: &JoinToken) -> Result<SimulatedMember> {
        let key = PrivateKey::generate()?;
        let tls = client_config(None, Arc::new(PinnedRoot::new(token.root_hash)), &[ALPN_H2]);
        let channel = channel(&self.servers, tls, &DialOptions::default())?;
        let request = pb::JoinRequest {
            secret: token.secret().to_vec(),
            csr: Csr::create(&key)?.der().to_vec(),
            projected: None,
        };
        let client = EnrollClient::new(channel);
        let reply = retry_while_unavailable(|| {
            let (mut client, request) = (client.clone(), request.clone());
            async move { Ok(client.join(request).await?.into_inner()) }
        })
        .await?;
        let Some(pb::join_reply::Joined::Cluster(joined)) = reply.joined else {
            bail!("the federation admitted something else than a cluster");
        };
        ensure!(joined.name == name, "the federation admitted {} instead", joined.name);
        let chain = reply.chain.into_iter().map(CertificateDer::from).collect();
        Ok(SimulatedMember {
            name: joined.name,
            trust_domain: TrustDomain::parse(&joined.trust_domain)?,
            federation: self.federation,
            identity: TlsIdentity::new(chain, &key)?,
            servers: self.bundle.clone(),
        })
    }
}

/// Retries on transient errors: a server may lag behind the one that admitted the cluster, or be busy with other joins.
///
/// # Errors
/// Fails on any other error, or on timeout.
pub(crate) async fn retry_while_unavailable<T, F: Future<Output = Result<T>>>(
    mut call: impl FnMut() -> F,
) -> Result<T> {
    let end = Instant::now() + RETRY_TIMEOUT;
    loop {
        let error = match call().await {
            Err(error) if Instant::now() < end => error,
            done => return done,
        };
        let is_transient = |s: &Status| matches!(s.code(), Code::Unavailable | Code::ResourceExhausted);
        if !error.downcast_ref::<Status>().is_some_and(is_transient) {
            return Err(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl SimulatedMember {
    /// Opens a gRPC channel to one server, authenticated as this cluster's agent.
    ///
    /// # Errors
    /// Fails if the address is malformed.
    pub(crate) fn channel(&self, server: &str) -> Result<Channel> {
        self.channel_to_any(&[server.to_owned()])
    }

    /// Opens a gRPC channel to the first of these servers that answers.
    ///
    /// # Errors
    /// Fails if an address is malformed.
    pub(crate) fn channel_to_any(&self, servers: &[String]) -> Result<Channel> {
        let policy = Arc::new(TrustDomainPolicy::servers(self.servers.clone()));
        let tls = client_config(Some(&self.identity), policy, &[ALPN_H2]);
        Ok(channel(servers, tls, &DialOptions::default())?)
    }
}
