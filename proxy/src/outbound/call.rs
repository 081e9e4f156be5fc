//! Who makes an outbound call, and with which identity. A gateway calls for pods without a proxy, with delegated certificates.

use super::connection_route::ConnectionRoute;
use super::egress::service_endpoint;
use super::migration;
use super::test_observer::TestCallObserver;
use crate::config::snapshot::{DialConfig, DrawPurpose, MtlsDial, OutboundPort, UpstreamChoice};
use crate::connections::{ConnectionGuard, RevocationReason};
use crate::context::ProxyContext;
use crate::io::tcp_stream::ClientStream;
use crate::session::exit_connect::ExitTarget;
use crate::session::migration::MigrationRequest;
use crate::session::pool::PoolKey;
use crate::tls;
use sealane_balance::hash::{mix, stable_hash};
use sealane_trust::tls::{TlsClientConfig, TlsIdentity};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use tokio::sync::oneshot::Receiver;
use tokio_util::sync::CancellationToken;

/// The parameters of one outbound connection.
#[derive(Debug)]
pub(crate) struct OutboundCall<'a> {
    /// The upstream candidates to choose from.
    pub(crate) choices: &'a [Arc<UpstreamChoice>],
    /// The route of a TCP connection, whose port's load balancer picks among the candidates.
    pub(crate) route: Option<&'a ConnectionRoute>,
    /// The client's affinity, if it has one.
    pub(crate) client: Option<CallAffinity>,
    /// The pod for which a gateway calls. `None` in a sidecar.
    pub(crate) delegated: Option<DelegatedCaller>,
    /// Set for a test call, which ejects nothing.
    pub(crate) test: Option<&'a TestCallObserver>,
    /// The TLS that an ingress adds to an opaque connection.
    pub(crate) backend_tls: Option<&'a tls::backend::BackendTlsClient>,
    /// The outside host, if the candidates are exits.
    pub(crate) exit: Option<&'a ExitTarget>,
}

/// How a connection with affinity picks its candidate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallAffinity {
    /// The key for rendezvous hashing.
    pub(super) hash: u64,
    /// The index of a candidate of the pod that the client keeps. An index needs less memory in each connection than a hash.
    pub(super) kept_choice: Option<u32>,
}

impl CallAffinity {
    pub(crate) fn by_hash(hash: u64) -> Self {
        CallAffinity { hash, kept_choice: None }
    }

    /// Prefers the pod that the port remembers, if any.
    pub(super) fn at_port(port: &OutboundPort, hash: u64) -> Self {
        let index = |pod: u64| port.choices.iter().position(|choice| choice.affinity_hash == pod);
        let kept_choice = port.affinity_pod(hash).and_then(index).and_then(|at| u32::try_from(at).ok());
        CallAffinity { hash, kept_choice }
    }
}

/// A pod without a proxy, on whose behalf a gateway calls.
#[derive(Debug, Clone)]
pub(crate) struct DelegatedCaller {
    /// The delegated identity to present.
    pub(crate) identity: TlsIdentity,
    /// The pod's address; `None` for a test call.
    pub(crate) source: Option<IpAddr>,
    /// Cancelled when the pod's address is released or reassigned.
    pub(crate) revoked: CancellationToken,
}

/// The ClientIP affinity hash of a client: the hash of its pod's address. In a sidecar the loopback address is the same in
/// every pod, so it is replaced by a random number that is fixed for this process.
pub(crate) fn client_hash(client: IpAddr, delegated: Option<&DelegatedCaller>) -> u64 {
    static OWN: LazyLock<u64> = LazyLock::new(rand::random);
    let address = client.to_canonical();
    if address.is_loopback() && delegated.is_none() {
        *OWN
    } else {
        stable_hash(address.to_string().as_bytes())
    }
}

/// A uniformly random number, which is always the same for a client with affinity. Draws with different `purpose` are
/// independent.
pub(super) fn client_draw(affinity_hash: Option<u64>, purpose: DrawPurpose) -> u32 {
    affinity_hash.map_or_else(rand::random, |hash| (mix(hash.wrapping_add(purpose as u64)) >> 32) as u32)
}

/// The pool key of a caller: only streams with the same key share a session.
pub(super) fn pool_key(context: &ProxyContext, delegated: Option<&DelegatedCaller>) -> PoolKey {
    let identity = delegated.map_or(&context.identity, |delegated| &delegated.identity);
    PoolKey { origin: delegated.and_then(|delegated| delegated.source), certificate: identity.certified() }
}

impl<'call> OutboundCall<'call> {
    /// A call to these candidates under the proxy's own identity.
    pub(crate) fn new(choices: &'call [Arc<UpstreamChoice>]) -> Self {
        OutboundCall {
            choices,
            route: None,
            client: None,
            delegated: None,
            test: None,
            backend_tls: None,
            exit: None,
        }
    }

    /// The identity presented to peers.
    pub(super) fn identity<'a>(&'a self, context: &'a ProxyContext) -> &'a TlsIdentity {
        self.delegated.as_ref().map_or(&context.identity, |delegated| &delegated.identity)
    }

    pub(super) fn tls(&self, mtls: &MtlsDial) -> Arc<TlsClientConfig> {
        match &self.delegated {
            Some(delegated) => mtls.tls.with_identity(&delegated.identity),
            None => Arc::clone(&mtls.tls),
        }
    }

    /// Migrates a bulk transfer out of its session on request, until the connection is revoked. Returns the reason.
    pub(super) async fn supervise(
        &self,
        context: &ProxyContext,
        dial: &DialConfig,
        connection: &ConnectionGuard,
        migration: Option<Receiver<Box<MigrationRequest<ClientStream>>>>,
    ) -> RevocationReason {
        tokio::select! {
            why = self.wait_revoked(context, dial, connection) => why,
            why = migration::migrate_on_request(context, self, dial, migration) => why,
        }
    }

    /// Waits until the connection is revoked, and returns the reason.
    async fn wait_revoked(
        &self,
        context: &ProxyContext,
        dial: &DialConfig,
        connection: &ConnectionGuard,
    ) -> RevocationReason {
        if let Some(endpoint) = service_endpoint::address_of(dial).filter(|_| self.test.is_none()) {
            // Box the future, so that other connections do not need its memory.
            return Box::pin(service_endpoint::wait_refused(context, connection, endpoint)).await;
        }
        let Some(delegated) = &self.delegated else {
            return connection.wait_revoked(&dial.cluster_removed).await;
        };
        tokio::select! {
            over = connection.wait_revoked(&dial.cluster_removed) => over,
            () = delegated.revoked.cancelled() => RevocationReason::SourceReassigned,
        }
    }
}
