//! Evaluates the AccessPolicies of this cluster's pods for given callers, with the tables that the pods' proxies get.

use super::error::TrafficQueryError;
use super::shares::TrafficModel;
use sealane_agent_model::index::ClusterIndex;
use sealane_api::access::{AccessCheck, AccessReport, AccessVerdict};
use sealane_api::agent_routes::AccessQuery;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ServiceKey;
use sealane_route::access::{AccessRestriction, AccessTable, CallerIdentity, DenialCause, PolicyMode};
use sealane_route::matches::{DescribedRequest, RouteRequest};
use sealane_route::object::{Target, TargetKind};
use std::collections::BTreeMap;

/// The pods behind a Service port that have the same policies and the same target port.
struct PodGroup {
    table: AccessTable,
    app_port: u16,
    pods: u32,
}

struct AccessChecker<'a> {
    model: TrafficModel<'a>,
    on_kubernetes: bool,
    report: AccessReport,
}

/// Checks each query against the cluster's policies.
pub(super) fn check(
    model: TrafficModel<'_>,
    on_kubernetes: bool,
    queries: &[AccessQuery],
) -> Result<AccessReport, TrafficQueryError> {
    let mut checker = AccessChecker { model, on_kubernetes, report: AccessReport::default() };
    for query in queries {
        let own = Target { kind: TargetKind::Service, service: ServiceKey::parse(&query.target.service)? };
        let ports = model.ports(&own).into_iter().flatten().map(|port| port.port);
        for port in ports.filter(|port| query.target.port.is_none_or(|wanted| wanted == *port)) {
            checker.check_port(query, &own.service, port)?;
        }
    }
    Ok(checker.report)
}

impl AccessChecker<'_> {
    fn check_port(
        &mut self,
        query: &AccessQuery,
        service: &ServiceKey,
        port: u16,
    ) -> Result<(), TrafficQueryError> {
        // Calls to another cluster's local name arrive here as calls to the import.
        let is_own = |cluster: &String| cluster == self.model.cluster.as_str();
        let has_own_callers =
            query.callers.is_empty() || query.callers.iter().any(|caller| is_own(&caller.cluster));
        let kind =
            if query.target.local && has_own_callers { TargetKind::Service } else { TargetKind::Import };
        let called = Target { kind, service: service.clone() };
        let (groups, total_pods) = self.pod_groups(&called, port);
        let request = query.method.clone().zip(query.target.path.clone());
        let request =
            request.map(|(method, target)| DescribedRequest { method, target, headers: Vec::new() });
        for caller in &query.callers {
            let identity =
                CallerIdentity::new(&SpiffeId::parse(&caller.spiffe_id)?, &caller.cluster.parse()?);
            let name = format!("{} in {}", caller.name, caller.cluster);
            let mut verdicts = BTreeMap::<(AccessVerdict, String), u32>::new();
            for group in &groups {
                let restrictions = group.table.predict(&identity, group.app_port, request.as_ref());
                for restriction in
                    restrictions.iter().map(Some).chain(restrictions.is_empty().then_some(None))
                {
                    *verdicts
                        .entry(describe(restriction, &group.table, request.as_ref(), &name))
                        .or_default() += group.pods;
                }
            }
            self.report.checks.extend(verdicts.into_iter().map(|((verdict, message), pods)| AccessCheck {
                verdict,
                cluster: self.model.cluster.to_string(),
                service: service.to_string(),
                port,
                caller: caller.name.clone(),
                caller_cluster: caller.cluster.clone(),
                message,
                pods,
                total_pods,
            }));
        }
        let unchecked = groups.iter().filter(|group| query.callers.is_empty() && !group.table.is_empty());
        self.report.notes.extend(unchecked.map(|group| {
            let names = policy_names(&group.table);
            format!(
                "AccessPolicy {names} applies to {service}, but no caller was seen: name one with --caller"
            )
        }));
        self.report.notes.extend(invalid_policy_notes(self.model.index, &groups));
        self.report.notes.extend(rate_limit_note(self.model, &called, port));
        Ok(())
    }

    /// The groups to check, and the number of all pods.
    fn pod_groups(&self, called: &Target, port: u16) -> (Vec<PodGroup>, u32) {
        let (index, mut groups, mut total) = (self.model.index, Vec::<PodGroup>::new(), 0);
        for endpoint in index.serving_endpoints(&called.service, port) {
            total += 1;
            // Inside a cluster, only a meshed pod's proxy knows the caller.
            let is_enforced = called.kind == TargetKind::Import
                || endpoint.pod.is_some_and(|(key, pod)| index.is_meshed(key, pod, self.on_kubernetes));
            let (key, pod) = endpoint.pod.unzip();
            let table = match is_enforced {
                true => index.access_to(key.map_or(&called.service.namespace, |key| &key.namespace), pod),
                false => AccessTable::default(),
            };
            match groups.iter_mut().find(|group| group.app_port == endpoint.app_port && group.table == table)
            {
                Some(group) => group.pods += 1,
                None => groups.push(PodGroup { table, app_port: endpoint.app_port, pods: 1 }),
            }
        }
        (groups, total)
    }
}

