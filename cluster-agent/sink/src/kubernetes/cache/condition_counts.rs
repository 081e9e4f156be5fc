//! Counts conditions by kind, type, status and reason for metrics. Label values come from fixed lists, so object writers
//! cannot inflate the cardinality.

use super::object::{ObjectKey, ObjectOwnership, ObservedObject, SinkKind};
use prometheus_client::encoding::EncodeLabelSet;
use sealane_agent_model::desired::Condition;
use std::collections::BTreeMap;

/// The metric label value for a condition type, status or reason that is not in the fixed lists.
const OTHER_LABEL_VALUE: &str = "Other";
const CONDITION_TYPES: [&str; 3] = ["Valid", "Ready", "Conflict"];
const CONDITION_STATUSES: [&str; 3] = ["True", "False", "Unknown"];
const CONDITION_REASONS: [&str; 32] = [
    "Valid",
    "NoService",
    "InvalidServiceType",
    "Exported",
    "Ready",
    "Pending",
    "Failed",
    "IPFamilyNotSupported",
    "NoGateway",
    "NoPort",
    "ClusterWithdrawn",
    "NotTCP",
    "NoBundle",
    "MissingPolicy",
    "OutsideIdentityGrant",
    "NoAddress",
    "NoProxy",
    "NotAllowed",
    "NoSidecar",
    "InternalTrafficPolicyLocal",
    "LaneDown",
    "NoReadyEndpoint",
    "NoConflicts",
    "PortConflict",
    "TypeConflict",
    "SessionAffinityConflict",
    "SessionAffinityConfigConflict",
    "InternalTrafficPolicyConflict",
    "TrafficDistributionConflict",
    "LabelsConflict",
    "AnnotationsConflict",
    "IPFamilyConflict",
];

/// The metric labels of a condition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
pub(crate) struct ConditionLabels {
    kind: &'static str,
    r#type: &'static str,
    status: &'static str,
    reason: &'static str,
}

fn known_or_other(text: &str, list: &[&'static str]) -> &'static str {
    list.iter().find(|allowed| **allowed == text).copied().unwrap_or(OTHER_LABEL_VALUE)
}

impl ConditionLabels {
    /// The metric label sets of a status condition: one for each of its comma-separated reasons.
    pub(crate) fn of(kind: SinkKind, condition: &Condition) -> impl Iterator<Item = ConditionLabels> {
        let (r#type, status) = (
            known_or_other(&condition.kind, &CONDITION_TYPES),
            known_or_other(&condition.status, &CONDITION_STATUSES),
        );
        // Count at most as many reasons per condition as `CONDITION_REASONS` has entries.
        let reasons = condition.reason.split(',').take(CONDITION_REASONS.len());
        reasons.map(move |reason| {
            let reason = known_or_other(reason, &CONDITION_REASONS);
            ConditionLabels { kind: kind.as_str(), r#type, status, reason }
        })
    }
}

/// The number of conditions per label set.
pub(crate) type ConditionCounts = BTreeMap<ConditionLabels, usize>;

/// Updates the condition counts for metrics: adds (`true`) or subtracts the status conditions of a managed object or a
/// ServiceExport.
pub(crate) fn count(counts: &mut ConditionCounts, key: &ObjectKey, seen: &ObservedObject, added: bool) {
    let is_foreign = key.kind != SinkKind::Export && matches!(seen.owner, ObjectOwnership::Unmanaged(_));
    if is_foreign {
        return;
    }
    for labels in seen.conditions.iter().flat_map(|condition| ConditionLabels::of(key.kind, condition)) {
        let count = counts.entry(labels.clone()).or_default();
        *count = if added { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            counts.remove(&labels);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::compute::reachability::NO_READY_ENDPOINT;
    use sealane_core::view::UnreachableReason;

    #[test]
    fn labels_come_from_fixed_lists_and_each_reason_counts() {
        let condition = |kind: &str, status: &str, reason: &str| Condition {
            kind: kind.to_owned(),
            status: status.to_owned(),
            observed_generation: None,
            last_transition_time: String::new(),
            reason: reason.to_owned(),
            message: String::new(),
        };
        let labels = |condition: &Condition| -> Vec<[&'static str; 4]> {
            ConditionLabels::of(SinkKind::Export, condition)
                .map(|s| [s.kind, s.r#type, s.status, s.reason])
                .collect()
        };
        assert_eq!(
            labels(&condition("Conflict", "True", "PortConflict,TypeConflict")),
            [
                ["ServiceExport", "Conflict", "True", "PortConflict"],
                ["ServiceExport", "Conflict", "True", "TypeConflict"],
            ]
        );
        for reason in
            UnreachableReason::ALL.map(UnreachableReason::reason).into_iter().chain([NO_READY_ENDPOINT])
        {
            assert_eq!(known_or_other(reason, &CONDITION_REASONS), reason);
        }
        assert_eq!(labels(&condition("Mine", "Maybe", "x")), [["ServiceExport", "Other", "Other", "Other"]]);
    }
}
