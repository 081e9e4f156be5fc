//! Counts conditions by kind, type, status and reason for metrics. Label values come from fixed lists, so object writers
//! cannot inflate the cardinality.

use super::object::{Kind, ObjectKey, Owner, Seen};
use prometheus_client::encoding::EncodeLabelSet;
use sealane_agent_model::desired::Condition;
use std::collections::BTreeMap;

/// The label value for anything not in its list.
const OTHER: &str = "Other";
const TYPES: [&str; 3] = ["Valid", "Ready", "Conflict"];
const STATUSES: [&str; 3] = ["True", "False", "Unknown"];
const REASONS: [&str; 30] = [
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
pub(crate) struct Standing {
    kind: &'static str,
    r#type: &'static str,
    status: &'static str,
    reason: &'static str,
}

fn listed(text: &str, list: &[&'static str]) -> &'static str {
    list.iter().find(|known| **known == text).copied().unwrap_or(OTHER)
}

impl Standing {
    /// The labels of a condition, once per reason.
    pub(crate) fn of(kind: Kind, condition: &Condition) -> impl Iterator<Item = Standing> {
        let (r#type, status) = (listed(&condition.kind, &TYPES), listed(&condition.status, &STATUSES));
        // Bound the number of reasons by the length of the list.
        let reasons = condition.reason.split(',').take(REASONS.len());
        reasons.map(move |reason| {
            let reason = listed(reason, &REASONS);
            Standing { kind: kind.as_str(), r#type, status, reason }
        })
    }
}

/// The number of conditions per label set.
pub(crate) type Standings = BTreeMap<Standing, usize>;

/// Adds (`true`) or subtracts the conditions of a managed object or an export.
pub(crate) fn count(standings: &mut Standings, key: &ObjectKey, seen: &Seen, comes: bool) {
    let theirs = key.kind != Kind::Export && matches!(seen.owner, Owner::Foreign(_));
    if theirs {
        return;
    }
    for standing in seen.conditions.iter().flat_map(|condition| Standing::of(key.kind, condition)) {
        let count = standings.entry(standing.clone()).or_default();
        *count = if comes { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            standings.remove(&standing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::compute::reachability::NO_READY_ENDPOINT;
    use sealane_core::view::Unreached;

    #[test]
    fn labels_are_from_lists_and_several_reasons_count_each() {
        let condition = |kind: &str, status: &str, reason: &str| Condition {
            kind: kind.to_owned(),
            status: status.to_owned(),
            observed_generation: None,
            last_transition_time: String::new(),
            reason: reason.to_owned(),
            message: String::new(),
        };
        let labels = |condition: &Condition| -> Vec<[&'static str; 4]> {
            Standing::of(Kind::Export, condition).map(|s| [s.kind, s.r#type, s.status, s.reason]).collect()
        };
        assert_eq!(
            labels(&condition("Conflict", "True", "PortConflict,TypeConflict")),
            [
                ["ServiceExport", "Conflict", "True", "PortConflict"],
                ["ServiceExport", "Conflict", "True", "TypeConflict"],
            ]
        );
        for reason in Unreached::ALL.map(Unreached::reason).into_iter().chain([NO_READY_ENDPOINT]) {
            assert_eq!(listed(reason, &REASONS), reason);
        }
        assert_eq!(labels(&condition("Mine", "Maybe", "x")), [["ServiceExport", "Other", "Other", "Other"]]);
    }
}
