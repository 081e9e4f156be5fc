//! The reports about one AccessPolicy or EgressPolicy, and the conditions that are derived from them. Pure.

use crate::condition::{ConditionDraft, shorten};
use crate::truncated_list::TruncatedList;
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ConditionType, ObjectReport, ReportEffect, ReportReason};
use sealane_route::object::SCOPE_ANNOTATION;

/// The message of [`ReportReason::PrivilegedContainers`].
pub(crate) fn privileged_message(pods: &TruncatedList) -> String {
    format!(
        "these pods have a container that is privileged or has NET_ADMIN, so it can remove the redirect to the proxy: {pods}. \
         Drop the privilege, or add a NetworkPolicy. If it is an ephemeral container, replace the pod"
    )
}

/// The message of [`ReportReason::TooManyLabels`].
pub(crate) fn too_many_labels_message(pods: &TruncatedList) -> String {
    format!(
        "these pods have too many labels to store, so every podSelector matches them, and the rules of other policies allow more: \
         {pods}. Remove labels"
    )
}

/// What the agent reports about one policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyStatus {
    /// The policy, such as `AccessPolicy shop/cart`.
    object: String,
    /// The `metadata.generation` that the status describes.
    pub generation: Option<i64>,
    /// The conditions, without transition times.
    pub conditions: Vec<ConditionDraft>,
    /// The ways in which the policy does not do what it says.
    pub reports: Vec<ObjectReport>,
}

impl PolicyStatus {
    pub(crate) fn new(object: String, generation: Option<i64>) -> Self {
        PolicyStatus { object, generation, ..PolicyStatus::default() }
    }

    /// Adds a report, and returns it.
    pub(crate) fn report(
        &mut self,
        field: &str,
        reason: ReportReason,
        effect: ReportEffect,
        message: String,
    ) -> &mut ObjectReport {
        let at = self.reports.len();
        self.reports.push(ObjectReport::new(&self.object, field, reason, effect, message));
        &mut self.reports[at]
    }

    /// Reports a policy that is marked as federation-wide.
    pub(crate) fn check_scope(&mut self, has_federation_scope: bool) {
        if has_federation_scope {
            let message = "Policies never leave their cluster, so apply it in each. To stop calls to an exporter that lacks an \
                           AccessPolicy, set sealane.dev/require-policy on the ServiceExport";
            let field = format!("metadata.annotations[{SCOPE_ANNOTATION}]");
            self.report(
                &field,
                ReportReason::NotFederated,
                ReportEffect::NotSentToOtherClusters,
                message.to_owned(),
            );
        }
    }

    /// Whether a report sets this condition.
    pub(crate) fn has_report_for(&self, kind: ConditionType) -> bool {
        self.reports
            .iter()
            .filter_map(|report| report.reason.condition())
            .any(|condition| condition.kind == kind)
    }

    /// Adds a condition that has the reasons and messages of all its reports so far. Without any, its message is `if_none`.
    pub(crate) fn derive_condition(&mut self, kind: ConditionType, if_none: &str) {
        let own = self.reports.iter().filter_map(|report| {
            let condition = report.reason.condition().filter(|condition| condition.kind == kind)?;
            Some((condition, report.message.as_str()))
        });
        let mut own = Vec::from_iter(own);
        if own.is_empty() {
            own.push((kind.without_reports(), if_none));
        }
        let mut reasons = Vec::from_iter(own.iter().map(|(condition, _)| condition.reason));
        reasons.dedup();
        let reasons = reasons.join(",");
        let message = Vec::from_iter(own.iter().map(|(_, message)| *message)).join("; ");
        self.conditions.push(ConditionDraft::new(kind.as_str(), own[0].0.status, &reasons, shorten(message)));
    }

    /// Adds the condition `ResolvedRefs`, which describes only its most harmful report.
    pub(crate) fn derive_resolved_refs(&mut self, if_none: &str) {
        let kind = ConditionType::ResolvedRefs;
        let own = self.reports.iter().filter_map(|report| {
            Some((report.reason.condition().filter(|condition| condition.kind == kind)?, report.finding()?))
        });
        let (condition, message) = match own.min_by(|(_, a), (_, b)| a.cmp(b)) {
            Some((condition, worst)) => {
                (condition, format!("{} {}; {}", worst.field, worst.cause, worst.effect))
            }
            None => (kind.without_reports(), if_none.to_owned()),
        };
        self.conditions.push(ConditionDraft::new(kind.as_str(), condition.status, condition.reason, message));
    }

    /// The findings that the reports give.
    pub fn findings(&self) -> impl Iterator<Item = ConfigFinding> {
        self.reports.iter().filter_map(ObjectReport::finding)
    }
}
