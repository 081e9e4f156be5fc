//! Reports calls from pods without a proxy that gateways refuse: in the log, and on Kubernetes as Events on the agent's pod.
//! The callers themselves see only a closed connection.
//!
//! Invariant: each agent replica reports on the gateways connected to it, whether or not it is the leader. So every refusal
//! is reported by one replica.

use sealane_agent_k8s::Bell;
use sealane_agent_model::proxy_config::{Judged, ProxyStatus};
use sealane_core::time::Millis;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How often a refusal is reported again, and its maximum age. An API server keeps Events for an hour.
const AGAIN_MS: u64 = 3_600_000;
/// Keeps a caller with many addresses from flooding the cluster with Events.
const MOST: usize = 64;
/// Throttles the checks, because proxies report constantly.
const REST: Duration = Duration::from_secs(1);

/// When each refusal was last reported.
type Told = BTreeMap<Refused, Millis>;

/// A call to an import that a gateway refused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Refused {
    service: String,
    caller: String,
    reason: String,
}

/// Reports refused calls until stopped.
pub async fn keep_telling_refused(
    mut proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    bell: Option<Bell>,
    stop: CancellationToken,
) {
    let mut told = Told::new();
    loop {
        let due = {
            let proxies = proxies.borrow_and_update();
            due(proxies.values().flat_map(|proxy| &proxy.judged), &mut told, clock::now())
        };
        for Refused { service, caller, reason } in due {
            tracing::warn!(service, caller, reason, "a gateway refused the call of a pod without a sidecar");
            if let Some(bell) = &bell {
                let message = format!("a gateway refused a call from {caller} to {service}: {reason}");
                bell.warn("CallRefused", &message).await;
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = watch_ext::next(&mut proxies) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(REST) => {}
        }
    }
}

/// Returns the refusals to report now, and marks them as reported.
fn due<'a>(judged: impl Iterator<Item = &'a Judged>, told: &mut Told, now: Millis) -> Vec<Refused> {
    told.retain(|_, at| now.since(*at) < AGAIN_MS);
    let mut due = Vec::new();
    for call in judged.filter(|call| now.since(Millis(call.last_ms)) < AGAIN_MS) {
        let (Some(service), Some(reason)) = (&call.service, &call.reason) else { continue };
        let (service, caller, reason) = (service.clone(), call.caller.clone(), reason.clone());
        let refused = Refused { service, caller, reason };
        if told.len() < MOST && !told.contains_key(&refused) {
            told.insert(refused.clone(), now);
            due.push(refused);
        }
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(caller: &str, reason: Option<&str>, last_ms: u64) -> Judged {
        Judged {
            service: Some("shop/cart".to_owned()),
            caller: caller.to_owned(),
            policy: String::new(),
            passed: false,
            calls: 1,
            last_ms,
            reason: reason.map(str::to_owned),
        }
    }

    #[test]
    fn a_refused_caller_is_named_once_an_hour_for_as_long_as_it_calls() {
        let mut told = Told::new();
        let mut callers = |calls: &[Judged], now: u64| -> Vec<String> {
            due(calls.iter(), &mut told, Millis(now)).into_iter().map(|refused| refused.caller).collect()
        };
        let calls = |last_ms| [call("a", Some("no pod"), last_ms), call("b", None, last_ms)];
        assert_eq!(callers(&calls(0), 0), ["a"], "a policy says itself whom it refuses");
        assert!(callers(&calls(1), AGAIN_MS - 1).is_empty());
        assert_eq!(callers(&calls(1), AGAIN_MS), ["a"]);
        assert!(callers(&calls(1), 2 * AGAIN_MS).is_empty(), "it has not called since");
    }

    #[test]
    fn who_calls_from_many_addresses_is_not_told_for_each() {
        let calls: Vec<Judged> = (0..2 * MOST).map(|n| call(&n.to_string(), Some("no pod"), 0)).collect();
        let mut told = Told::new();
        assert_eq!(due(calls.iter(), &mut told, Millis(0)).len(), MOST);
        assert!(due(calls.iter(), &mut told, Millis(1)).is_empty());
    }
}
