//! The failed step of a test call and its reason, as types.

use sealane_api::ask::{Hop, TestCallFailureReason};

/// A step of a test call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TestCallStep {
    Name,
    View,
    Identity,
    Route,
    Endpoint,
    Connection,
    Encryption,
    Application,
    Answer,
    /// The timeout of the whole call, or a step of a newer proxy.
    Other,
}

impl TestCallStep {
    pub(super) fn of(hop: &Hop) -> Self {
        match hop.name.as_str() {
            "name" => TestCallStep::Name,
            "view" => TestCallStep::View,
            "identity" => TestCallStep::Identity,
            "route" => TestCallStep::Route,
            "place" => TestCallStep::Endpoint,
            "connection" => TestCallStep::Connection,
            "encryption" => TestCallStep::Encryption,
            "application" => TestCallStep::Application,
            "answer" => TestCallStep::Answer,
            _ => TestCallStep::Other,
        }
    }
}

/// The cluster that a test call went to. Proxies of all versions begin the endpoint step with it.
pub(super) fn called_cluster(hops: &[Hop]) -> Option<&str> {
    hops.iter().find(|hop| TestCallStep::of(hop) == TestCallStep::Endpoint)?.at.split(' ').next()
}

#[derive(Debug, Clone, Copy)]
pub(super) struct TestCallFailure<'a> {
    pub(super) step: TestCallStep,
    /// What the step tried to reach.
    pub(super) at: &'a str,
    pub(super) reason: TestCallFailureReason,
    /// The HTTP status, if the message quotes a status line.
    pub(super) status: Option<u16>,
}

impl<'a> TestCallFailure<'a> {
    /// The first failed step; `None` if all passed.
    pub(super) fn find(hops: &'a [Hop], reported: Option<TestCallFailureReason>) -> Option<Self> {
        let (hop, message) = hops.iter().find_map(|hop| Some((hop, hop.failed.as_deref()?)))?;
        // The proxy's steps go on after the name, and it reports the reason of its own.
        let reported = reported.filter(|_| TestCallStep::of(hop) != TestCallStep::Name);
        let reason = reported.unwrap_or_else(|| legacy_reason(hop, message));
        let status =
            message.split_once(" HTTP/").and_then(|(_, line)| line.split([' ', ':']).nth(1)?.parse().ok());
        Some(TestCallFailure { step: TestCallStep::of(hop), at: &hop.at, reason, status })
    }
}

/// Derives the reason from the message. Proxies, agents and servers up to 97fed365 pass on nothing else. Add no new reason here.
fn legacy_reason(hop: &Hop, message: &str) -> TestCallFailureReason {
    // The message may list other addresses that the proxy tried, so the timeout must name that of this step.
    let timeout = format!("the TLS handshake with {} failed: it did not answer in time", hop.at);
    match TestCallStep::of(hop) {
        TestCallStep::Encryption if message.contains(&timeout) => TestCallFailureReason::HandshakeTimeout,
        TestCallStep::Encryption if message.contains("which is not accepted here") => {
            TestCallFailureReason::WrongPeerIdentity
        }
        _ if message.contains("the peer does not accept its identity") => TestCallFailureReason::CallerDenied,
        TestCallStep::Answer if message.contains(" 429") => TestCallFailureReason::RateLimited,
        _ => TestCallFailureReason::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_counts_only_without_a_reported_reason() {
        use TestCallFailureReason::{CallerDenied, Other, RateLimited};
        for (step, message, legacy) in [
            ("answer", "it answered: HTTP/1.1 429 Too Many Requests", RateLimited),
            ("application", "the peer does not accept its identity", CallerDenied),
        ] {
            let hops = [Hop {
                name: step.to_owned(),
                at: String::new(),
                took_us: 0,
                failed: Some(message.to_owned()),
            }];
            let reason =
                |json| TestCallFailure::find(&hops, serde_json::from_str(json).unwrap()).unwrap().reason;
            assert_eq!(
                ["null", r#""rate_limited""#, r#""of_a_newer_version""#].map(reason),
                [legacy, RateLimited, Other]
            );
        }
    }
}
