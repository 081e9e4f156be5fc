//! Problems of EgressPolicies: the hosts that they refuse or audit, and agents that no longer know them.

use super::context::DiagnosisContext;
use super::formatting::{list, pluralize, quote_untrusted};
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::outside::{EgressVerdict, OutsideDestination, OutsideTraffic};
use sealane_core::name::ClusterName;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of one cluster's denials that are problems. Refusals come before audits.
const MAX_DENIALS_PER_CLUSTER: usize = 20;
/// How long a downgrade is reported. An old agent cannot tell whether the policies were deleted since.
const DOWNGRADE_TTL_MS: u64 = 7 * 24 * 3_600_000;

pub(super) fn find(context: &mut DiagnosisContext<'_>) -> Vec<Problem> {
    let (facts, mut problems) = (context.facts, Vec::new());
    let summaries: Vec<_> = context.summaries().collect();
    let last_reports = &mut context.traffic_history.egress_policies;
    last_reports.retain(|_, (at, _)| facts.now.since(*at) < DOWNGRADE_TTL_MS);
    for (cluster, summary, _) in summaries {
        match (&summary.outside, last_reports.get(&cluster.id)) {
            (Some(outside), _) => {
                problems.extend(denials(&cluster.name, outside));
                match outside.policies {
                    0 => last_reports.remove(&cluster.id),
                    _ => last_reports.insert(cluster.id, (facts.now, summary.version.clone())),
                };
            }
            (None, Some((at, version))) => {
                // An older server also drops the field from the summaries that it passes on.
                let servers = facts.servers.values().filter_map(|server| server.health.as_ref());
                let server_versions: BTreeSet<_> = servers.map(|health| &health.version).collect();
                if *version != summary.version || server_versions.len() == 1 {
                    problems.push(Problem { since: Some(*at), ..downgrade(&cluster.name) });
                }
            }
            (None, _) => {}
        }
    }
    problems
}

/// The connections that the same policies refused, or audited.
#[derive(Default)]
struct DeniedConnections<'a> {
    workloads: BTreeSet<&'a str>,
    destinations: BTreeSet<&'a OutsideDestination>,
    count: u64,
}

fn denials(cluster: &ClusterName, outside: &OutsideTraffic) -> Vec<Problem> {
    let mut groups = BTreeMap::<_, DeniedConnections<'_>>::new();
    for (edge, counts) in outside.edges.iter().filter(|(edge, _)| edge.verdict != EgressVerdict::Allowed) {
        let group = groups.entry((edge.verdict, &edge.denied_by)).or_default();
        group.workloads.insert(&edge.workload);
        group.destinations.insert(&edge.destination);
        group.count = group.count.saturating_add(counts.connections);
    }
    let first = groups.into_iter().take(MAX_DENIALS_PER_CLUSTER);
    first.map(|((verdict, policy), group)| group.problem(cluster, verdict, policy)).collect()
}

impl DeniedConnections<'_> {
    fn problem(&self, cluster: &ClusterName, verdict: EgressVerdict, policy: &str) -> Problem {
        // A proxy names no policy if it refuses a client that sent no name.
        let policy = if policy.is_empty() { "an EgressPolicy" } else { policy };
        let workloads = list(self.workloads.iter().map(|workload| quote_untrusted(workload)));
        let hosts =
            list(BTreeSet::from_iter(self.destinations.iter().map(|to| quote_untrusted(&to.to_string()))));
        let (code, severity, verb, affects) = if verdict == EgressVerdict::Refused {
            let affects = format!("{} in the last minute", pluralize(self.count, "connection"));
            (Code::EgressRefused, ProblemSeverity::Warning, "refuses", affects)
        } else {
            let affects = "nothing until the policy enforces this".to_owned();
            (Code::EgressAudited, ProblemSeverity::Notice, "would refuse", affects)
        };
        Problem {
            code,
            severity,
            subject: AffectedObject::Cluster(cluster.clone()),
            since: None,
            affected_services: BTreeSet::new(),
            affects,
            message: format!("{} {verb} the connections of {workloads} to {hosts}", quote_untrusted(policy)),
            next_step: format!(
                "if the workloads should reach these hosts, add them to the policy. Otherwise find out why they call them; `sealane stat --by host --cluster {cluster}` lists all"
            ),
        }
    }
}

fn downgrade(cluster: &ClusterName) -> Problem {
    Problem {
        code: Code::EgressIgnored,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(cluster.clone()),
        since: None,
        affected_services: BTreeSet::new(),
        affects: format!(
            "in {cluster}: new pods can connect to any outside host, and running proxies keep their last policies"
        ),
        message: format!(
            "{cluster} had EgressPolicies, and its agent went back to a version that ignores them"
        ),
        next_step: format!("upgrade the agent of {cluster} again"),
    }
}
