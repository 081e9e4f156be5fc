//! `sealane check NAMESPACE/NAME --from CLUSTER`: a proxy of the calling cluster makes a test call, and reports each step.

mod failure;

use super::TestCallArgs;
use super::report::CheckOutcome;
use crate::commands::explain;
use anyhow::{Result, bail};
use failure::{TestCallFailure, TestCallStep};
use sealane_api::ask::{AnswerPart, Hop, Question, TestCall, TestCallFailureReason};
use sealane_api::{AgentMessage, Cause, ForeignObject};
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::text::one_line;
use sealane_diagnostics::problem::Code;
use serde::Serialize;
use std::process::ExitCode;
use std::time::Duration;

/// The called service, and the calling cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct TestCallEnds<'a> {
    pub(super) service: &'a ServiceKey,
    pub(super) from: &'a ClusterName,
}

/// The result of a test call.
#[derive(Debug, Serialize)]
struct TestCallReport {
    /// Whether every step succeeded, and `sealane status` has no error for the application that was called.
    ok: bool,
    service: String,
    from: String,
    /// The identity of the proxy that made the test call.
    proxy: String,
    /// The steps of the test call. The list ends at the first failed step.
    hops: Vec<Hop>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<String>,
    /// The known causes of failing calls to an exporting cluster. The test call can succeed despite them, if it went to
    /// another exporter or reached the wrong pod.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    causes: Vec<Cause>,
}

