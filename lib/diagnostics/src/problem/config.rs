//! Problems from the agents' findings about Gateways, routes and policies.
//!
//! Invariant: a finding that several clusters report is one problem, whether they received the object or each have a copy.

use super::context::DiagnosisContext;
use super::copies;
use super::formatting::{list, pluralize, quote_untrusted};
use super::grace::GracePeriods;
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::name::{ClusterName, ServiceKey, TopologyName};
use sealane_core::state::State;
use sealane_core::text::is_likely_typo;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of one cluster's findings that each get their own problem.
const MAX_PROBLEMS_PER_CLUSTER: usize = 20;

/// Checks the name in a finding against the whole federation, and suggests similar names. Returns `None` if the agent only
/// suspected the name, and it exists.
#[must_use]
pub fn confirm_finding(state: &State, mut finding: ConfigFinding) -> Option<ConfigFinding> {
    let backend = ServiceKey::parse(&finding.name).ok();
    let services = backend.as_ref().map(|backend| state.services_in(&backend.namespace));
    let known: BTreeSet<&str> = match finding.kind {
        FindingKind::UnknownCluster => state.clusters.values().map(|cluster| cluster.name.as_str()).collect(),
        FindingKind::UnknownRegion => regions(state, finding.service.as_ref()),
        _ => services.iter().flatten().map(|service| service.name.as_str()).collect(),
    };
    let name = backend.as_ref().map_or(finding.name.as_str(), |backend| backend.name.as_str());
    if known.contains(name) {
        return (!finding.kind.needs_confirmation()).then_some(finding);
    }
    let similar: Vec<&str> = known.into_iter().filter(|known| is_likely_typo(known, name)).take(3).collect();
    if !similar.is_empty() {
        finding.cause += &format!(" (did you mean {}?)", similar.join(" or "));
    }
    Some(finding)
}

/// The regions of all clusters and gateways, and of a service's endpoints.
fn regions<'a>(state: &'a State, service: Option<&'a ServiceKey>) -> BTreeSet<&'a str> {
    let clusters = state.clusters.values().flat_map(|cluster| {
        cluster.gateways.iter().map(|gateway| &gateway.locality).chain([&cluster.locality])
    });
    let shards = service.into_iter().flat_map(|service| state.shards_of(service));
    let endpoints = shards.flat_map(|(_, shard)| shard.endpoints.iter()).map(|endpoint| &endpoint.locality);
    clusters
        .chain(endpoints)
        .filter_map(|locality| locality.region.as_ref())
        .map(TopologyName::as_str)
        .collect()
}

/// One finding, as all clusters report it.
struct MergedFinding<'a> {
    /// The report of a cluster that has the object, if there is one. An importer knows only that it lacks a backend, not why.
    finding: &'a ConfigFinding,
    /// The clusters that have the object.
    owners: BTreeSet<&'a ClusterName>,
    reporters: BTreeSet<&'a ClusterName>,
    services: BTreeSet<&'a ServiceKey>,
}

pub(super) fn find(context: &DiagnosisContext<'_>, grace: &mut GracePeriods) -> Vec<Problem> {
    let (mut merged, mut omitted) = (BTreeMap::new(), BTreeMap::new());
    for (cluster, summary, _) in context.summaries() {
        omitted.insert(&cluster.name, u64::from(summary.more_config_findings));
        for finding in &summary.config_findings {
            if copies::is_about_copy(context, grace, cluster, finding) {
                continue;
            }
            let detail = if finding.name.is_empty() { &finding.cause } else { &finding.name };
            let key = (finding.kind, &finding.object, &finding.field, detail, &finding.effect);
            let entry = merged.entry(key).or_insert_with(|| MergedFinding {
                finding,
                owners: BTreeSet::new(),
                reporters: BTreeSet::new(),
                services: BTreeSet::new(),
            });
            if finding.owner.is_none() {
                entry.finding = finding;
            }
            entry.owners.insert(finding.owner.as_ref().unwrap_or(&cluster.name));
            entry.reporters.insert(&cluster.name);
            entry.services.extend(&finding.service);
        }
    }
    let (mut problems, mut counts) = (Vec::new(), BTreeMap::new());
    for merged in merged.into_values() {
        let Some(finding) = confirm_finding(context.facts.state, merged.finding.clone()) else { continue };
        // Count by reporter, so that no agent can use up the limit of another cluster.
        let Some(reporter) = merged.reporters.first().copied() else { continue };
        if *counts.entry(reporter).and_modify(|count| *count += 1).or_insert(1) <= MAX_PROBLEMS_PER_CLUSTER {
            problems.push(MergedFinding { finding: &finding, ..merged }.problem());
        } else if finding.kind != FindingKind::Unused {
            *omitted.entry(reporter).or_default() += 1;
        }
    }
    problems.extend(
        omitted.into_iter().filter(|(_, count)| *count > 0).map(|(cluster, count)| overflow(cluster, count)),
    );
    problems
}

