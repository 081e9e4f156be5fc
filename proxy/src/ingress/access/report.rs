//! Reports violations of the Gateway's policies to the agent.

use crate::authz::audit::{AuditEvent, AuditOutcome};
use crate::context::ProxyContext;
use sealane_route::access::Denial;
use sealane_trust::clock;

/// All clients count as one caller. Their addresses would evict each other, and rewrite the policy's status all the time.
const CALLER: &str = "outside clients";

pub(super) fn record_violation(context: &ProxyContext, denials: &[Denial], outcome: AuditOutcome) {
    let snapshot = context.current.load();
    let service = snapshot.ingress.as_ref().map(|ingress| &ingress.service);
    context
        .metrics
        .authz_audit
        .record(AuditEvent { service, caller: CALLER, denials, outcome }, clock::now());
}
