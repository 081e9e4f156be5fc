//! Keeps the findings about AccessPolicies and EgressPolicies up to date, and selects the findings for a summary.

use crate::connection_stats::partial_drains;
use sealane_agent_model::access_digest::access_summary;
use sealane_agent_model::access_findings::access_findings;
use sealane_agent_model::index::PolicyKey;
use sealane_agent_model::policy_status::PolicyStatus;
use sealane_agent_sink::kubernetes::policies::PolicyStatusInputs;
use sealane_core::diagnostics::access_digest::AccessSummary;
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::name::ClusterName;
use sealane_route::redact::ConfigSharing;
use sealane_runtime::watch_ext::next_change;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Duration;

/// The minimum interval between two checks of the AccessPolicies. If the cluster has any, a check scans all pods.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// They are also checked after this time, because no signal covers every Service that an authorizer may be.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of unconfirmed findings for one name in a summary. Many objects may name the same valid cluster.
const MAX_SUSPICIONS_PER_NAME: usize = 5;

/// The statuses of all AccessPolicies, and the findings that follow from them.
pub(crate) struct AccessPolicyStates {
    pub(crate) statuses: BTreeMap<PolicyKey, PolicyStatus>,
    pub(crate) findings: Vec<ConfigFinding>,
}

impl AccessPolicyStates {
    pub(crate) fn of(inputs: &mut PolicyStatusInputs) -> Self {
        let has_started = inputs.config.borrow_and_update().is_some();
        let statuses = if has_started { inputs.access_statuses() } else { BTreeMap::new() };
        let index = inputs.index.read().unwrap_or_else(PoisonError::into_inner);
        let findings =
            statuses.iter().flat_map(|(key, own)| access_findings(&index, key, &own.reports)).collect();
        AccessPolicyStates { statuses, findings }
    }
}

/// The parts of a summary that need a scan of all policies, exports or imports.
pub(crate) struct PolicyCheck {
    /// The findings about AccessPolicies and EgressPolicies.
    pub(crate) findings: Vec<ConfigFinding>,
    /// `None` until the catalog is known.
    pub(crate) access: Option<AccessSummary>,
    pub(crate) partial_drains: BTreeSet<ClusterName>,
}

/// Publishes a [`PolicyCheck`] after each change while this replica is the leader, until it is dropped.
pub(crate) async fn watch_policies(mut inputs: PolicyStatusInputs, publish: impl Fn(PolicyCheck)) {
    loop {
        inputs.leadership.wait_for_term().await;
        let mut findings = AccessPolicyStates::of(&mut inputs).findings;
        findings.extend(inputs.egress_statuses().values().flat_map(PolicyStatus::findings));
        let (catalog, config) = (inputs.catalog.borrow().clone(), inputs.config.borrow().clone());
        publish(PolicyCheck {
            findings,
            access: catalog.map(|catalog| access_summary(&catalog)),
            partial_drains: config.map(|config| partial_drains(&config)).unwrap_or_default(),
        });
        tokio::time::sleep(MIN_CHECK_INTERVAL).await;
        tokio::select! {
            () = next_change(&mut inputs.catalog) => {}
            () = next_change(&mut inputs.config) => {}
            () = next_change(&mut inputs.ingress) => {}
            () = next_change(&mut inputs.pod_changes) => {}
            () = next_change(&mut inputs.key_sets) => {}
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
}

/// Orders findings so that a full summary loses the least: the most harmful first, and each suspected name once before any repeats.
pub(crate) fn for_summary(mut findings: Vec<ConfigFinding>, sharing: ConfigSharing) -> Vec<ConfigFinding> {
    if sharing == ConfigSharing::NamesOnly {
        findings.iter_mut().for_each(ConfigFinding::remove_details);
    }
    let (mut counts, mut ranked) = (BTreeMap::new(), Vec::new());
    for finding in findings {
        let repeats = match finding.kind.needs_confirmation() {
            true => *counts.entry(finding.name.clone()).and_modify(|count| *count += 1).or_insert(0),
            false => 0,
        };
        ranked.extend((repeats < MAX_SUSPICIONS_PER_NAME).then_some((repeats, finding)));
    }
    ranked.sort();
    ranked.into_iter().map(|(_, finding)| finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::findings::FindingKind::{FaultInjected, UnknownCluster};

    #[test]
    fn frequent_name_displaces_no_other_finding_and_details_can_be_withheld() {
        let finding = |kind, name| {
            ConfigFinding::new(kind, &"TrafficPolicy a/b", "spec", "secret", "secret").with_name(name)
        };
        let mut all = vec![finding(UnknownCluster, "east"); 100];
        all.extend([finding(UnknownCluster, "wset"), finding(FaultInjected, "")]);
        let selected = for_summary(all, ConfigSharing::NamesOnly);
        let names = Vec::from_iter(selected.iter().map(|finding| finding.name.as_str()));
        assert_eq!(names, ["", "east", "wset", "east", "east", "east", "east"]);
        assert!(!format!("{selected:?}").contains("secret"));
    }
}
