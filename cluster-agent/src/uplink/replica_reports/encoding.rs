//! The size-limited format in which replicas share their proxies' caller reports. Pure.
//!
//! Call counts are omitted and times are rounded, so a caller that calls constantly causes only one ConfigMap write per
//! [`TIME_ROUNDING_PERIOD_MS`].

use sealane_agent_model::proxy_config::{DenialDetail, DeniedCalls, ProxyStatus, RuleVersion};
use sealane_core::time::Millis;
use sealane_proto::hello::{FEATURE_EGRESS, FEATURE_EGRESS_V2, FEATURE_TRAFFIC_POLICY_V2};
use sealane_proto::required_features;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Timestamps in a replica's report are rounded down to a multiple of this period.
const TIME_ROUNDING_PERIOD_MS: u64 = 300_000;
/// The age after which a replica's report is stale. A live replica rewrites a non-empty report in every rounding period.
const MAX_REPORT_AGE_MS: u64 = 3 * TIME_ROUNDING_PERIOD_MS;
/// Byte limit for one replica's callers. The ConfigMap holds 1 MiB for all replicas.
const MAX_CALLS_BYTES: usize = 24_000;
/// Limit on the listed pods whose sidecar is bypassed. A condition names fewer pods than this.
const MAX_UNCAPTURED_PODS: usize = 20;
/// Byte limit for each list of proxies that are too old. It fits about a hundred pods.
const MAX_OUTDATED_BYTES: usize = 4_000;

/// One replica's report.
#[derive(Debug, Serialize, Deserialize)]
struct ReplicaReport {
    at_ms: u64,
    calls: Vec<ReportedCall>,
    /// The pods whose sidecars report that callers bypass them.
    uncaptured: Vec<String>,
    /// The pods whose sidecars report that outbound traffic bypasses them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    bypassed: Vec<String>,
    /// The proxies that are too old for rules with methods or paths: a sidecar's pod, or `None` for gateways.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    outdated: Vec<Option<String>>,
    /// The proxies that are too old only for some fields of a TrafficPolicy, in the same form.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    without_traffic_policy_v2: Vec<Option<String>>,
    /// The proxies that support methods and paths, but no deny, token or authorizer, in the same form.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    without_end_user_rules: Vec<Option<String>>,
    /// The proxies that are too old for EgressPolicies, in the same form.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    without_egress: Vec<Option<String>>,
    /// The proxies that enforce EgressPolicies, but not their newer fields, in the same form.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    without_egress_v2: Vec<Option<String>>,
}

/// A caller as a proxy reports it. Denied callers sort first, so that they survive truncation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ReportedCall {
    passed: bool,
    caller: String,
    policy: String,
    #[serde(flatten)]
    detail: DenialDetail,
    service: Option<String>,
    reason: Option<String>,
    /// The pod of the reporting proxy.
    pod: Option<String>,
    gateway: bool,
    last_ms: u64,
}

fn rounded(ms: u64) -> u64 {
    ms - ms % TIME_ROUNDING_PERIOD_MS
}

/// Serializes the report of a replica's proxies; empty if there is nothing to report.
pub(super) fn write<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>, now: Millis) -> String {
    let (mut calls, mut uncaptured, mut bypassed) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let [mut outdated, mut without_v2, mut without_end_user, mut without_egress, mut without_egress_v2] =
        [const { BTreeSet::new() }; 5];
    for proxy in proxies {
        let can_be_listed = proxy.pod.is_some() || proxy.role == "gateway";
        if can_be_listed && proxy.is_outdated {
            outdated.insert(proxy.pod.clone());
        } else if can_be_listed && proxy.lacks(FEATURE_TRAFFIC_POLICY_V2) {
            without_v2.insert(proxy.pod.clone());
        }
        if can_be_listed && proxy.lacks(FEATURE_EGRESS) {
            without_egress.insert(proxy.pod.clone());
        }
        if can_be_listed && proxy.lacks_only_egress_v2() {
            without_egress_v2.insert(proxy.pod.clone());
        }
        if can_be_listed && proxy.unsupported_rules() == Some(RuleVersion::EndUser) {
            without_end_user.insert(proxy.pod.clone());
        }
        calls.extend(proxy.judged.iter().map(|denied| ReportedCall::of(proxy, denied)));
        if proxy.uncaptured.is_some() {
            uncaptured.extend(proxy.pod.clone());
        }
        if proxy.bypassed.is_some() {
            bypassed.extend(proxy.pod.clone());
        }
    }
    let too_old = [outdated, without_v2, without_end_user, without_egress, without_egress_v2];
    if calls.is_empty()
        && uncaptured.is_empty()
        && bypassed.is_empty()
        && too_old.iter().all(BTreeSet::is_empty)
    {
        return String::new();
    }
    let mut bytes_left = MAX_CALLS_BYTES;
    let fits = |call: &ReportedCall| {
        // Add one byte for the comma between JSON array elements.
        let length = serde_json::to_string(call).map_or(MAX_CALLS_BYTES, |text| text.len() + 1);
        let left = bytes_left.checked_sub(length);
        bytes_left = left.unwrap_or_default();
        left.is_some()
    };
    let calls = calls.into_iter().take_while(fits).collect();
    let [uncaptured, bypassed] =
        [uncaptured, bypassed].map(|pods| pods.into_iter().take(MAX_UNCAPTURED_PODS).collect());
    let [outdated, without_traffic_policy_v2, without_end_user_rules, without_egress, without_egress_v2] =
        too_old.map(truncate_outdated);
    let report = ReplicaReport {
        at_ms: rounded(now.0),
        calls,
        uncaptured,
        bypassed,
        outdated,
        without_traffic_policy_v2,
        without_end_user_rules,
        without_egress,
        without_egress_v2,
    };
    // Serialization cannot fail, because the report holds only strings and numbers.
    serde_json::to_string(&report).unwrap_or_default()
}

