//! Describes drift: a managed object that did not stay as it was written.

use super::diff::ObjectDiff;
use crate::kubernetes::cache::object::SinkKind;
use crate::kubernetes::effect::{WriteTarget, describe_target};
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME, SLICE_MANAGER};

/// How an object differs from what was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriftReport {
    /// A message that says who changed what in which object.
    pub message: String,
    /// Whether the drift may misroute clients.
    pub severe: bool,
    /// Whether the drift was observed before the last write, and may be outdated.
    pub stale: bool,
}

impl DriftReport {
    /// Reports that an admission webhook or policy changed the object when it was stored.
    pub(crate) fn by_admission(target: &WriteTarget, difference: ObjectDiff) -> Self {
        let ObjectDiff { message: detail, severe } = difference;
        let (what, mark) = (
            describe_target(target),
            if target.0.kind == SinkKind::Slice { SLICE_MANAGER } else { MANAGED_BY },
        );
        // A user creates the ServiceExport, so it lacks the agent's managed-by label.
        let advice = match target.0.kind {
            SinkKind::Export => format!("exempt writes by the field manager {MANAGER_NAME} from it"),
            SinkKind::Import | SinkKind::Service | SinkKind::Slice => {
                format!("exempt objects with the label {mark}={MANAGER_NAME} from it")
            }
        };
        let detail =
            format!("a webhook or an admission policy of this cluster changes {what}: {detail}; {advice}");
        DriftReport { message: detail, severe, stale: false }
    }

    /// Reports that other writers change the object repeatedly.
    pub(crate) fn by_other_writers(target: &WriteTarget, writers: &[String], difference: ObjectDiff) -> Self {
        let ObjectDiff { message: detail, severe } = difference;
        let who = if writers.is_empty() { "somebody".to_owned() } else { writers.join(", ") };
        DriftReport {
            message: format!("{who} keeps changing {}: {detail}", describe_target(target)),
            severe,
            stale: false,
        }
    }

    /// Reports that another writer deletes the object repeatedly.
    pub(crate) fn removed(target: &WriteTarget) -> Self {
        DriftReport { message: format!("somebody keeps removing {}", target.0), severe: true, stale: false }
    }
}
