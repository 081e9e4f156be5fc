//! Problems for agents and proxies that cannot follow a drain or enforce an identity grant, while one is set.

use super::context::DiagnosisContext;
use super::formatting::{join_nonempty, list, pluralize, quote_untrusted};
use super::{AffectedObject, Code, Problem, ProblemSeverity, limit};
use sealane_core::diagnostics::capabilities::{CapabilityReport, OutdatedProxies, ProxyCapability};
use sealane_core::diagnostics::summary::ProxyRole;
use sealane_core::model::drain::Drain;
use sealane_core::name::ClusterName;
use sealane_core::state::{Cluster, Lease};
use sealane_core::view::{Peer, ViewItem, ViewKey};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An agent that still sent heartbeats this long after a drain began has passed it on to its proxies.
const DRAIN_DELIVERY_MS: u64 = 5_000;
const MAX_NAMED_PROXIES: usize = 3;

/// A cluster with an outdated agent (`None`) or with outdated proxies.
type OutdatedCluster<'a> = (&'a Cluster, Option<&'a CapabilityReport>);

pub(super) fn find(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let reports = context.summaries().map(|(cluster, summary, _)| (cluster, summary.capabilities.as_ref()));
    let outdated: Vec<OutdatedCluster<'_>> =
        reports.filter(|(_, report)| report.is_none_or(|report| !report.outdated.is_empty())).collect();
    let (mut drains, mut grants) = (Vec::new(), Vec::new());
    for cluster in context.facts.state.clusters.values() {
        if let Some(drain) = &cluster.drain {
            drains.extend(silent_agent(context, cluster, drain));
            drains.extend(unfollowed_drain(context, &outdated, cluster, drain));
        }
        if !cluster.identities.is_all() {
            grants.extend(unenforced_grant(context, &outdated, cluster));
        }
    }
    [limit::worst(drains), limit::worst(grants)].concat()
}

/// The agents and proxies that one problem names.
#[derive(Default)]
struct OutdatedComponents<'a> {
    agents: BTreeSet<&'a ClusterName>,
    proxies: Vec<(&'a ClusterName, &'a OutdatedProxies)>,
}

impl<'a> OutdatedComponents<'a> {
    /// Adds the cluster's agent if it is outdated, or else its proxies for which `matters` holds.
    fn add(&mut self, (cluster, report): OutdatedCluster<'a>, matters: impl Fn(&OutdatedProxies) -> bool) {
        match report {
            None => self.agents.extend([&cluster.name]),
            Some(report) => {
                self.proxies.extend(
                    report.outdated.iter().filter(|group| matters(group)).map(|group| (&cluster.name, group)),
                );
            }
        }
    }

    fn proxy_clusters(&self) -> BTreeSet<&'a ClusterName> {
        self.proxies.iter().map(|(cluster, _)| *cluster).collect()
    }

    fn describe_proxies(&self) -> String {
        let count: u64 = self.proxies.iter().map(|(_, group)| u64::from(group.count)).sum();
        let examples = self.proxies.iter().flat_map(|(_, group)| &group.examples).take(MAX_NAMED_PROXIES);
        let mut names: Vec<String> = examples.map(|name| quote_untrusted(name)).collect();
        let more = count.saturating_sub(names.len() as u64);
        names.extend((more > 0).then(|| format!("{more} more")));
        let proxies = if count == 1 { pluralize(1, "proxy") } else { format!("{count} proxies") };
        format!("{proxies} in {} ({})", list(self.proxy_clusters()), list(names))
    }

    /// `inability` completes the sentence that names the components. `None` if there are none.
    fn problem(&self, code: Code, cluster: &Cluster, inability: &str, affects: &str) -> Option<Problem> {
        let (mut names, mut steps) = (Vec::new(), Vec::new());
        if !self.agents.is_empty() {
            names.push(format!("the agent of {}", list(&self.agents)));
            steps.push(format!("upgrade the agent of {} to 0.5", list(&self.agents)));
        }
        if !self.proxies.is_empty() {
            names.push(self.describe_proxies());
            steps.push(format!(
                "upgrade the proxies in {}: a pod gets a new sidecar when it is replaced",
                list(self.proxy_clusters())
            ));
        }
        let clusters = list(self.agents.union(&self.proxy_clusters()));
        (!names.is_empty()).then(|| Problem {
            code,
            severity: ProblemSeverity::Warning,
            subject: AffectedObject::Cluster(cluster.name.clone()),
            since: None,
            affected_services: BTreeSet::new(),
            affects: format!("in {clusters}: {affects}"),
            message: format!("older than 0.5, and unable to {inability}: {}", names.join("; ")),
            next_step: steps.join(". Also "),
        })
    }
}

