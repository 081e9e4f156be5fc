//! Decides which changes can have caused a problem. The latest of them is the problem's last change.
//!
//! Invariant: a change counts only if it names the problem's subject or a service that it calls, or changes its cluster. The affected services only suffer from
//! the problem, so their changes do not count.

use super::Kind;
use crate::problem::{AffectedObject, Code, Problem};
use sealane_core::diagnostics::summary::{ClusterHealthSummary, ConnectionSide};
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// How long before a problem's start a change can have caused it.
const MAX_CAUSE_AGE_MS: u64 = 15 * 60_000;
/// A new export, an undrained cluster or a gateway that is broken fails its first calls. After this time, calls have probably succeeded.
const MAX_NEW_TARGET_AGE_MS: u64 = 60_000;
/// A change may be dated this long after its effect, because it takes effect in its cluster before the servers learn of it.
const REPORT_DELAY_MS: u64 = 5_000;

/// What a change is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Area {
    Export,
    /// Routes and TrafficPolicies.
    Routing,
    Access,
    Egress,
    Drain,
    /// A cluster's gateways, network and locality.
    Network,
    Roots,
    Namespaces,
}

impl Area {
    /// A change of endpoints has none: it is more often a symptom than a cause.
    fn of(kind: Kind) -> Option<Area> {
        Some(match kind {
            Kind::ExportAdded | Kind::ExportChanged | Kind::ExportRemoved => Area::Export,
            Kind::RouteAdded | Kind::RouteChanged | Kind::RouteRemoved | Kind::RouteOwnerChanged => {
                Area::Routing
            }
            Kind::AccessPolicyAdded
            | Kind::AccessPolicyChanged
            | Kind::AccessPolicyRemoved
            | Kind::RequiredPolicyChanged => Area::Access,
            Kind::EgressPolicyAdded | Kind::EgressPolicyChanged | Kind::EgressPolicyRemoved => Area::Egress,
            Kind::ClusterDrained | Kind::DrainChanged | Kind::ClusterUndrained | Kind::DrainExpired => {
                Area::Drain
            }
            Kind::GatewaysChanged | Kind::PlaceChanged => Area::Network,
            Kind::RootsChanged | Kind::ClusterReadmitted => Area::Roots,
            Kind::NamespacesChanged => Area::Namespaces,
            _ => return None,
        })
    }

    fn that_can_cause(code: Code) -> &'static [Area] {
        use Area::{Access, Drain, Egress, Export, Namespaces, Network, Roots, Routing};
        match code {
            Code::NoEndpoints
            | Code::ExportConflict
            | Code::ExportRefused
            | Code::ImporterNotAllowed
            | Code::UndeclaredHttp
            | Code::ApplicationRefuses => &[Export],
            Code::RequestTimeout
            | Code::RateLimited
            | Code::CircuitBreakerOpen
            | Code::NoRouteMatches
            | Code::FaultInjected
            | Code::CopiesDiffer => &[Routing],
            Code::RouteFailsRequests | Code::ClientErrors => &[Routing, Export],
            Code::HighErrorRate => &[Routing, Export, Egress],
            Code::HighLatency => &[Routing, Drain],
            Code::ConfigIneffective | Code::ManifestInvalid => &[Routing, Access, Export],
            Code::AccessCheckUnavailable => &[Access],
            Code::CallerNotAllowed | Code::PolicyMissing | Code::FailoverRefused | Code::AccessDiffers => {
                &[Access, Export]
            }
            Code::EgressRefused | Code::EgressAudited => &[Egress],
            Code::FailedOver => &[Drain, Routing, Export],
            Code::CallsFail => &[Routing, Export, Network, Roots],
            Code::GatewayUnreachable => &[Network, Roots],
            Code::GatewayDown | Code::LinkDegraded | Code::PodAddressesOverlap => &[Network],
            // `ProxyCertificateExpired` has no cause here: a renewal has failed, hours before.
            Code::CertificateExpiring => &[Roots],
            Code::DrainIncomplete => &[Drain],
            Code::NamespaceMissing => &[Namespaces],
            _ => &[],
        }
    }
}

impl Kind {
    /// Whether a change of this kind can cause any problem.
    #[must_use]
    pub fn can_cause_problems(self) -> bool {
        Area::of(self).is_some()
    }
}

/// Selects the changes that can have caused one problem.
#[derive(Debug)]
pub struct CauseFilter<'a> {
    areas: &'static [Area],
    since: Millis,
    /// Whether the problem is one of calls.
    is_of_traffic: bool,
    /// Whether every cause but a drain takes effect at once, as for the balancers' choice and for probes.
    is_immediate: bool,
    /// Whether the policies of the subject's cluster refuse or fail calls. Those of other clusters are then no cause.
    is_of_enforcement: bool,
    /// The subject as `namespace/name`, if it is a service.
    service: Option<String>,
    /// The services that it calls, if its pods fail or are slow.
    dependencies: BTreeSet<String>,
    cluster: Option<&'a ClusterName>,
}

