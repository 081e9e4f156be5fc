//! The size-limited format in which replicas share their proxies' caller reports. Pure.
//!
//! Call counts are omitted and times are rounded, so a constant caller causes one write per [`TIME_ROUNDING_PERIOD_MS`].

use sealane_agent_model::proxy_config::{Judged, ProxyStatus};
use sealane_core::time::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Times are rounded down to a multiple of this.
const STEP: u64 = 300_000;
/// A live replica rewrites a non-empty report in every rounding period.
const STALE: u64 = 3 * STEP;
/// Byte limit for one replica's callers. The ConfigMap holds 1 MiB for all replicas.
const ROOM: usize = 24_000;
/// Limit on the listed pods whose sidecar is bypassed. A condition names fewer.
const PODS: usize = 20;

/// One replica's report.
#[derive(Debug, Serialize, Deserialize)]
struct Said {
    at_ms: u64,
    calls: Vec<Call>,
    /// The pods whose sidecars report that callers bypass them.
    uncaptured: Vec<String>,
}

/// A caller as a proxy reports it. Denied callers sort first, so that they survive truncation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Call {
    passed: bool,
    caller: String,
    policy: String,
    service: Option<String>,
    reason: Option<String>,
    /// The pod of the reporting proxy.
    pod: Option<String>,
    gateway: bool,
    last_ms: u64,
}

fn rounded(ms: u64) -> u64 {
    ms - ms % STEP
}

/// Serializes the report of a replica's proxies; empty if there is nothing to report.
pub(super) fn write<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>, now: Millis) -> String {
    let (mut calls, mut uncaptured) = (BTreeSet::new(), BTreeSet::new());
    for proxy in proxies {
        calls.extend(proxy.judged.iter().map(|judged| Call::of(proxy, judged)));
        if proxy.uncaptured.is_some() {
            uncaptured.extend(proxy.pod.clone());
        }
    }
    if calls.is_empty() && uncaptured.is_empty() {
        return String::new();
    }
    let mut room = ROOM;
    let fits = |call: &Call| {
        // Count the following comma.
        let length = serde_json::to_string(call).map_or(ROOM, |text| text.len() + 1);
        let left = room.checked_sub(length);
        room = left.unwrap_or_default();
        left.is_some()
    };
    let calls = calls.into_iter().take_while(fits).collect();
    let uncaptured = uncaptured.into_iter().take(PODS).collect();
    // Serializing strings and numbers cannot fail.
    serde_json::to_string(&Said { at_ms: rounded(now.0), calls, uncaptured }).unwrap_or_default()
}

/// Parses the other replicas' reports into one synthetic proxy per entry. Also returns a parse error, if any.
pub(super) fn read(
    texts: &BTreeMap<String, String>,
    own: &str,
    now: Millis,
) -> (Vec<ProxyStatus>, Option<String>) {
    let (mut proxies, mut flaw) = (Vec::new(), None);
    for (replica, text) in texts.iter().filter(|(replica, _)| *replica != own) {
        match serde_json::from_str::<Said>(text) {
            // Skip a stale report: its replica is gone, and its proxies have connected to another one.
            Ok(said) if now.since(Millis(said.at_ms)) > STALE => {}
            Ok(said) => {
                proxies.extend(said.calls.into_iter().map(Call::reported));
                let uncaptured =
                    |pod| ProxyStatus { uncaptured: Some(String::new()), ..proxy(false, Some(pod)) };
                proxies.extend(said.uncaptured.into_iter().map(uncaptured));
            }
            Err(error) => flaw = Some(format!("cannot parse the report of the replica {replica}: {error}")),
        }
    }
    (proxies, flaw)
}

impl Call {
    fn of(proxy: &ProxyStatus, judged: &Judged) -> Self {
        Call {
            passed: judged.passed,
            caller: judged.caller.clone(),
            policy: judged.policy.clone(),
            service: judged.service.clone(),
            reason: judged.reason.clone(),
            pod: proxy.pod.clone(),
            gateway: proxy.role == "gateway",
            last_ms: rounded(judged.last_ms),
        }
    }

    fn reported(self) -> ProxyStatus {
        let Call { passed, caller, policy, service, reason, pod, gateway, last_ms } = self;
        let judged = Judged { service, caller, policy, passed, calls: 1, last_ms, reason };
        ProxyStatus { judged: vec![judged], ..proxy(gateway, pod) }
    }
}

