//! Counts calls that policies denied or would deny, and calls that a gateway did not forward. The agent receives the counts,
//! so that users can see why a call fails.

use prometheus_client::metrics::counter::Counter;
use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::Wire;
use sealane_route::access::{Denial, RequestDecision};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// The maximum number of caller and policy pairs that are counted, which is also the limit of one report to the agent.
const MAX_ENTRIES: usize = 64;

/// Whether a call that violated a policy was denied or allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AuditOutcome {
    /// The call was denied or terminated.
    Refused,
    /// The call was allowed, because the policy is in audit mode.
    Passed,
}

/// Why a call is refused, or else why audit policies would refuse it.
pub(crate) fn violation(decision: &RequestDecision) -> Option<(&[Denial], AuditOutcome)> {
    let both = [(&*decision.denied, AuditOutcome::Refused), (&*decision.audited, AuditOutcome::Passed)];
    both.into_iter().find(|(denials, _)| !denials.is_empty())
}

/// Names each policy, with its rule and its cause.
pub(crate) fn describe(denials: &[Denial]) -> String {
    let one = |denial: &Denial| format!("AccessPolicy {denial}: {}", denial.cause);
    denials.iter().map(one).collect::<Vec<_>>().join("; ")
}

/// A call that violates a policy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AuditEvent<'a> {
    /// The called service; `None` for a plaintext caller, which names no service.
    pub(crate) service: Option<&'a ServiceKey>,
    /// The caller's SPIFFE ID, or the address of a plaintext caller.
    pub(crate) caller: &'a str,
    /// The violated policies; empty if the call violates the pod's mTLS mode.
    pub(crate) denials: &'a [Denial],
    /// Whether the call was denied.
    pub(crate) outcome: AuditOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct AuditKey {
    service: Option<ServiceKey>,
    caller: String,
    denial: Option<Denial>,
    outcome: AuditOutcome,
    /// Why a gateway did not forward the call; empty for policy and mTLS violations.
    reason: String,
}

#[derive(Debug, Clone, Copy, Default)]
struct AuditEntry {
    calls: u64,
    last: Millis,
    /// Sequence number of the last call, for LRU eviction.
    order: u64,
}

#[derive(Debug, Default)]
struct AuditEntries {
    entries: BTreeMap<AuditKey, AuditEntry>,
    sequence: u64,
}

impl AuditEntries {
    fn add(&mut self, key: AuditKey, now: Millis) {
        self.sequence += 1;
        let order = self.sequence;
        let count = self.entries.entry(key).or_default();
        *count = AuditEntry { calls: count.calls + 1, last: now, order };
        if self.entries.len() > MAX_ENTRIES {
            let oldest = self.entries.iter().min_by_key(|(_, count)| count.order).map(|(key, _)| key.clone());
            self.entries.retain(|key, _| oldest.as_ref() != Some(key));
        }
    }
}

/// Recent denied and audited calls, counted by caller and policy. The least recently seen entry is evicted first.
#[derive(Debug, Default)]
pub(crate) struct AuthzAudit {
    counts: Mutex<AuditEntries>,
    changes: watch::Sender<()>,
    /// The number of denied calls.
    pub(crate) refused: Counter,
    /// Calls that were allowed, because the policies are in audit mode.
    pub(crate) passed: Counter,
}

impl AuthzAudit {
    fn counts(&self) -> MutexGuard<'_, AuditEntries> {
        // Ignore lock poisoning: after a panic at most one count is missing.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a denied or audited call, once for each policy that it violates.
    pub(crate) fn record(&self, call: AuditEvent<'_>, now: Millis) {
        match call.outcome {
            AuditOutcome::Refused => self.refused.inc(),
            AuditOutcome::Passed => self.passed.inc(),
        };
        let key = |denial: Option<&Denial>| AuditKey {
            service: call.service.cloned(),
            caller: call.caller.to_owned(),
            denial: denial.cloned(),
            outcome: call.outcome,
            reason: String::new(),
        };
        let mut counts = self.counts();
        if call.denials.is_empty() {
            counts.add(key(None), now);
        }
        for denial in call.denials {
            counts.add(key(Some(denial)), now);
        }
        drop(counts);
        self.changes.send_replace(());
    }

    /// Counts a call from a pod without a proxy that a gateway did not forward. No policy is involved, so the denial metrics
    /// do not change.
    pub(crate) fn record_gateway_rejection(
        &self,
        service: &ServiceKey,
        caller: String,
        reason: String,
        now: Millis,
    ) {
        let (denial, outcome) = (None, AuditOutcome::Refused);
        self.counts().add(AuditKey { service: Some(service.clone()), caller, denial, outcome, reason }, now);
        self.changes.send_replace(());
    }

