//! Marks the endpoints and gateways that proxies refuse, because the identity grant of their cluster does not cover the service. Pure.

use sealane_api::{Decision, DecisionOutcome};
use sealane_core::compute::reachability::ImportDataplane;
use sealane_core::compute::report::{SelectionOutcome, ServiceReport};
use sealane_core::name::ClusterName;
use sealane_core::state::NamespaceGrant;
use sealane_core::view::CandidateRoute;

/// `decisions` are those of `report`, in the same order.
pub(super) fn mark<'a>(
    decisions: &mut [Decision],
    report: &ServiceReport,
    grant_of: impl Fn(&ClusterName) -> Option<&'a NamespaceGrant>,
) {
    let namespace = &report.service.namespace;
    for (decision, target) in decisions.iter_mut().zip(&report.decisions) {
        let is_granted = target.cluster == report.importer
            || grant_of(&target.cluster).is_none_or(|grant| grant.is_all() || grant.covers(namespace));
        if is_granted || decision.outcome == DecisionOutcome::Rejected {
            continue;
        }
        decision.usage = None;
        decision.reason = format!(
            "proxies refuse it, because the identity grant of {} does not cover the namespace {namespace}",
            target.cluster
        );
        let is_direct = matches!(&target.outcome, SelectionOutcome::Chosen(it) if matches!(it.path, CandidateRoute::Direct { .. }));
        if is_direct
            && report.front == ImportDataplane::KubeProxy
            && target.access.is_some_and(|access| access.without_sidecar.is_ok())
        {
            decision.reason.push_str("; only clients without a sidecar reach it");
        } else {
            (decision.outcome, decision.unreached, decision.candidate) =
                (DecisionOutcome::Rejected, false, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::decisions::decisions;
    use super::super::decisions::tests::{behind, report};
    use super::*;

    #[test]
    fn a_cluster_whose_grant_omits_the_namespace_is_rejected() {
        let report =
            report(["green", "north", "east"].into_iter().flat_map(|it| behind(it, false, Ok(()))).collect());
        let grants = ["billing", "shop"].map(|it| NamespaceGrant { namespaces: vec![it.to_owned()] });
        let mut marked = decisions(&report);
        mark(&mut marked, &report, |cluster| grants.get(usize::from(cluster.as_str() == "north")));
        let rejected = marked.iter().filter(|it| it.outcome == DecisionOutcome::Rejected);
        let why = "proxies refuse it, because the identity grant of green does not cover the namespace shop";
        assert_eq!(Vec::from_iter(rejected.map(|it| it.reason.as_str())), [why, why]);
    }
}