fn code(kind: FindingKind) -> Code {
    match kind {
        FindingKind::MissingBackend | FindingKind::RuleFails => Code::RouteFailsRequests,
        FindingKind::NoProxy => Code::IngressDown,
        FindingKind::NotServing => Code::IngressInvalid,
        FindingKind::CertificateExpired | FindingKind::CertificateExpiring => {
            Code::IngressCertificateExpiring
        }
        FindingKind::FaultInjected => Code::FaultInjected,
        FindingKind::KeysUnavailable | FindingKind::AuthorizerUnavailable => Code::AccessCheckUnavailable,
        FindingKind::Invalid | FindingKind::InvalidRule => Code::ManifestInvalid,
        _ => Code::ConfigIneffective,
    }
}

impl MergedFinding<'_> {
    fn problem(&self) -> Problem {
        let ConfigFinding { kind, object, cause, effect, .. } = self.finding;
        let owner = self.owners.first().map(|owner| ClusterName::clone(owner));
        let subject = match self.services.first() {
            Some(service) => {
                AffectedObject::Service(ServiceKey::clone(service), owner.filter(|_| self.owners.len() == 1))
            }
            None => owner.map_or(AffectedObject::Federation, AffectedObject::Cluster),
        };
        Problem {
            code: code(*kind),
            severity: match kind {
                FindingKind::Unused => ProblemSeverity::Notice,
                FindingKind::NoProxy | FindingKind::CertificateExpired => ProblemSeverity::Error,
                _ => ProblemSeverity::Warning,
            },
            subject,
            since: None,
            affected_services: self.services.iter().skip(1).copied().cloned().collect(),
            affects: format!("in {}: {}", list(&self.reporters), quote_untrusted(effect)),
            message: format!("{} {}", quote_untrusted(object), quote_untrusted(cause)),
            next_step: self.next_step(),
        }
    }

    fn next_step(&self) -> String {
        let ConfigFinding { kind, object, field, owner, .. } = self.finding;
        let owners = list(&self.owners);
        let field = format!("{} of {} in {owners}", quote_untrusted(field), quote_untrusted(object));
        let is_policy = object.split(' ').next().is_some_and(|kind| kind.ends_with("Policy"));
        let service = self.services.first().map(|service| format!(" {service}")).unwrap_or_default();
        let command = format!("`sealane {}{service}`", if is_policy { "policies" } else { "routes" });
        match kind {
            FindingKind::MissingBackend if owner.is_some() => {
                format!("export the backend from {owners} to {}, or correct {field}", list(&self.reporters))
            }
            FindingKind::MissingBackend => {
                format!("correct {field}, or create or export what is missing; {command} shows the rules")
            }
            FindingKind::NoProxy => format!(
                "check the Gateway's pods in {owners}, and their logs. On a host, start `sealane proxy --role ingress`"
            ),
            FindingKind::NotServing => format!("correct {field}, or the object that the message names"),
            FindingKind::CertificateExpired | FindingKind::CertificateExpiring => format!(
                "put a current certificate and its key into the Secret in {owners}; the proxies need no restart. With cert-manager, read the status of its Certificate"
            ),
            FindingKind::FaultInjected => format!("when the test is over, remove {field}"),
            FindingKind::KeysUnavailable => {
                format!("make the issuer reachable for the agent, or correct its URL or caBundle in {field}")
            }
            FindingKind::AuthorizerUnavailable => {
                format!("start the authorizer, or correct its name and port in {field}")
            }
            FindingKind::Invalid | FindingKind::InvalidRule => {
                format!("correct {field}; `sealane validate -f FILE` names the line")
            }
            FindingKind::Conflicted => format!(
                "keep one of the conflicting objects, and move the other's settings into it; {command} lists them"
            ),
            FindingKind::Shadowed => format!(
                "edit or delete the other route, or give {field} a more specific match; {command} shows both"
            ),
            FindingKind::ProtocolMismatch => {
                format!("set the appProtocol of the Service's port, or correct {field}")
            }
            FindingKind::UnsafeTrust => format!("edit {field} as the message says"),
            FindingKind::Outdated => "upgrade the components that the message names".to_owned(),
            FindingKind::UnknownCluster => format!("correct {field}; `sealane clusters` lists the names"),
            FindingKind::Unused => {
                format!("no action is needed if this is intended. Otherwise correct {field}")
            }
            _ => format!("correct {field}; {command} shows the object and its conditions"),
        }
    }
}

fn overflow(cluster: &ClusterName, count: u64) -> Problem {
    Problem {
        code: Code::ConfigIneffective,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(cluster.clone()),
        since: None,
        affected_services: BTreeSet::new(),
        affects: format!("in {cluster}: more routes or policies do not work as written"),
        message: format!("the agent of {cluster} reports {}", pluralize(count, "more finding")),
        next_step: "run `sealane routes` and `sealane policies` to list them".to_owned(),
    }
}