fn truncate_outdated(proxies: BTreeSet<Option<String>>) -> Vec<Option<String>> {
    let mut bytes = 0;
    let fits = |pod: &Option<String>| {
        bytes += pod.as_ref().map_or(0, String::len) + 3;
        bytes <= MAX_OUTDATED_BYTES
    };
    proxies.into_iter().take_while(fits).collect()
}

/// Parses the other replicas' reports into one synthetic proxy per entry. Also returns a parse error, if any.
pub(super) fn read(
    texts: &BTreeMap<String, String>,
    own: &str,
    now: Millis,
) -> (Vec<ProxyStatus>, Option<String>) {
    let (mut proxies, mut parse_error) = (Vec::new(), None);
    for (replica, text) in texts.iter().filter(|(replica, _)| *replica != own) {
        match serde_json::from_str::<ReplicaReport>(text) {
            // Skip a stale report: its replica is gone, and its proxies have connected to another one.
            Ok(report) if now.since(Millis(report.at_ms)) > MAX_REPORT_AGE_MS => {}
            Ok(report) => {
                proxies.extend(report.calls.into_iter().map(ReportedCall::into_proxy_status));
                let uncaptured =
                    |pod| ProxyStatus { uncaptured: Some(String::new()), ..proxy(false, Some(pod)) };
                proxies.extend(report.uncaptured.into_iter().map(uncaptured));
                let bypassed = |pod| ProxyStatus { bypassed: Some(String::new()), ..proxy(false, Some(pod)) };
                proxies.extend(report.bypassed.into_iter().map(bypassed));
                let outdated =
                    |pod: Option<String>| ProxyStatus { is_outdated: true, ..proxy(pod.is_none(), pod) };
                proxies.extend(report.outdated.into_iter().map(outdated));
                for (pods, features) in [
                    (report.without_traffic_policy_v2, &[FEATURE_TRAFFIC_POLICY_V2][..]),
                    (report.without_end_user_rules, &required_features::WITH_CAPTURE[..]),
                    (report.without_egress, &[FEATURE_EGRESS][..]),
                    (report.without_egress_v2, &[FEATURE_EGRESS_V2][..]),
                ] {
                    let lacking = |pod: Option<String>| ProxyStatus {
                        missing_features: features.to_vec(),
                        ..proxy(pod.is_none(), pod)
                    };
                    proxies.extend(pods.into_iter().map(lacking));
                }
            }
            Err(error) => {
                parse_error = Some(format!("cannot parse the report of the replica {replica}: {error}"))
            }
        }
    }
    (proxies, parse_error)
}

impl ReportedCall {
    fn of(proxy: &ProxyStatus, denied: &DeniedCalls) -> Self {
        ReportedCall {
            passed: denied.passed,
            caller: denied.caller.clone(),
            policy: denied.policy.clone(),
            detail: denied.detail,
            service: denied.service.clone(),
            reason: denied.reason.clone(),
            pod: proxy.pod.clone(),
            gateway: proxy.role == "gateway",
            last_ms: rounded(denied.last_ms),
        }
    }

    fn into_proxy_status(self) -> ProxyStatus {
        let ReportedCall { passed, caller, policy, detail, service, reason, pod, gateway, last_ms } = self;
        let denied = DeniedCalls { service, caller, policy, detail, passed, calls: 1, last_ms, reason };
        ProxyStatus { judged: vec![denied], ..proxy(gateway, pod) }
    }
}

