//! Finds the opaque connections whose port has since got an `http` access rule or a rate limit. The proxy
//! cannot begin to parse in the middle of a stream, so their callers must reconnect.

use crate::config::snapshot::{Backend, ConfigSnapshot};
use crate::connections::{OpenConnection, RevocationReason};
use crate::inbound::port_policy::{PolicyScope, PortPolicy};
use sealane_core::name::ServiceKey;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The exports that have a rate limit.
pub(super) fn limited_exports(snapshot: &ConfigSnapshot) -> impl Iterator<Item = &ServiceKey> {
    let has_limit = |backend: &Arc<Backend>| backend.rate_limit.is_some();
    let limited =
        snapshot.inbound.iter().filter(move |(_, inbound)| inbound.ports.values().flatten().any(has_limit));
    limited.map(|(service, _)| service)
}

/// Sends GOAWAY on the sessions of such connections, so that callers move their requests to new ones. Terminates those whose
/// caller an enforced rule restricts. Returns the numbers of the others that escape a rate limit.
pub(super) fn retire(open: &[OpenConnection], snapshot: &ConfigSnapshot) -> BTreeSet<u64> {
    let limited: BTreeSet<&ServiceKey> = limited_exports(snapshot).collect();
    let mut unlimited = BTreeSet::new();
    for connection in open {
        let Some((application, access)) = connection.opaque_to.zip(connection.access.as_ref()) else {
            continue;
        };
        let rate_limit = match PolicyScope::of(connection.is_local, connection.service.as_ref()) {
            PolicyScope::Export(service) if !limited.contains(&service) => None,
            scope => scope.rate_limit(snapshot, application, None),
        };
        let (policy, port) = (PortPolicy { access: access.table(), rate_limit }, application.port());
        if !policy.needs_http(port) {
            continue;
        }
        connection.session_goaway.iter().for_each(CancellationToken::cancel);
        let caller = connection.peer.as_ref().and_then(|id| Some(snapshot.peer_of(id)?.caller(id)));
        let rules = policy.access.request_rules(caller.as_ref(), port);
        if rules.is_some_and(|rules| rules.restricts_caller()) {
            connection.revoked.revoke(RevocationReason::NeedsRequestChecks);
        } else if policy.rate_limit.is_some() {
            unlimited.insert(connection.number);
        }
    }
    unlimited
}
