//! Reports calls from pods without a proxy that gateways refuse: in the log, and on Kubernetes as Events on the agent's pod.
//! The callers themselves see only a closed connection.
//!
//! Invariant: each agent replica reports on the gateways connected to it, whether or not it is the leader. So every refusal
//! is reported by one replica.

use sealane_agent_k8s::AgentEventRecorder;
use sealane_agent_model::proxy_config::{DeniedCalls, ProxyStatus};
use sealane_core::time::Millis;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How often the same refused call is reported again, and the age after which it is no longer reported. An API server keeps
/// Events for an hour.
const REPEAT_INTERVAL_MS: u64 = 3_600_000;
/// The maximum number of refused calls reported per `REPEAT_INTERVAL_MS`. It keeps a caller with many addresses from
/// flooding the cluster with Events.
const MAX_REPORTS_PER_INTERVAL: usize = 64;
/// The minimum interval between checks for refused calls, because proxies report constantly.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// When each call that a gateway refused was last reported.
type ReportedRefusals = BTreeMap<RefusedCall, Millis>;

/// A call to an import that a gateway refused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RefusedCall {
    service: String,
    caller: String,
    reason: String,
}

/// Reports refused calls until stopped.
pub async fn run_refused_call_reporter(
    mut proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    recorder: Option<AgentEventRecorder>,
    stop: CancellationToken,
) {
    let mut reported = ReportedRefusals::new();
    loop {
        let due = {
            let proxies = proxies.borrow_and_update();
            take_due(proxies.values().flat_map(|proxy| &proxy.judged), &mut reported, clock::now())
        };
        for RefusedCall { service, caller, reason } in due {
            tracing::warn!(service, caller, reason, "a gateway refused the call of a pod without a sidecar");
            if let Some(recorder) = &recorder {
                let message = format!("a gateway refused a call from {caller} to {service}: {reason}");
                recorder.warn("CallRefused", &message).await;
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = watch_ext::next_change(&mut proxies) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(MIN_CHECK_INTERVAL) => {}
        }
    }
}

/// Returns the gateways' refused calls that are due to be reported, and marks them as reported.
fn take_due<'a>(
    denied_calls: impl Iterator<Item = &'a DeniedCalls>,
    reported: &mut ReportedRefusals,
    now: Millis,
) -> Vec<RefusedCall> {
    reported.retain(|_, at| now.since(*at) < REPEAT_INTERVAL_MS);
    let mut due = Vec::new();
    for call in denied_calls.filter(|call| now.since(Millis(call.last_ms)) < REPEAT_INTERVAL_MS) {
        let (Some(service), Some(reason)) = (&call.service, &call.reason) else { continue };
        let (service, caller, reason) = (service.clone(), call.caller.clone(), reason.clone());
        let refused = RefusedCall { service, caller, reason };
        if reported.len() < MAX_REPORTS_PER_INTERVAL && !reported.contains_key(&refused) {
            reported.insert(refused.clone(), now);
            due.push(refused);
        }
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(caller: &str, reason: Option<&str>, last_ms: u64) -> DeniedCalls {
        DeniedCalls {
            service: Some("shop/cart".to_owned()),
            caller: caller.to_owned(),
            policy: String::new(),
            detail: Default::default(),
            passed: false,
            calls: 1,
            last_ms,
            reason: reason.map(str::to_owned),
        }
    }

    #[test]
    fn refused_caller_is_reported_once_an_hour() {
        let mut reported = ReportedRefusals::new();
        let mut callers = |calls: &[DeniedCalls], now: u64| -> Vec<String> {
            take_due(calls.iter(), &mut reported, Millis(now))
                .into_iter()
                .map(|refused| refused.caller)
                .collect()
        };
        let calls = |last_ms| [call("a", Some("no pod"), last_ms), call("b", None, last_ms)];
        assert_eq!(callers(&calls(0), 0), ["a"], "a policy says itself whom it refuses");
        assert!(callers(&calls(1), REPEAT_INTERVAL_MS - 1).is_empty());
        assert_eq!(callers(&calls(1), REPEAT_INTERVAL_MS), ["a"]);
        assert!(callers(&calls(1), 2 * REPEAT_INTERVAL_MS).is_empty(), "it has not called since");
    }

    #[test]
    fn reports_are_capped_for_many_callers() {
        let calls: Vec<DeniedCalls> =
            (0..2 * MAX_REPORTS_PER_INTERVAL).map(|n| call(&n.to_string(), Some("no pod"), 0)).collect();
        let mut reported = ReportedRefusals::new();
        assert_eq!(take_due(calls.iter(), &mut reported, Millis(0)).len(), MAX_REPORTS_PER_INTERVAL);
        assert!(take_due(calls.iter(), &mut reported, Millis(1)).is_empty());
    }
}