/// An invalid policy denies what its rules seem to allow, so its verdict needs this explanation.
fn invalid_policy_notes(index: &ClusterIndex, groups: &[PodGroup]) -> Vec<String> {
    let applies =
        |name: &str| groups.iter().flat_map(|group| group.table.policies()).any(|policy| policy.name == name);
    let invalid = index
        .policies
        .iter()
        .filter_map(|(key, policy)| policy.errors.first().map(|error| (key.to_string(), error)));
    invalid
        .filter(|(name, _)| applies(name))
        .map(|(name, error)| format!("AccessPolicy {name} is invalid, so it allows nothing: {error}"))
        .collect()
}

fn rate_limit_note(model: TrafficModel<'_>, called: &Target, port: u16) -> Option<String> {
    let limit = model.config.rate_limit_of(model.index, called, port)?;
    let rates = [(limit.requests_per_second, "in total"), (limit.per_caller, "for each caller")];
    let rates = rates
        .iter()
        .filter(|(rate, _)| *rate > 0)
        .map(|(rate, whose)| format!("{rate} requests a second {whose}"));
    let rates = rates.collect::<Vec<_>>().join(" and ");
    Some(format!(
        "TrafficPolicy {} limits each pod of {} to {rates}; further requests get 429",
        limit.policy, called.service
    ))
}

/// The policies in the strictest mode that the pod has.
fn policy_names(table: &AccessTable) -> String {
    let mode = table.mode().unwrap_or(PolicyMode::Enforce);
    let policies = table.policies().iter().filter(|policy| policy.mode == mode);
    policies.map(|policy| policy.name.as_str()).collect::<Vec<_>>().join(", ")
}

pub(super) fn describe(
    restriction: Option<&AccessRestriction>,
    table: &AccessTable,
    request: Option<&DescribedRequest>,
    caller: &str,
) -> (AccessVerdict, String) {
    use AccessVerdict::{Allowed, Audited, Conditional, Denied};
    let what = match request {
        Some(request) => {
            format!("{} {} of {caller}", request.method, String::from_utf8_lossy(request.path()))
        }
        None => format!("the connections of {caller}"),
    };
    let why = |cause: DenialCause| {
        if cause == DenialCause::NoRule { "no rule allows that".to_owned() } else { cause.to_string() }
    };
    match restriction {
        None if table.is_empty() => (Allowed, format!("no AccessPolicy restricts {caller}")),
        None => (Allowed, format!("AccessPolicy {} allows {what}", policy_names(table))),
        Some(AccessRestriction::Denied(by)) => {
            (Denied, format!("AccessPolicy {by} denies {what}: {}", why(by.cause)))
        }
        Some(AccessRestriction::Audited(by)) => {
            (Audited, format!("AccessPolicy {by} would deny {what} if it were enforced: {}", why(by.cause)))
        }
        Some(AccessRestriction::NeedsToken(by, issuers)) => {
            let issuers = issuers.iter().cloned().collect::<Vec<_>>().join(" or ");
            (Conditional, format!("AccessPolicy {by} allows {what} only with a valid token of {issuers}"))
        }
        Some(AccessRestriction::NeedsAuthorizer(by, authorizer)) => (
            Conditional,
            format!("AccessPolicy {by} allows {what} only if the authorizer {authorizer} agrees"),
        ),
        Some(AccessRestriction::DependsOnRequest) => (
            Conditional,
            format!("AccessPolicy {} allows only some requests of {caller}", policy_names(table)),
        ),
    }
}