impl<'a> CauseFilter<'a> {
    /// `None` if no change can cause the problem, or its start is unknown. `summary` is that of the subject's cluster.
    #[must_use]
    pub fn of(problem: &'a Problem, summary: Option<&ClusterHealthSummary>) -> Option<Self> {
        let areas = Some(Area::that_can_cause(problem.code)).filter(|areas| !areas.is_empty())?;
        let cluster = match &problem.subject {
            AffectedObject::Cluster(cluster) | AffectedObject::Pod(cluster, _) => Some(cluster),
            AffectedObject::Service(_, cluster) => cluster.as_ref(),
            _ => None,
        };
        let service = problem.subject.service().map(ToString::to_string);
        let is_immediate =
            matches!(problem.code, Code::FailedOver | Code::GatewayUnreachable | Code::GatewayDown);
        let is_of_traffic = problem.code.affects_traffic() || is_immediate;
        let summary = summary.filter(|_| matches!(problem.code, Code::HighErrorRate | Code::HighLatency));
        let dependencies = summary.map(|summary| dependencies(problem, summary)).unwrap_or_default();
        Some(CauseFilter {
            areas,
            since: problem.since?,
            is_of_traffic,
            is_immediate,
            is_of_enforcement: cluster.is_some()
                && matches!(problem.code, Code::CallerNotAllowed | Code::AccessCheckUnavailable),
            service,
            dependencies,
            cluster,
        })
    }

    /// The times at which a cause can have happened, in milliseconds.
    #[must_use]
    pub fn period(&self) -> RangeInclusive<u64> {
        self.since.0.saturating_sub(MAX_CAUSE_AGE_MS)..=self.since.plus(REPORT_DELAY_MS).0
    }

    /// Whether a change in `cluster` at a time in that period can be the cause. `names` says whether the change names a service, and
    /// `is_federated` whether it applies in all clusters.
    #[must_use]
    pub fn accepts(
        &self,
        kind: &str,
        (cluster, is_federated): (&str, bool),
        at_ms: u64,
        names: impl Fn(&str) -> bool,
    ) -> bool {
        let names_subject = self.service.as_deref().is_some_and(&names);
        let is_in_cluster = self.cluster.is_some_and(|own| own.as_str() == cluster);
        let has_worked = self.is_of_traffic && self.since.since(Millis(at_ms)) > MAX_NEW_TARGET_AGE_MS;
        let kind = Kind::from_name(kind);
        let adds_target = matches!(
            kind,
            Some(Kind::ExportAdded | Kind::ClusterUndrained | Kind::DrainExpired | Kind::GatewaysChanged)
        );
        let is_harmless = adds_target && (has_worked || (self.cluster.is_some() && !is_in_cluster));
        let area = kind.and_then(Area::of);
        // Without a problem of the dependency, only the time links its change to its caller.
        if !has_worked
            && !adds_target
            && (is_federated || is_in_cluster)
            && matches!(area, Some(Area::Export | Area::Routing))
            && self.dependencies.iter().any(|service| names(service))
        {
            return true;
        }
        if (!names_subject && !is_in_cluster) || is_harmless {
            return false;
        }
        match area.filter(|area| self.areas.contains(area)) {
            None => false,
            Some(area)
                if has_worked && (area == Area::Roots || (self.is_immediate && area != Area::Drain)) =>
            {
                false
            }
            Some(Area::Access) if self.is_of_enforcement && !is_in_cluster && !is_federated => false,
            Some(Area::Export | Area::Routing | Area::Access) => names_subject,
            // An EgressPolicy selects pods, which need not belong to a service.
            Some(Area::Egress) => names_subject || self.service.is_none(),
            Some(Area::Drain | Area::Network | Area::Roots | Area::Namespaces) => is_in_cluster,
        }
    }
}