/// Builds a placeholder `ProxyStatus` for a proxy that is connected to another agent replica.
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
        is_outdated: false,
        missing_features: Vec::new(),
        is_worker: false,
        judged: Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const NOW: Millis = Millis(10 * TIME_ROUNDING_PERIOD_MS);

    fn denied_calls(caller: &str, passed: bool, calls: u64, last_ms: u64) -> DeniedCalls {
        let (service, policy) = (Some("shop/cart".to_owned()), "shop/cart".to_owned());
        DeniedCalls {
            service,
            caller: caller.to_owned(),
            policy,
            detail: DenialDetail::default(),
            passed,
            calls,
            last_ms,
            reason: None,
        }
    }

    fn sidecar(denied: Vec<DeniedCalls>) -> ProxyStatus {
        ProxyStatus { judged: denied, ..proxy(false, Some("shop/a".to_owned())) }
    }

    /// A test sidecar whose status reports one caller that no policy allows.
    pub(crate) fn called() -> ProxyStatus {
        sidecar(vec![denied_calls("a", true, 1, NOW.0)])
    }

    fn read_reports(text: String, own: &str, now: Millis) -> Vec<ProxyStatus> {
        let (proxies, parse_error) = read(&BTreeMap::from([("agent-1".to_owned(), text)]), own, now);
        assert_eq!(parse_error, None);
        proxies
    }

    #[test]
    fn other_replica_reads_the_proxy_reports() {
        let refused = DeniedCalls {
            service: Some("shop/far".to_owned()),
            policy: String::new(),
            reason: Some("no pod has this address".to_owned()),
            ..denied_calls("10.0.0.9", false, 1, TIME_ROUNDING_PERIOD_MS)
        };
        let gateway = ProxyStatus { judged: vec![refused], ..proxy(true, None) };
        let called = sidecar(vec![denied_calls("b", true, 1, TIME_ROUNDING_PERIOD_MS)]);
        let uncaptured = ProxyStatus { uncaptured: Some(String::new()), ..sidecar(vec![]) };
        let outdated = |proxy| ProxyStatus { is_outdated: true, ..proxy };
        let without_v2 = ProxyStatus { missing_features: vec![FEATURE_TRAFFIC_POLICY_V2], ..sidecar(vec![]) };
        let without_deny =
            ProxyStatus { missing_features: required_features::WITH_CAPTURE.into(), ..sidecar(vec![]) };
        let all = [
            gateway,
            called,
            uncaptured,
            ProxyStatus { bypassed: Some(String::new()), ..sidecar(vec![]) },
            outdated(proxy(true, None)),
            outdated(sidecar(vec![])),
            without_v2,
            without_deny,
            ProxyStatus { missing_features: vec![FEATURE_EGRESS], ..sidecar(vec![]) },
            ProxyStatus { missing_features: vec![FEATURE_EGRESS_V2], ..sidecar(vec![]) },
        ];
        let text = write(all.iter(), NOW);
        assert_eq!(read_reports(text.clone(), "agent-0", NOW), all);
        assert!(read_reports(text.clone(), "agent-1", NOW).is_empty(), "it knows its own");
        assert!(
            read_reports(text, "agent-0", NOW.plus(MAX_REPORT_AGE_MS + 1)).is_empty(),
            "the replica is gone"
        );
    }

    #[test]
    fn rule_and_cause_are_optional_fields_of_the_released_format() {
        let report = |fields: &str| {
            let rest = r#""service":"shop/cart","reason":null,"pod":"shop/a","gateway":false,"last_ms":0"#;
            let call = format!(r#"{{"passed":false,"caller":"a","policy":"shop/cart",{fields}{rest}}}"#);
            format!(r#"{{"at_ms":{},"calls":[{call}],"uncaptured":[]}}"#, NOW.0)
        };
        let rewritten = |fields| write(read_reports(report(fields), "agent-0", NOW).iter(), NOW);
        for fields in ["", r#""rule":0,"cause":"token_expired","#] {
            assert_eq!(rewritten(fields), report(fields));
        }
        assert_eq!(rewritten(r#""rule":1,"cause":"of_a_newer_version","#), report(r#""rule":1,"#));
    }

    #[test]
    fn constant_caller_is_written_once_per_period() {
        let text = |calls, last_ms, now| {
            write([sidecar(vec![denied_calls("a", false, calls, last_ms)])].iter(), now)
        };
        let first = text(1, NOW.0, NOW);
        assert_eq!(
            text(900, NOW.0 + TIME_ROUNDING_PERIOD_MS - 1, NOW.plus(TIME_ROUNDING_PERIOD_MS - 1)),
            first
        );
        assert_ne!(text(900, NOW.0 + TIME_ROUNDING_PERIOD_MS, NOW.plus(TIME_ROUNDING_PERIOD_MS)), first);
        assert_eq!(write([sidecar(vec![])].iter(), NOW), "");
    }

    #[test]
    fn denied_callers_come_first_and_report_is_size_limited() {
        let long = "é\"".repeat(300);
        let caller = |n: u64| denied_calls(&format!("{n:04}{long}"), n.is_multiple_of(2), 1, NOW.0);
        let text = write([sidecar((0..200).map(caller).collect())].iter(), NOW);
        assert!(text.len() < MAX_CALLS_BYTES + 100, "{}", text.len());
        let reports = read_reports(text, "agent-0", NOW);
        assert!(
            reports.len() > 10 && reports.iter().all(|proxy| !proxy.judged[0].passed),
            "{}",
            reports.len()
        );
    }

    #[test]
    fn unparsable_report_does_not_hide_others() {
        let good = write([sidecar(vec![denied_calls("a", false, 1, NOW.0)])].iter(), NOW);
        let texts = [("agent-1".to_owned(), "{".to_owned()), ("agent-2".to_owned(), good)];
        let (proxies, parse_error) = read(&BTreeMap::from(texts), "agent-0", NOW);
        assert_eq!(proxies.len(), 1);
        assert!(parse_error.unwrap().contains("the replica agent-1"));
    }
}
