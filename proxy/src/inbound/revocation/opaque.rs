//! Finds the opaque connections whose port has since got an access rule with methods or paths, or a rate limit. The proxy
//! cannot begin to parse in the middle of a stream, so their callers must reconnect.

use crate::config::snapshot::{Backend, ConfigSnapshot};
use crate::context::ProxyContext;
use crate::inbound::port_policy::{PolicyScope, PortPolicy};
use crate::telemetry::connections::{OPAQUE_REVOKED, OpenConnection};
use sealane_core::name::ServiceKey;
use sealane_route::access::PolicyMode;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Sends GOAWAY on the sessions of such connections, so that callers move their requests to new ones. Terminates those whose
/// caller an enforced rule restricts. Returns the others that escape a rate limit.
pub(super) fn retire(context: &ProxyContext, snapshot: &ConfigSnapshot) -> Vec<OpenConnection> {
    let needs_http = |backend: &Arc<Backend>| PortPolicy::of(backend).needs_http(backend.app_port);
    let services =
        snapshot.inbound.iter().filter(|(_, inbound)| inbound.ports.values().flatten().any(needs_http));
    let services: BTreeSet<&ServiceKey> = services.map(|(service, _)| service).collect();
    let mut unlimited = Vec::new();
    if services.is_empty() && snapshot.mesh.is_none() {
        return unlimited;
    }
    for connection in context.connections.open() {
        let Some(application) = connection.opaque_to else { continue };
        let (scope, port) =
            (PolicyScope::of(connection.is_local, connection.service.as_ref()), application.port());
        if matches!(&scope, PolicyScope::Export(service) if !services.contains(service)) {
            continue;
        }
        let policy = PortPolicy::find(snapshot, &scope, application);
        let Some(policy) = policy.filter(|policy| policy.needs_http(port)) else { continue };
        connection.session_goaway.iter().for_each(CancellationToken::cancel);
        let caller = connection.peer.as_ref().and_then(|id| Some(snapshot.peer_of(id)?.caller(id)));
        let rules = policy.access.request_rules(caller.as_ref(), port);
        if rules.is_some_and(|rules| rules.mode == PolicyMode::Enforce && !rules.allows_all()) {
            connection.revoked.revoke(OPAQUE_REVOKED);
        } else if policy.rate_limit.is_some() {
            unlimited.push(connection);
        }
    }
    unlimited
}
