//! Keeps the policies of one HTTP connection up to date.
//!
//! The rules are selected for a host and a client address. Both rarely change within a connection, so the last selection is cached.

use super::report::record_violation;
use super::selection::{PolicySelection, RuleId, gateway_rate_limit};
use crate::authz::audit::{AuditOutcome, describe};
use crate::authz::ext_authz::request::{CheckPeer, CheckPeers, ForwardedClient};
use crate::config::snapshot::ConfigSnapshot;
use crate::context::ProxyContext;
use crate::enforce::{AccessOutcome, Enforcer, UpgradeRequest};
use crate::outbound::http::authorizer::AuthorizerClient;
use futures::future::BoxFuture;
use sealane_http::{FilterStage, PeerBucket};
use sealane_route::access::Denial;
use sealane_route::matches::RouteRequest;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The policies of one connection to an HTTP or HTTPS listener.
pub(crate) struct ClientAccess {
    context: Arc<ProxyContext>,
    port: u16,
    /// An `access_version` at which the Gateway had no AccessPolicy.
    version_without_policies: AtomicU64,
    own_identity: OnceLock<String>,
    last: Mutex<LastRequest>,
}

#[derive(Default)]
struct LastRequest {
    selection: Option<Arc<PolicySelection>>,
    /// The rules whose policies an HTTP/1 request for an upgrade has passed.
    rules: Arc<[RuleId]>,
    upgrade: Option<UpgradeRequest>,
}

impl ClientAccess {
    pub(crate) fn new(context: &Arc<ProxyContext>, port: u16) -> Self {
        ClientAccess {
            context: Arc::clone(context),
            port,
            version_without_policies: AtomicU64::new(u64::MAX),
            own_identity: OnceLock::new(),
            last: Mutex::default(),
        }
    }

    fn last(&self) -> MutexGuard<'_, LastRequest> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the Gateway and its routes have neither an AccessPolicy nor a rate limit. While that holds, only the first call takes a lock.
    pub(crate) fn is_unrestricted(&self, snapshot: &ConfigSnapshot) -> bool {
        if self.version_without_policies.load(Ordering::Relaxed) != snapshot.access_version {
            if !snapshot.own_access.table().is_empty() {
                return false;
            }
            self.version_without_policies.store(snapshot.access_version, Ordering::Relaxed);
        }
        gateway_rate_limit(snapshot).is_none()
            && !snapshot.ingress.as_ref().is_some_and(|ingress| ingress.router.has_policies())
    }

    /// The policies for the connection's next request.
    pub(crate) fn select_for_request(
        &self,
        snapshot: &ConfigSnapshot,
        address: IpAddr,
        host: &str,
    ) -> Arc<PolicySelection> {
        let mut last = self.last();
        last.upgrade = None;
        last.selection.take_if(|last| {
            last.address != address || last.client.host != host || !last.is_current(snapshot)
        });
        Arc::clone(last.selection.get_or_insert_with(|| {
            Arc::new(PolicySelection::new(&self.context, snapshot, address, host, self.port))
        }))
    }

    /// After an HTTP/1 upgrade: waits until the policies would refuse the request that began it.
    pub(crate) async fn wait_upgrade_denied(&self) {
        let LastRequest { selection, rules, upgrade } = std::mem::take(&mut *self.last());
        if let Some(selection) = selection {
            self.wait_tunnel_denied(selection, rules, upgrade).await;
        }
    }

    async fn wait_tunnel_denied(
        &self,
        admitted: Arc<PolicySelection>,
        rules: Arc<[RuleId]>,
        upgrade: Option<UpgradeRequest>,
    ) {
        let current = &self.context.current;
        let is_allowed = || {
            let snapshot = current.load();
            let newer = (!admitted.is_current(&snapshot)).then(|| {
                PolicySelection::new(
                    &self.context,
                    &snapshot,
                    admitted.address,
                    &admitted.client.host,
                    self.port,
                )
            });
            let selection = newer.as_ref().unwrap_or(&admitted);
            let of_routes = selection.route_policies(&rules);
            of_routes
                .iter()
                .chain([&selection.gateway])
                .all(|policy| policy.allows_tunnel(upgrade.as_ref(), &current.key_sets))
        };
        self.context.connections.wait_access_denied(is_allowed).await;
    }
}

/// The client of one request, for the shared filters.
#[derive(Clone)]
pub(crate) struct IngressEnforcer<'a> {
    pub(crate) connection: &'a ClientAccess,
    pub(crate) selection: Arc<PolicySelection>,
    /// The rules of routes whose policies apply to the request.
    pub(crate) rules: Arc<[RuleId]>,
    pub(crate) is_https: bool,
    /// Whether the request is a preflight that its rule's CORS filter answers.
    pub(crate) answers_preflight: bool,
}

impl<'a> Enforcer<'a> for IngressEnforcer<'a> {
    const PROTECTS: &'static str = "Gateway";
    const RATE_LIMIT_STAGE: FilterStage = FilterStage::EdgeRateLimit;

    fn context(&self) -> &'a ProxyContext {
        &self.connection.context
    }

    fn token_queue(&self) -> PeerBucket {
        PeerBucket::of(&self.selection.source)
    }

    fn rate_limit_key(&self) -> &Arc<str> {
        &self.selection.source
    }

    fn answers_preflight(&self) -> bool {
        self.answers_preflight
    }

    fn check_peers(&self) -> CheckPeers<'_> {
        let ClientAccess { context, port, own_identity, .. } = self.connection;
        let own = own_identity.get_or_init(|| context.identity.current().spiffe_id.to_string());
        let (address, scheme) = (self.selection.address, if self.is_https { "https" } else { "http" });
        CheckPeers {
            source: CheckPeer { address: (address, 0).into(), principal: None },
            destination: CheckPeer { address: (Ipv4Addr::UNSPECIFIED, *port).into(), principal: Some(own) },
            forwarded: Some(ForwardedClient { address: address.to_string(), scheme }),
        }
    }

    fn authorizer_client(&self) -> AuthorizerClient<'a> {
        let ClientAccess { context, port, .. } = self.connection;
        AuthorizerClient { context, application: (Ipv4Addr::LOCALHOST, *port).into(), namespace: None }
    }

    fn set_upgrade(&self, upgrade: UpgradeRequest) {
        let mut last = self.connection.last();
        (last.rules, last.upgrade) = (Arc::clone(&self.rules), Some(upgrade));
    }

    fn tunnel_denied(&self, upgrade: Option<UpgradeRequest>) -> BoxFuture<'a, ()> {
        Box::pin(self.connection.wait_tunnel_denied(
            Arc::clone(&self.selection),
            Arc::clone(&self.rules),
            upgrade,
        ))
    }

    fn mark_audited(&self, _: &impl RouteRequest, denials: &[Denial], outcome: &mut AccessOutcome) {
        let separator = if outcome.audit.is_empty() { "" } else { "; " };
        outcome.audit.extend([separator, describe(denials).as_str()]);
    }

    fn record_violation(&self, denials: &[Denial], outcome: AuditOutcome) {
        record_violation(self.context(), denials, outcome);
    }
}
