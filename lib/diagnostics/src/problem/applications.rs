//! Problems from failures that the called side reports: applications that accept no connections, and denied callers.

use super::calls::{FailureImpact, FailureIndex, ReportedFailure};
use super::context::{DiagnosisContext, is_served};
use super::foreign;
use super::formatting::{join_nonempty, list, quote_untrusted};
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::foreign::ForeignKind;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(super) fn find<'a>(context: &DiagnosisContext<'a>, calls: &mut FailureIndex<'a>) -> Vec<Problem> {
    let mut groups: BTreeMap<(&'a ServiceKey, &'a ClusterName, CallFailureReason), Vec<ReportedFailure<'a>>> =
        BTreeMap::new();
    for call in calls.unexplained() {
        let reason = call.failure.reason;
        if matches!(
            reason,
            CallFailureReason::ApplicationRefused
                | CallFailureReason::ApplicationHangs
                | CallFailureReason::NotAllowed
        ) {
            // Group application failures by the reporting cluster: only its own proxies know how its applications behave,
            // and it must not be able to blame another cluster's.
            groups.entry((&call.failure.service, call.reporter, reason)).or_default().push(call);
        }
    }
    let lost = calls.unexplained().filter(|call| call.failure.reason == CallFailureReason::NoHealthyUpstream);
    let lost: BTreeSet<&ServiceKey> = lost.map(|call| &call.failure.service).collect();
    let mut problems = Vec::new();
    for ((service, cluster, reason), mut group) in groups {
        let names_cause =
            |call: &ReportedFailure<'_>| call.failure.reason == reason && call.reporter == cluster;
        // The service has no serving endpoint any more, so leave it to the `no-endpoints` problem. That problem counts these
        // application failures only if no call has since failed for lack of an endpoint.
        if !context.facts.state.shards_of(service).any(|(_, shard)| is_served(shard)) {
            if lost.contains(service) {
                calls.take_of(service, |call| {
                    names_cause(call)
                        || (call.is_upstream_of(cluster)
                            && call.failure.reason != CallFailureReason::NoHealthyUpstream)
                });
            }
            continue;
        }
        let impact = calls.take_caused(service, cluster, names_cause);
        if reason != CallFailureReason::NotAllowed && !impact.affects_callers() {
            group.retain(|call| !is_endpoint_gone(context, call));
        }
        if group.is_empty() {
            continue;
        }
        problems.push(match reason {
            CallFailureReason::NotAllowed => {
                caller_denied_problem(context, service, cluster, &group, &impact)
            }
            _ => application_problem(context, (service, cluster, reason), &group, &impact),
        });
    }
    problems
}

/// Whether the called pod is no longer an endpoint of the service. A terminating pod refuses in-flight connections, and
/// their callers retry elsewhere.
fn is_endpoint_gone(context: &DiagnosisContext<'_>, call: &ReportedFailure<'_>) -> bool {
    let mut endpoints = context.endpoints(&call.failure.service, call.reporter);
    call.address().is_some_and(|address| !endpoints.any(|endpoint| endpoint.address == address.ip()))
}

/// Whether the service has ready endpoints besides those at which these calls failed. A dual-stack pod is two endpoints, and
/// one is no fallback for the other.
fn has_other_endpoints(
    context: &DiagnosisContext<'_>,
    (service, cluster): (&ServiceKey, &ClusterName),
    calls: &[ReportedFailure<'_>],
    addresses: usize,
) -> bool {
    let state = context.facts.state;
    let own = state.cluster_named(cluster).map(|cluster| cluster.id);
    let failing: Vec<IpAddr> = calls.iter().filter_map(|call| Some(call.address()?.ip())).collect();
    let is_alike = |address: IpAddr| failing.iter().any(|other| other.is_ipv4() == address.is_ipv4());
    let mut ready: BTreeSet<(ClusterId, IpAddr)> = BTreeSet::new();
    for (id, shard) in state.shards_of(service) {
        if !context.is_usable(id) || shard.export.spec.is_err() || context.lacks_required_policy(service, id)
        {
            continue;
        }
        for endpoint in shard.endpoints.ready() {
            if own != Some(id) || failing.is_empty() || is_alike(endpoint.address) {
                ready.insert((id, endpoint.address));
            }
        }
    }
    ready.len() > addresses
}

fn application_problem(
    context: &DiagnosisContext<'_>,
    (service, cluster, reason): (&ServiceKey, &ClusterName, CallFailureReason),
    calls: &[ReportedFailure<'_>],
    impact: &FailureImpact<'_>,
) -> Problem {
    let addresses: BTreeSet<&str> = calls.iter().map(|call| call.failure.address.as_str()).collect();
    let affects_callers =
        impact.affects_callers() || !has_other_endpoints(context, (service, cluster), calls, addresses.len());
    let others =
        if affects_callers { "" } else { "new connections go to the other endpoints of the service" };
    let at = context.describe_addresses(cluster, addresses);
    let at = if at.is_empty() { at } else { format!(" at {at}") };
    let on_kubernetes = context.facts.state.cluster_named(cluster).is_some_and(|c| c.uid.is_some());
    let port = if on_kubernetes { "`targetPort` of its Service" } else { "port in its EndpointSlice" };
    let (code, message, next_step) = match reason {
        CallFailureReason::ApplicationHangs => (
            Code::ApplicationHangs,
            format!(
                "the application of {service} does not answer{at} in {cluster}. That it hangs is a guess"
            ),
            format!("check the load and the log of the application in {cluster}, and restart it if it hangs"),
        ),
        _ => (
            Code::ApplicationRefuses,
            format!("the application of {service} refused connections{at} in {cluster}"),
            format!(
                "start the application in {cluster}. If it runs and listens on another port, correct the {port}"
            ),
        ),
    };
    Problem {
        code,
        severity: if affects_callers { ProblemSeverity::Error } else { ProblemSeverity::Warning },
        subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
        since: impact.since,
        affected_services: Default::default(),
        affects: join_nonempty([impact.describe(), others.to_owned()]),
        message,
        next_step,
    }
}

fn caller_denied_problem(
    context: &DiagnosisContext<'_>,
    service: &ServiceKey,
    cluster: &ClusterName,
    calls: &[ReportedFailure<'_>],
    impact: &FailureImpact<'_>,
) -> Problem {
    let why: BTreeSet<&str> = calls.iter().map(|call| call.failure.message.as_str()).collect();
    let why = list(why.into_iter().filter(|why| !why.is_empty()).map(quote_untrusted));
    let why = if why.is_empty() { why } else { format!(": {why}") };
    let from = impact.callers().next().unwrap_or(cluster);
    let annotation = match foreign::has_report(context, cluster, ForeignKind::Export, service) {
        true => ". A foreign caller must also be in the export's `sealane.dev/foreign-callers`",
        false => "",
    };
    Problem {
        code: Code::CallerNotAllowed,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
        since: impact.since,
        affected_services: Default::default(),
        affects: impact.describe(),
        message: format!("{cluster} refuses callers of {service}{why}"),
        next_step: format!(
            "compare the callers in {from} with the AccessPolicies that `sealane policies {service}` shows. \
             An allow rule helps only a caller that no rule matches{annotation}"
        ),
    }
}