/// `other`, as the view of `own` has it.
fn peer(context: &DiagnosisContext<'_>, own: &Cluster, other: &Cluster) -> Option<Arc<Peer>> {
    match context.computation.item(own.id, &ViewKey::Peer(other.name.clone()))? {
        ViewItem::Peer(peer) => Some(peer),
        _ => None,
    }
}

/// Released proxies follow a drain that takes all calls of all ports. Released agents follow none.
fn unfollowed_drain(
    context: &DiagnosisContext<'_>,
    outdated: &[OutdatedCluster<'_>],
    drained: &Cluster,
    drain: &Drain,
) -> Option<Problem> {
    let (name, spec, mut found) = (&drained.name, &drain.spec, OutdatedComponents::default());
    let moves_calls = spec.keep_percent < 100;
    let (mut keeps_calls, mut keeps_connections, mut keeps_clients) = (false, false, false);
    for &(cluster, report) in outdated {
        let is_drained = cluster.id == drained.id;
        let is_caller = moves_calls
            && (is_drained || peer(context, cluster, drained).is_some_and(|peer| peer.exports_to_us));
        let is_partial =
            spec.keep_percent > 0 || report.is_none_or(|report| report.partial_drains.contains(name));
        let (misses_calls, misses_close) =
            (is_caller && is_partial, is_caller && spec.close_after_ms.is_some());
        let misses_health = is_drained && spec.gateways;
        let lacks = |group: &OutdatedProxies| group.missing == ProxyCapability::Drains;
        let is_ingress = |group: &OutdatedProxies| lacks(group) && group.role == ProxyRole::Ingress;
        let has = |matches: &dyn Fn(&OutdatedProxies) -> bool| {
            report.is_none_or(|report| report.outdated.iter().any(matches))
        };
        if misses_calls || misses_close || misses_health {
            found.add((cluster, report), |group| {
                (lacks(group) && (misses_calls || misses_close)) || is_ingress(group)
            });
            keeps_calls |= misses_calls && has(&lacks);
            keeps_connections |= misses_close && has(&lacks);
            keeps_clients |= misses_health && has(&is_ingress);
        }
    }
    let effect = |holds: bool, text: String| if holds { text } else { String::new() };
    let affects = join_nonempty([
        effect(keeps_calls, format!("calls that the drain should move still go to {name}")),
        effect(keeps_connections, "open connections are not closed".to_owned()),
        effect(keeps_clients, format!("the Gateways of {name} still pass their health check")),
    ]);
    found.problem(Code::DrainIncomplete, drained, &format!("follow this drain of {name}"), &affects)
}

/// The proxies of a drained cluster learn of the drain only from their own agent.
fn silent_agent(context: &DiagnosisContext<'_>, drained: &Cluster, drain: &Drain) -> Option<Problem> {
    let Lease::Lapsed { since: lapsed } = drained.lease else { return None };
    let delivered = drain.since.plus(DRAIN_DELIVERY_MS);
    let has_drain = lapsed > delivered && context.is_heard_since(drained.id, delivered);
    let name = &drained.name;
    let gateways = if drain.spec.gateways { ", and its Gateways still pass their health check" } else { "" };
    (!has_drain && context.is_usable(drained.id)).then(|| Problem {
        code: Code::DrainIncomplete,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(name.clone()),
        since: Some(drain.since),
        affected_services: BTreeSet::new(),
        affects: format!(
            "the callers in {name} still use its pods{gateways}. Other clusters follow the drain"
        ),
        message: format!("the agent of {name} is silent, so its proxies have not learned of the drain"),
        next_step: format!("start the agent of {name} before you stop its pods"),
    })
}

fn unenforced_grant(
    context: &DiagnosisContext<'_>,
    outdated: &[OutdatedCluster<'_>],
    restricted: &Cluster,
) -> Option<Problem> {
    let (name, mut found) = (&restricted.name, OutdatedComponents::default());
    for &(cluster, report) in outdated.iter().filter(|(cluster, _)| cluster.id != restricted.id) {
        if peer(context, cluster, restricted).is_some_and(|peer| peer.is_partner()) {
            // An ingress accepts no callers from the mesh.
            found.add((cluster, report), |group| {
                group.missing == ProxyCapability::IdentityGrants && group.role != ProxyRole::Ingress
            });
        }
    }
    found.problem(
        Code::GrantUnenforced,
        restricted,
        &format!("enforce the identity grant \"{}\" of {name}", restricted.identities),
        &format!("workloads of {name} are accepted with the identity of any namespace"),
    )
}