/// Makes the test call. The exit code says whether it succeeded.
///
/// # Errors
/// Fails if no proxy could make the call.
pub(super) async fn run(
    client: &StatusClient,
    TestCallEnds { service, from }: TestCallEnds<'_>,
    args: &TestCallArgs,
    format: OutputFormat,
) -> Result<ExitCode> {
    let call = TestCall {
        service: service.to_string(),
        port: args.port.map(Into::into),
        cluster: args.to.as_ref().map(ToString::to_string),
        http_path: args.http.clone(),
        proxy: args.proxy.clone(),
    };
    let parts = client.ask(from.as_str(), &Question::Call(call)).await?;
    let mut called = None;
    for part in parts {
        match part {
            AnswerPart::Hops(hops) => called = Some(hops),
            AnswerPart::Refused(why) => bail!("{from} did not make the call: {why}"),
            AnswerPart::Logs(_) => {}
        }
    }
    let Some(called) = called else { bail!("{from} did not make the call, and gave no reason: try again") };
    let failure = TestCallFailure::find(&called.hops, called.failure_reason);
    // Show the test call's steps even if the servers' `explain` query fails.
    let explained = client.explain(&service.to_string(), from.as_str()).await;
    let foreign = explained.as_ref().ok().and_then(|explained| foreign_advice(failure?, &explained.foreign));
    let (mut causes, no_route_reasons, access) = match explained {
        Ok(it) => (
            it.causes,
            if it.ready == Some(false) { it.reach } else { it.not_imported.into_iter().collect() },
            it.access,
        ),
        Err(_) => Default::default(),
    };
    let ok = failure.is_none() && !called.hops.is_empty();
    // A test call that succeeds does not show that the application answers the other calls. It follows no route.
    let stands = |cause: &Cause| {
        // An older server marks no cause as intermittent.
        (cause.intermittent || cause.code == Code::ApplicationHangs.as_str())
            && (cause.backend.is_some() || went_to(&called.hops, &cause.cluster))
    };
    causes.retain(|cause| {
        args.to.as_ref().is_none_or(|to| cause.cluster == to.as_str())
            && (!ok || cause.can_misroute() || cause.code == Code::CallsFail.as_str() || stands(cause))
    });
    let report = TestCallReport {
        ok: ok && !causes.iter().any(stands),
        service: service.to_string(),
        from: from.to_string(),
        hint: foreign
            .or_else(|| denial(failure?, &access))
            .or_else(|| advice(failure?, &called.hops, &causes, &no_route_reasons)),
        proxy: called.proxy,
        hops: called.hops,
        causes,
    };
    output::print(format, &report, text)?;
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn text(report: &TestCallReport) -> String {
    let TestCallReport { ok, service, from, proxy, hops, hint, causes } = report;
    let mut text = format!("{service} from {from}, called by {}\n", one_line(proxy.clone()));
    for hop in hops {
        let result = if hop.failed.is_some() { CheckOutcome::Failed } else { CheckOutcome::Passed };
        // Do not print a step's duration if it is below 100 microseconds.
        let took = match hop.took_us {
            0..100 => String::new(),
            us => format!(" ({:.1} ms)", Duration::from_micros(us).as_secs_f64() * 1e3),
        };
        let (name, at) = (one_line(hop.name.clone()), one_line(hop.at.clone()));
        text.push_str(&format!("  {} {name:<12} {at}{took}\n", result.mark()));
        if let Some(why) = &hop.failed {
            text.push_str(&format!("      {}\n", one_line(why.clone())));
        }
    }
    if let Some(hint) = hint {
        text.push_str(&format!("      {}\n", one_line(hint.clone())));
    }
    for [why, next_step] in causes.iter().map(explain::cause) {
        let result = if *ok { CheckOutcome::Warning } else { CheckOutcome::Failed };
        text.push_str(&format!("  {} {:<12} {why}\n      {next_step}\n", result.mark(), "cause"));
    }
    if proxy.contains("/sealane/gateway") {
        text.push_str("\nA gateway made the call, which tests no sidecar of a caller. --proxy NAMESPACE/POD chooses a sidecar.");
    }
    let is_answered = hops.last().is_some_and(|hop| TestCallStep::of(hop) == TestCallStep::Answer);
    let has_passed = !hops.is_empty() && hops.iter().all(|hop| hop.failed.is_none());
    if has_passed && !is_answered {
        text.push_str("\nIt opened a connection, and sent no request. --http / also tests that the application responds.");
    }
    text.push_str(match (ok, has_passed, is_answered) {
        (true, ..) => "\nthe call succeeded",
        (false, true, _) => "\nthe test call passed, but other calls to this service fail",
        (false, false, true) => "\nthe request failed",
        (false, false, false) => "\nthe call did not reach the application",
    });
    text
}

fn went_to(hops: &[Hop], cluster: &str) -> bool {
    hops.iter()
        .any(|hop| TestCallStep::of(hop) == TestCallStep::Place && hop.at.split(' ').next() == Some(cluster))
}

/// The advice for a failed call to a ForeignService.
fn foreign_advice(failure: TestCallFailure<'_>, foreign: &[ForeignObject]) -> Option<String> {
    foreign.iter().find(|object| object.kind == ForeignKind::Service.as_str())?;
    let mut unusable = foreign.iter().filter(|object| {
        [ForeignHealth::Untrusted, ForeignHealth::NotAccepted]
            .iter()
            .any(|health| object.state == health.as_str())
    });
    Some(match unusable.next_back() {
        Some(ForeignObject { kind, name, message, .. }) => format!("{kind} {name}: {message}"),
        None if failure.step == TestCallStep::Connection => "check the ForeignMesh's gateways, or without any the ForeignService's host".to_owned(),
        None => "check the ForeignService's host and identities, the ForeignMesh's dialect, and that the other mesh trusts this \
                 cluster (`sealane mesh show`) and admits this caller"
            .to_owned(),
    })
}

/// For a call that was denied, what the called cluster reports about its AccessPolicies.
fn denial(failure: TestCallFailure<'_>, access: &[AgentMessage]) -> Option<String> {
    if failure.reason != TestCallFailureReason::CallerDenied {
        return None;
    }
    let (_, cluster) = failure.at.rsplit_once(" in ")?;
    let there = access.iter().filter(|entry| entry.cluster == cluster);
    let messages: Vec<&str> = there.map(|entry| entry.message.as_str()).collect();
    (!messages.is_empty()).then(|| format!("the called cluster denied this caller: {}", messages.join("; ")))
}

/// The advice for the failed step of a test call. If the servers explain why there is no route, returns their explanation.
/// Returns `None` if the call went to an exporter whose failure cause is already known.
fn advice(
    failure: TestCallFailure<'_>,
    hops: &[Hop],
    causes: &[Cause],
    no_route_reasons: &[String],
) -> Option<String> {
    if !no_route_reasons.is_empty() && matches!(failure.step, TestCallStep::View | TestCallStep::Place) {
        return Some(no_route_reasons.join(" "));
    }
    let explains = |cause: &Cause| cause.code != Code::CallsFail.as_str() && went_to(hops, &cause.cluster);
    if causes.iter().any(explains) { None } else { hint(failure) }
}

/// The advice for a call that failed at this step.
fn hint(failure: TestCallFailure<'_>) -> Option<String> {
    Some(match failure.reason {
        TestCallFailureReason::HandshakeTimeout => format!(
            "the proxy at {} takes connections, but does not answer: check whether the sidecar of that \
             pod, or the gateway, hangs, and restart it",
            failure.at
        ),
        TestCallFailureReason::WrongPeerIdentity => {
            "the proxy that answered has a different identity than the exporter publishes for this pod: \
             compare the Pod's serviceAccountName with the identity of its sidecar, and check whether \
             another pod has this address now"
                .to_owned()
        }
        TestCallFailureReason::CallerDenied if matches!(failure.status, Some(300..=399 | 401)) => {
            "the request reached the called proxy, where an AccessPolicy refused it. A test request has no token and no \
             cookie, so a 401 or a login redirect is expected: use --http with a path that needs no login, or leave it out"
                .to_owned()
        }
        TestCallFailureReason::CallerDenied if failure.step == TestCallStep::Answer => {
            "an AccessPolicy refused the request at the called proxy: `sealane explain` names the policy and the cause".to_owned()
        }
        TestCallFailureReason::CallerDenied => {
            "the called side denied this caller, probably by an AccessPolicy: `sealane explain` names the policy, and the \
             callers that it denied"
                .to_owned()
        }
        TestCallFailureReason::RateLimited => {
            "a rate limit refused the request: that of a TrafficPolicy, or the application's own".to_owned()
        }
        TestCallFailureReason::Other => usual_hint(failure.step)?.to_owned(),
    })
}

/// The default troubleshooting hint for a failed step of a test call.
fn usual_hint(step: TestCallStep) -> Option<&'static str> {
    Some(match step {
        TestCallStep::View => {
            "`sealane explain` says why callers of this cluster have no route to the service"
        }
        TestCallStep::Identity => {
            "the proxy needs a valid certificate: check that its cluster's agent runs, and read the proxy's log"
        }
        TestCallStep::Place => {
            "no exporting cluster is available: `sealane explain` lists them with the reasons"
        }
        TestCallStep::Connection => {
            "check that the gateway or pod runs, and that no firewall or NetworkPolicy blocks its port"
        }
        TestCallStep::Encryption => {
            "check that a proxy of that cluster runs at this address, and that nothing in between terminates TLS. If a \
             certificate was refused, compare their clocks"
        }
        TestCallStep::Application => {
            "the call reaches the called cluster: check the application's pods, and the AccessPolicies \
             there"
        }
        TestCallStep::Answer => "the call reaches the application, but the request fails: see its own log",
        TestCallStep::Other => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hop(name: &str, failed: Option<&str>) -> Hop {
        Hop {
            name: name.to_owned(),
            at: "there".to_owned(),
            took_us: 1500,
            failed: failed.map(str::to_owned),
        }
    }

    /// The advice for the steps that a released proxy reports.
    fn advice_for(hops: &[Hop], causes: &[Cause], no_route_reasons: &[String]) -> Option<String> {
        advice(TestCallFailure::find(hops, None)?, hops, causes, no_route_reasons)
    }

    #[test]
    fn the_first_broken_step_is_marked_with_reason_and_next_step() {
        let report = TestCallReport {
            ok: false,
            service: "shop/pay".to_owned(),
            from: "east".to_owned(),
            proxy: "spiffe://east.test/ns/shop/sa/web".to_owned(),
            hops: vec![hop("view", None), hop("connection", Some("refused\u{1b}[2J"))],
            hint: advice_for(&[hop("connection", Some("refused"))], &[], &[]),
            causes: Vec::new(),
        };
        let output = text(&report);
        let lines: Vec<&str> = output.lines().collect();
        assert_eq!(lines[0], "shop/pay from east, called by spiffe://east.test/ns/shop/sa/web");
        assert_eq!(lines[1], "  ✓ view         there (1.5 ms)");
        assert_eq!(lines[2], "  ✗ connection   there (1.5 ms)");
        assert_eq!(lines[3], "      refused\\u001b[2J");
        assert!(lines[4].contains("firewall"));
        assert!(output.ends_with("the call did not reach the application"));
        let answered =
            TestCallReport { hops: vec![hop("answer", Some("it answered: HTTP/1.1 404"))], ..report };
        assert!(text(&answered).ends_with("the request failed"));
    }

    #[test]
    fn unresponsive_proxy_is_distinguished_from_rejected_certificates() {
        let hint_for = |why: &str| advice_for(&[hop("encryption", Some(why))], &[], &[]).unwrap();
        let timeout_text = "west direct e-1: the TLS handshake with there failed: it did not answer in time";
        assert!(
            hint_for(timeout_text).starts_with("the proxy at there takes connections, but does not answer")
        );
        let refused = "west direct e-1: the TLS handshake with there failed: the certificate has expired; \
                       west gateway: the TLS handshake with elsewhere failed: it did not answer in time";
        assert!(hint_for(refused).contains("compare their clocks"));
        let wrong_peer = "the peer is spiffe://west.test/ns/shop/sa/cart, which is not accepted here";
        assert!(hint_for(wrong_peer).contains("serviceAccountName"));
    }

    #[test]
    fn refused_test_request_does_not_blame_the_application() {
        let hops = [hop("answer", Some("the called proxy answered HTTP/1.1 401 Unauthorized"))];
        let failure = TestCallFailure::find(&hops, Some(TestCallFailureReason::CallerDenied)).unwrap();
        assert!(hint(failure).unwrap().contains("A test request has no token"));
        let hops = [hop("answer", Some("the called proxy answered HTTP/1.1 403 Forbidden"))];
        let failure = TestCallFailure::find(&hops, Some(TestCallFailureReason::CallerDenied)).unwrap();
        assert!(hint(failure).unwrap().contains("`sealane explain` names the policy and the cause"));
    }

    #[test]
    fn servers_explain_missing_route() {
        let no_route_reasons = ["No gateway of west is ready.".to_owned()];
        assert_eq!(
            advice_for(&[hop("place", Some("none"))], &[], &no_route_reasons).as_ref(),
            no_route_reasons.first()
        );
    }

    #[test]
    fn known_cause_replaces_generic_hint() {
        let [cluster, code, message, next_step] = ["west", "a-code", "why", "do it"].map(str::to_owned);
        let causes = vec![Cause { cluster, code, message, next_step, ..Cause::default() }];
        let to = |at: &str| {
            vec![Hop { at: at.to_owned(), ..hop("place", None) }, hop("connection", Some("refused"))]
        };
        assert!(advice_for(&to("north directly"), &causes, &[]).unwrap().contains("firewall"));
        let hops = to("west directly");
        let [service, from, proxy] = ["shop/pay", "east", "a proxy"].map(str::to_owned);
        let output = text(&TestCallReport {
            ok: false,
            service,
            from,
            proxy,
            hint: advice_for(&hops, &causes, &[]),
            hops,
            causes,
        });
        let expected = [
            "      refused",
            "  ✗ cause        calls to west fail: why",
            "      next step: do it (more: `sealane problem a-code`)",
            "",
            "the call did not reach the application",
        ];
        assert_eq!(output.lines().skip(3).collect::<Vec<_>>(), expected);
    }
}