    /// Subscribes to a notification for each recorded call.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The counts of denied and audited calls, in the form that is reported to the agent.
    pub(crate) fn report(&self) -> Vec<wire::JudgedCalls> {
        let to_wire = |(key, count): (&AuditKey, &AuditEntry)| wire::JudgedCalls {
            service: key.service.as_ref().map(Wire::to_wire),
            caller: key.caller.clone(),
            policy: key.denial.as_ref().map(|denial| denial.policy.clone()).unwrap_or_default(),
            rule: key.denial.as_ref().and_then(|denial| u32::try_from(denial.rule?).ok()),
            cause: key.denial.as_ref().map_or("", |denial| denial.cause.code()).to_owned(),
            passed: key.outcome == AuditOutcome::Passed,
            calls: count.calls,
            last_ms: count.last.0,
            reason: key.reason.clone(),
        };
        self.counts().entries.iter().map(to_wire).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::access::DenialCause;

    #[test]
    fn calls_are_counted_by_caller_and_policy_and_outcome() {
        let (judged, service) = (AuthzAudit::default(), ServiceKey::parse("shop/cart").unwrap());
        let mut changes = judged.changes();
        let policies = ["shop/a", "shop/b"].map(|name| Denial {
            policy: name.to_owned(),
            rule: Some(1),
            cause: DenialCause::DenyRule,
        });
        let call = |denials, outcome| AuditEvent { service: Some(&service), caller: "x", denials, outcome };
        judged.record(call(&policies, AuditOutcome::Refused), Millis(1));
        judged.record(call(&policies[..1], AuditOutcome::Refused), Millis(2));
        judged.record(call(&policies[..1], AuditOutcome::Passed), Millis(3));
        judged.record(AuditEvent { service: None, ..call(&[], AuditOutcome::Passed) }, Millis(4));
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        let to_wire =
            |service: Option<&ServiceKey>, policy: &str, passed, calls, last_ms| wire::JudgedCalls {
                service: service.map(Wire::to_wire),
                caller: "x".to_owned(),
                policy: policy.to_owned(),
                passed,
                calls,
                last_ms,
                reason: String::new(),
                rule: service.map(|_| 1),
                cause: service.map_or("", |_| "deny_rule").to_owned(),
            };
        let expected = [
            to_wire(None, "", true, 1, 4),
            to_wire(Some(&service), "shop/a", false, 2, 2),
            to_wire(Some(&service), "shop/a", true, 1, 3),
            to_wire(Some(&service), "shop/b", false, 1, 1),
        ];
        assert_eq!(judged.report(), expected);
        assert_eq!((judged.refused.get(), judged.passed.get()), (2, 2));
        assert!(!changes.has_changed().unwrap(), "a report is no news");
    }

    #[test]
    fn gateway_rejection_is_reported_with_reason_and_without_policy() {
        let (judged, service) = (AuthzAudit::default(), ServiceKey::parse("shop/cart").unwrap());
        let changes = judged.changes();
        for (reason, at) in [("no pod", 1), ("no certificate", 2), ("no pod", 3)] {
            judged.record_gateway_rejection(&service, "10.0.0.9".to_owned(), reason.to_owned(), Millis(at));
        }
        assert!(changes.has_changed().unwrap());
        let to_wire = |reason: &str, calls, last_ms| wire::JudgedCalls {
            service: Some(service.to_wire()),
            caller: "10.0.0.9".to_owned(),
            calls,
            last_ms,
            reason: reason.to_owned(),
            ..Default::default()
        };
        assert_eq!(judged.report(), [to_wire("no certificate", 1, 2), to_wire("no pod", 2, 3)]);
        assert_eq!((judged.refused.get(), judged.passed.get()), (0, 0));
    }

    #[test]
    fn evicts_least_recently_seen_caller() {
        let judged = AuthzAudit::default();
        let callers: Vec<String> = (0..=MAX_ENTRIES).map(|n| format!("caller-{n:03}")).collect();
        let call = |n: usize| {
            let call = AuditEvent {
                service: None,
                caller: &callers[n],
                denials: &[],
                outcome: AuditOutcome::Refused,
            };
            judged.record(call, Millis(7));
        };
        (0..MAX_ENTRIES).for_each(call);
        call(0);
        call(MAX_ENTRIES);
        let retained: Vec<String> = judged.report().into_iter().map(|calls| calls.caller).collect();
        let expected: Vec<String> = callers.iter().filter(|c| **c != callers[1]).cloned().collect();
        assert_eq!(retained, expected);
    }
}