/// A placeholder for a proxy of another replica.
fn proxy(gateway: bool, pod: Option<String>) -> ProxyStatus {
    ProxyStatus {
        role: if gateway { "gateway" } else { "sidecar" },
        spiffe_id: String::new(),
        pod,
        inbound_address: String::new(),
        draining: false,
        sent_version: 0,
        applied_version: 0,
        applied_revision: String::new(),
        error: String::new(),
        unreached: None,
        uncaptured: None,
        bypassed: None,
        judged: Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const NOW: Millis = Millis(10 * STEP);

    fn judged(caller: &str, passed: bool, calls: u64, last_ms: u64) -> Judged {
        let (service, policy) = (Some("shop/cart".to_owned()), "shop/cart".to_owned());
        Judged { service, caller: caller.to_owned(), policy, passed, calls, last_ms, reason: None }
    }

    fn sidecar(judged: Vec<Judged>) -> ProxyStatus {
        ProxyStatus { judged, ..proxy(false, Some("shop/a".to_owned())) }
    }

    /// A proxy that reports a caller.
    pub(crate) fn called() -> ProxyStatus {
        sidecar(vec![judged("a", true, 1, NOW.0)])
    }

    fn heard(text: String, own: &str, now: Millis) -> Vec<ProxyStatus> {
        let (proxies, flaw) = read(&BTreeMap::from([("agent-1".to_owned(), text)]), own, now);
        assert_eq!(flaw, None);
        proxies
    }

    #[test]
    fn another_replica_hears_what_proxies_report() {
        let refused = Judged {
            service: Some("shop/far".to_owned()),
            policy: String::new(),
            reason: Some("no pod has this address".to_owned()),
            ..judged("10.0.0.9", false, 1, STEP)
        };
        let gateway = ProxyStatus { judged: vec![refused], ..proxy(true, None) };
        let called = sidecar(vec![judged("b", true, 1, STEP)]);
        let uncaptured = ProxyStatus { uncaptured: Some(String::new()), ..sidecar(vec![]) };
        let all = [gateway, called, uncaptured];
        let text = write(all.iter(), NOW);
        assert_eq!(heard(text.clone(), "agent-0", NOW), all);
        assert!(heard(text.clone(), "agent-1", NOW).is_empty(), "it knows its own");
        assert!(heard(text, "agent-0", NOW.plus(STALE + 1)).is_empty(), "the replica is gone");
    }

    #[test]
    fn who_calls_all_the_time_is_written_about_once_in_a_step() {
        let text =
            |calls, last_ms, now| write([sidecar(vec![judged("a", false, calls, last_ms)])].iter(), now);
        let first = text(1, NOW.0, NOW);
        assert_eq!(text(900, NOW.0 + STEP - 1, NOW.plus(STEP - 1)), first);
        assert_ne!(text(900, NOW.0 + STEP, NOW.plus(STEP)), first);
        assert_eq!(write([sidecar(vec![])].iter(), NOW), "");
    }

    #[test]
    fn refused_callers_are_told_first_and_no_more_than_there_is_room_for() {
        let long = "é\"".repeat(300);
        let caller = |n: u64| judged(&format!("{n:04}{long}"), n.is_multiple_of(2), 1, NOW.0);
        let text = write([sidecar((0..200).map(caller).collect())].iter(), NOW);
        assert!(text.len() < ROOM + 100, "{}", text.len());
        let heard = heard(text, "agent-0", NOW);
        assert!(heard.len() > 10 && heard.iter().all(|proxy| !proxy.judged[0].passed), "{}", heard.len());
    }

    #[test]
    fn a_text_that_can_not_be_read_hides_no_other() {
        let good = write([sidecar(vec![judged("a", false, 1, NOW.0)])].iter(), NOW);
        let texts = [("agent-1".to_owned(), "{".to_owned()), ("agent-2".to_owned(), good)];
        let (proxies, flaw) = read(&BTreeMap::from(texts), "agent-0", NOW);
        assert_eq!(proxies.len(), 1);
        assert!(flaw.unwrap().contains("the replica agent-1"));
    }
}
