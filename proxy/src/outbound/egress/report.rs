//! Reports outside connections with their verdicts, for `stat`, `status` and suggestions.

use super::decision::{EgressCall, EgressError};
use crate::connections::ConnectionGuard;
use crate::context::ProxyContext;
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::telemetry::observed_calls::OutsideCall;
use sealane_core::diagnostics::outside::EgressVerdict;
use sealane_route::egress::Via;
use std::net::SocketAddr;

impl EgressCall {
    /// Attributes an allowed connection to this destination.
    pub(super) fn record(&self, context: &ProxyContext, connection: &ConnectionGuard, exit: Option<&Via>) {
        connection.record_outside(self.allowed_report(context, exit));
    }

    /// The report of an allowed connection, with the verdict of the current audit policies.
    pub(super) fn allowed_report<'a>(
        &'a self,
        context: &ProxyContext,
        exit: Option<&'a Via>,
    ) -> OutsideCall<'a> {
        let snapshot = context.current.load();
        let mut report = self.to_report();
        report.via = exit.map(|via| &via.service);
        if let Some(denial) = snapshot.egress.decide(&self.destination()).audited {
            (report.verdict, report.denied_by) = (EgressVerdict::Audited, denial.to_string());
        }
        report
    }

    /// Records a connection or a request that has no route.
    pub(super) fn record_failure(&self, context: &ProxyContext, from: SocketAddr, error: &EgressError) {
        let connection = context.connections.begin(TrafficDirection::Passthrough, None, from);
        connection.update(|info| info.upstream = Some(self.dialled.to_string()));
        let (mut report, mut result) = (self.to_report(), ConnectionResult::Failed);
        if error.is_refusal() {
            (report.verdict, result) = (EgressVerdict::Refused, ConnectionResult::Refused);
        }
        match error {
            EgressError::Denied { policies, .. }
            | EgressError::DeniedWithoutName { policies, .. }
            | EgressError::DeniedWithEch { policies, .. }
            | EgressError::InternalAddress { policies, .. } => report.denied_by.clone_from(policies),
            EgressError::NoExit { service, .. } => report.via = Some(service),
            EgressError::NoName | EgressError::Unresolved { .. } | EgressError::NoAddress(_) => {}
        }
        connection.record_outside(report);
        connection.end(result, error.to_string());
    }

    fn to_report(&self) -> OutsideCall<'_> {
        OutsideCall {
            to: self.dialled,
            claimed_name: self.claimed_name.as_ref(),
            dns_names: &self.dns_names,
            source: self.source,
            is_opaque: self.is_opaque,
            lookup: self.lookup,
            verdict: EgressVerdict::Allowed,
            denied_by: String::new(),
            via: None,
        }
    }
}