fn dependencies(problem: &Problem, summary: &ClusterHealthSummary) -> BTreeSet<String> {
    let connections = summary.data_path.iter().flat_map(|report| report.edges.keys().map(|edge| &edge.ends));
    let edges = summary.requests.edges.iter().map(|(edge, _)| edge).chain(connections);
    let calls = edges.filter(|edge| {
        edge.side == ConnectionSide::Calling
            && edge.caller_service.as_ref().is_some_and(|caller| problem.subject.service() == Some(caller))
    });
    calls.map(|edge| edge.service.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::ProblemSeverity;
    use sealane_core::diagnostics::requests::RequestEdge;

    fn problem(code: Code) -> Problem {
        Problem {
            code,
            severity: ProblemSeverity::Error,
            subject: AffectedObject::Service("shop/db".parse().unwrap(), Some("east".parse().unwrap())),
            since: Some(Millis(1_000_000)),
            affected_services: ["shop/cart".parse().unwrap()].into(),
            affects: String::new(),
            message: String::new(),
            next_step: String::new(),
        }
    }

    #[test]
    fn only_a_fitting_change_of_the_subject_or_its_cluster_is_a_cause() {
        let table = [
            (Code::RequestTimeout, Kind::RouteChanged, "west", "shop/db", true),
            (Code::RequestTimeout, Kind::RouteChanged, "east", "shop/cart", false),
            (Code::ApplicationRefuses, Kind::ExportChanged, "east", "shop/db", true),
            (Code::ApplicationRefuses, Kind::ExportAdded, "west", "shop/db", false),
            (Code::ApplicationRefuses, Kind::RouteChanged, "east", "shop/db", false),
            (Code::ApplicationRefuses, Kind::AccessPolicyAdded, "east", "shop/db", false),
            (Code::CallerNotAllowed, Kind::AccessPolicyAdded, "east", "shop/db", true),
            (Code::HighErrorRate, Kind::EgressPolicyAdded, "east", "shop/cart", false),
            (Code::FailedOver, Kind::ClusterDrained, "east", "", true),
            (Code::FailedOver, Kind::ClusterDrained, "west", "", false),
            (Code::FailedOver, Kind::RouteRemoved, "east", "shop/db", false),
            (Code::GatewayUnreachable, Kind::RootsChanged, "east", "", false),
            (Code::FailedOver, Kind::ClusterUndrained, "east", "", false),
            (Code::FailedOver, Kind::ProblemStarted, "east", "shop/db", false),
            (Code::ApplicationHangs, Kind::ExportChanged, "east", "shop/db", false),
        ];
        for (code, kind, cluster, service, expected) in table {
            let problem = problem(code);
            let is_cause = CauseFilter::of(&problem, None).is_some_and(|filter| {
                filter.accepts(kind.as_str(), (cluster, true), 900_000, |name| name == service)
            });
            assert_eq!(is_cause, expected, "{code} after {kind} of {service} in {cluster}");
        }
    }

    #[test]
    fn an_access_policy_refuses_only_where_it_applies() {
        for (code, origin, expected) in [
            (Code::CallerNotAllowed, ("east", false), true),
            (Code::CallerNotAllowed, ("west", false), false),
            (Code::CallerNotAllowed, ("west", true), true),
            (Code::AccessDiffers, ("west", false), true),
        ] {
            let problem = problem(code);
            let filter = CauseFilter::of(&problem, None).unwrap();
            let is_cause = filter.accepts(Kind::AccessPolicyAdded.as_str(), origin, 990_000, |_| true);
            assert_eq!(is_cause, expected, "{code} {origin:?}");
        }
    }

    #[test]
    fn a_new_export_causes_only_the_failures_that_follow_at_once() {
        let problem = problem(Code::ApplicationRefuses);
        let filter = CauseFilter::of(&problem, None).unwrap();
        let is_cause = |at_ms| filter.accepts(Kind::ExportAdded.as_str(), ("east", true), at_ms, |_| true);
        assert_eq!([is_cause(990_000), is_cause(900_000)], [true, false]);
    }

    #[test]
    fn a_change_of_a_dependency_counts_only_just_before_its_caller_fails() {
        let edge = RequestEdge {
            side: ConnectionSide::Calling,
            service: "shop/disk".parse().unwrap(),
            backend: "shop/disk".parse().unwrap(),
            route: String::new(),
            workload: String::new(),
            caller_service: "shop/db".parse().ok(),
            peer_cluster: None,
            peer_workload: String::new(),
            is_encrypted: true,
        };
        let mut summary = ClusterHealthSummary::default();
        summary.requests.edges.push((edge, Default::default()));
        for (code, kind, service, at_ms, expected) in [
            (Code::HighErrorRate, Kind::RouteChanged, "shop/disk", 990_000, true),
            (Code::HighErrorRate, Kind::RouteChanged, "shop/disk", 900_000, false),
            (Code::HighErrorRate, Kind::RouteChanged, "shop/cart", 990_000, false),
            (Code::HighErrorRate, Kind::ExportAdded, "shop/disk", 990_000, false),
            (Code::RateLimited, Kind::RouteChanged, "shop/disk", 990_000, false),
        ] {
            let problem = problem(code);
            let filter = CauseFilter::of(&problem, Some(&summary)).unwrap();
            assert_eq!(
                filter.accepts(kind.as_str(), ("west", true), at_ms, |name| name == service),
                expected,
                "{code} {kind} {service} {at_ms}"
            );
        }
        let problem = problem(Code::HighErrorRate);
        let filter = CauseFilter::of(&problem, Some(&summary)).unwrap();
        let is_local_cause = |cluster| {
            filter.accepts(Kind::RouteChanged.as_str(), (cluster, false), 990_000, |name| name == "shop/disk")
        };
        assert_eq!(["east", "west"].map(is_local_cause), [true, false]);
    }

    #[test]
    fn a_cause_is_shortly_before_the_start() {
        let problem = problem(Code::NoEndpoints);
        assert_eq!(CauseFilter::of(&problem, None).unwrap().period(), 100_000..=1_005_000);
        assert!(CauseFilter::of(&Problem { since: None, ..problem }, None).is_none());
    }
}
