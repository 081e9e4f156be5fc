//! The caller's side of an exit: names the outside host, and fails over if the exit cannot reach it.

pub(crate) use crate::session::exit_connect::ExitTarget;

use super::connect::ConnectAttempts;
use super::failure::RelayFailure;
use super::upstream::OpenedUpstream;
use crate::balance::retry::{ReplayState, RetryDecision};
use crate::config::snapshot::UpstreamChoice;
use crate::context::ProxyContext;
use crate::io::relay::{RelayError, RelaySide};
use crate::telemetry::connection_stats::ConnectFailure;
use crate::timeouts::EXIT_RESPONSE_TIMEOUT;
use http::StatusCode;
use sealane_core::diagnostics::summary::CallFailureReason;
use tokio::time::timeout;

impl ConnectAttempts<'_> {
    /// Asks an exit to connect to the target. If it does not, records why, and returns `None`.
    pub(super) async fn connect_through_exit(
        &mut self,
        context: &ProxyContext,
        choice: &UpstreamChoice,
        mut opened: OpenedUpstream,
        target: &ExitTarget,
    ) -> Option<OpenedUpstream> {
        let response = timeout(EXIT_RESPONSE_TIMEOUT, target.request(&mut opened.upstream)).await;
        match response.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(response) if response.status == StatusCode::OK => return Some(opened),
            Ok(response) if response.status == StatusCode::SERVICE_UNAVAILABLE => {
                self.eject_and_record(context, choice, &response.reason, response.to_failure());
            }
            Ok(response) => {
                // The exit itself works. If it was ejected, this ends its trial.
                choice.health.record_success();
                self.record_failure(choice, &response.reason, response.to_failure());
            }
            Err(source) => {
                let broken = RelayError { side: RelaySide::Tls, source, has_read_data: false };
                let RelayFailure { decision, why, reason, .. } =
                    RelayFailure::of(&broken, ReplayState::NothingRead, &context.identity);
                let failure = ConnectFailure::new(reason.unwrap_or(CallFailureReason::Broken), &why)
                    .at(opened.reached.address);
                match decision {
                    RetryDecision::RetrySameEndpoint => self.allow_retry(choice, &why),
                    RetryDecision::Fail => self.record_failure(choice, &why, failure),
                    RetryDecision::EjectAndRetry | RetryDecision::EjectAndFail => {
                        self.eject_and_record(context, choice, &why, failure)
                    }
                }
            }
        }
        None
    }
}
