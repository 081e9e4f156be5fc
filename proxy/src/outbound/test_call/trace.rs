//! The steps of a test call, as its reply lists them. A failed step is the last.

use super::target::TestTarget;
use crate::config::snapshot::UpstreamRoute;
use crate::outbound::test_observer::{StepFailure, TestConnection, TestObservation, TestStep};
use sealane_http::ProxyErrorKind;
use sealane_proto::summary::v1::{Hop, Hops, TestCallFailureReason, TestCallPath};
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct TestCallTrace {
    hops: Vec<Hop>,
    path: TestCallPath,
}

/// A step's name in the API.
fn step_name(step: TestStep) -> &'static str {
    match step {
        TestStep::View => "view",
        TestStep::Identity => "identity",
        TestStep::Dns => "dns",
        TestStep::Policy => "policy",
        TestStep::Route => "route",
        TestStep::Endpoint => "place",
        TestStep::Connection => "connection",
        TestStep::Encryption => "encryption",
        TestStep::Application => "application",
        TestStep::Answer => "answer",
        TestStep::Timeout => "time",
    }
}

impl TestCallTrace {
    pub(super) fn add(&mut self, step: TestStep, at: impl ToString, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let name = step_name(step).to_owned();
        self.hops.push(Hop { name, at: at.to_string(), took_us, failed: String::new() });
    }

    /// Marks the failed step, and drops those after it.
    pub(super) fn into_reply(mut self, proxy: String, failure: Option<StepFailure>) -> Hops {
        let reason = failure.as_ref().map_or(TestCallFailureReason::Unspecified, |failure| failure.reason);
        if let Some(StepFailure { step, message, .. }) = failure {
            match self.hops.iter().position(|hop| hop.name == step_name(step)) {
                Some(at) => self.hops.truncate(at + 1),
                None => self.add(step, "", Duration::ZERO),
            }
            if let Some(last) = self.hops.last_mut() {
                last.failed = message;
            }
        }
        Hops { proxy, hops: self.hops, failure_reason: reason.into(), path: Some(self.path) }
    }

    /// Adds the steps from the route to the application. Fails if the call needed a connection, and got none.
    pub(super) fn add_path(
        &mut self,
        target: &TestTarget<'_>,
        seen: &TestObservation,
    ) -> Result<(), StepFailure> {
        self.path.status = Some(seen.record.status.into()).filter(|status| *status != 0);
        self.path.grpc_status = seen.record.grpc_status.map(Into::into);
        self.add_route(target, seen);
        let failures =
            seen.failed.iter().map(|(to, failure)| format!("{}: {}", to.choice.cluster, failure.message));
        let failures = failures.collect::<Vec<_>>().join("; ");
        // A refusal of the caller says more than an unreachable endpoint.
        let most_specific = seen.failed.iter().min_by_key(|(connection, _)| connection.peer.is_none());
        match (&seen.reached, most_specific, &seen.own_error) {
            (Some(connection), ..) => self.add_connection(connection, &failures),
            (None, Some((connection, failure)), _) => {
                self.add_connection(connection, "");
                if connection.peer.is_none() && failure.step == TestStep::Application {
                    // The called proxy refused before the handshake.
                    self.hops.retain(|hop| hop.name != step_name(TestStep::Encryption));
                }
                return Err(StepFailure { message: failures, ..failure.clone() });
            }
            (None, None, Some(error)) if error.kind() == ProxyErrorKind::Unavailable => {
                return Err(StepFailure::new(TestStep::Endpoint, error.details()));
            }
            (None, None, _) => {}
        }
        Ok(())
    }

    fn add_route(&mut self, target: &TestTarget<'_>, seen: &TestObservation) {
        let path = &mut self.path;
        path.backend = seen.backend.as_ref().unwrap_or(&target.request.service).to_string();
        let mut text = match (&seen.rule, &target.request.cluster) {
            (Some((matcher, at)), _) => {
                let rule = &matcher.routes().rules[*at];
                path.route =
                    format!("{} {} rules[{}]", matcher.routes().kind.as_str(), rule.route, rule.index);
                let backend = seen.backend.as_ref().map(|backend| format!(", backend {backend}"));
                format!("{}{}", path.route, backend.unwrap_or_default())
            }
            (None, Some(cluster)) => format!("skipped, because {cluster} was asked for"),
            (None, None) if target.matcher().is_some() => "no rule applies".to_owned(),
            (None, None) => "default (the service's own endpoints)".to_owned(),
        };
        if let Some(policy) = target.port.routing.as_ref().and_then(|routing| routing.service.policy.as_ref())
        {
            path.policy.clone_from(&policy.name);
            text = format!("{text}, TrafficPolicy {}", policy.name);
        }
        self.add(TestStep::Route, text, Duration::ZERO);
    }

    fn add_connection(&mut self, connection: &TestConnection, skipped: &str) {
        let TestConnection { choice, address, peer, connect_time, handshake_time } = connection;
        self.path.cluster = choice.cluster.to_string();
        self.path.endpoint = match &choice.via {
            UpstreamRoute::Pod(application) | UpstreamRoute::Plaintext(application) => {
                application.to_string()
            }
            via => via.endpoint().map(ToString::to_string).unwrap_or_default(),
        };
        let skipped = if skipped.is_empty() { String::new() } else { format!(" (skipped: {skipped})") };
        self.add(
            TestStep::Endpoint,
            format!("{} by {}{skipped}", choice.cluster, choice.via),
            Duration::ZERO,
        );
        self.add(TestStep::Connection, address, *connect_time);
        if choice.dial.as_ref().is_ok_and(|dial| dial.mtls.is_some()) {
            self.add(TestStep::Encryption, peer.as_ref().unwrap_or(address), *handshake_time);
        }
        self.add(
            TestStep::Application,
            format!("{} in {}", self.path.backend, choice.cluster),
            Duration::ZERO,
        );
    }
}
