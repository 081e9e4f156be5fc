//! Keeps the policies of one HTTP connection up to date.
//!
//! The rules are selected for a host and a client address. Both rarely change within a connection, so the last selection is cached.

use super::report::record_violation;
use crate::authz::audit::{AuditOutcome, describe};
use crate::authz::ext_authz::request::{CheckPeer, CheckPeers, ForwardedClient};
use crate::authz::rate_limit::RateLimit;
use crate::config::snapshot::ConfigSnapshot;
use crate::context::ProxyContext;
use crate::enforce::{AccessOutcome, CallerPolicy, Enforcer, ProtectedHeaders, UpgradeRequest};
use crate::outbound::http::authorizer::AuthorizerClient;
use futures::future::BoxFuture;
use sealane_http::{FilterStage, PeerBucket};
use sealane_route::access::{Denial, OutsideClient, PolicyMode};
use sealane_route::matches::RouteRequest;
use sealane_runtime::acceptor;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::time::Instant;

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
    upgrade: Option<UpgradeRequest>,
}

/// What applies to one address and one host under one configuration.
pub(super) struct PolicySelection {
    address: IpAddr,
    host: String,
    /// The IPv4 address or the IPv6 /64.
    source: Arc<str>,
    access_version: u64,
    pub(super) policy: Arc<CallerPolicy>,
}

impl PolicySelection {
    fn is_current(&self, snapshot: &ConfigSnapshot) -> bool {
        self.access_version == snapshot.access_version
            && self.policy.limiter.as_ref().map(|limiter| &limiter.limit) == rate_limit(snapshot)
    }
}

fn rate_limit(snapshot: &ConfigSnapshot) -> Option<&Arc<RateLimit>> {
    snapshot.ingress.as_ref()?.rate_limit.as_ref()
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

    /// Whether the Gateway has neither an AccessPolicy nor a rate limit. While that holds, only the first call takes a lock.
    pub(super) fn is_unrestricted(&self, snapshot: &ConfigSnapshot) -> bool {
        if self.version_without_policies.load(Ordering::Relaxed) != snapshot.access_version {
            if !snapshot.own_access.table().is_empty() {
                return false;
            }
            self.version_without_policies.store(snapshot.access_version, Ordering::Relaxed);
        }
        rate_limit(snapshot).is_none()
    }

    /// The policies for the connection's next request.
    pub(super) fn select_for_request(
        &self,
        snapshot: &ConfigSnapshot,
        address: IpAddr,
        host: &str,
    ) -> Arc<PolicySelection> {
        let mut last = self.last();
        last.upgrade = None;
        last.selection
            .take_if(|last| last.address != address || last.host != host || !last.is_current(snapshot));
        Arc::clone(last.selection.get_or_insert_with(|| Arc::new(self.select(snapshot, address, host))))
    }

    fn select(&self, snapshot: &ConfigSnapshot, address: IpAddr, host: &str) -> PolicySelection {
        let client = OutsideClient { address: Some(address), host: host.to_owned() };
        let table = snapshot.own_access.table();
        let rules = table.outside_request_rules(&client, self.port);
        let limiter = rate_limit(snapshot)
            .map(|limit| self.context.rate_limiters.of_gateway(limit, Instant::now().into_std()));
        let policy = Arc::new(CallerPolicy {
            // What refuses a preflight refuses the client as such, and so its tunnels too.
            connection_denials: rules
                .as_ref()
                .map(|rules| rules.decide_preflight().denied)
                .unwrap_or_default(),
            accepts_only_http: limiter.is_some() || table.mode() == Some(PolicyMode::Enforce),
            protected_headers: ProtectedHeaders::of_gateway(&table),
            rules,
            limiter,
        });
        let source = acceptor::source(address).to_string().into();
        PolicySelection {
            address,
            host: client.host,
            source,
            access_version: snapshot.access_version,
            policy,
        }
    }

    /// After an HTTP/1 upgrade: waits until the policies would refuse the request that began it.
    pub(crate) async fn wait_upgrade_denied(&self) {
        let LastRequest { selection, upgrade } = std::mem::take(&mut *self.last());
        if let Some(selection) = selection {
            self.wait_tunnel_denied(selection, upgrade).await;
        }
    }

    async fn wait_tunnel_denied(&self, admitted: Arc<PolicySelection>, upgrade: Option<UpgradeRequest>) {
        let current = &self.context.current;
        let is_allowed = || {
            let snapshot = current.load();
            let newer = (!admitted.is_current(&snapshot))
                .then(|| self.select(&snapshot, admitted.address, &admitted.host));
            newer.as_ref().unwrap_or(&admitted).policy.allows_tunnel(upgrade.as_ref(), &current.key_sets)
        };
        self.context.connections.wait_access_denied(is_allowed).await;
    }
}

/// The client of one request, for the shared filters.
#[derive(Clone)]
pub(super) struct IngressEnforcer<'a> {
    pub(super) connection: &'a ClientAccess,
    pub(super) selection: Arc<PolicySelection>,
    pub(super) is_https: bool,
    pub(super) answers_preflight: bool,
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
        self.connection.last().upgrade = Some(upgrade);
    }

    fn tunnel_denied(&self, upgrade: Option<UpgradeRequest>) -> BoxFuture<'a, ()> {
        Box::pin(self.connection.wait_tunnel_denied(Arc::clone(&self.selection), upgrade))
    }

    fn mark_audited(&self, _: &impl RouteRequest, denials: &[Denial], outcome: &mut AccessOutcome) {
        let separator = if outcome.audit.is_empty() { "" } else { "; " };
        outcome.audit.extend([separator, describe(denials).as_str()]);
    }

    fn record_violation(&self, denials: &[Denial], outcome: AuditOutcome) {
        record_violation(self.context(), denials, outcome);
    }
}
