//! What `explain` knows about callers from their reports: who they are, and what they have ejected.

use super::ApiErrorResponse;
use super::routes::AgentAnswer;
use crate::summaries::CollectedObservations;
use sealane_api::access::{AccessCheck, AccessReport, CheckedCaller};
use sealane_api::agent_routes::{AccessQuery, EjectedEndpoints, RouteAnswer, RouteQuery};
use sealane_api::requests::EjectionRow;
use sealane_api::routes::{BackendShare, BackendTarget};
use sealane_core::diagnostics::requests::Ejection;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;
use sealane_core::state::{Cluster, State};
use std::collections::{BTreeMap, BTreeSet};

/// The caller with this name, which is `NAMESPACE/SERVICEACCOUNT` or a SPIFFE ID of the cluster's trust domain.
pub(super) fn checked_caller(cluster: &Cluster, name: &str) -> Option<CheckedCaller> {
    let id = match SpiffeId::parse(name) {
        Ok(id) => Some(id).filter(|id| *id.trust_domain() == cluster.trust_domain)?,
        Err(_) => {
            let (namespace, account) = name.split_once('/')?;
            SpiffeId::workload(&cluster.trust_domain, &namespace.parse().ok()?, &account.parse().ok()?)
        }
    };
    Some(CheckedCaller {
        name: name.to_owned(),
        cluster: cluster.name.to_string(),
        spiffe_id: id.to_string(),
    })
}

/// The response to a caller that [`checked_caller`] does not accept.
pub(super) fn invalid_caller(cluster: &Cluster) -> ApiErrorResponse {
    let domain = &cluster.trust_domain;
    ApiErrorResponse::invalid(format!(
        "caller: must be NAMESPACE/SERVICEACCOUNT, or begin with spiffe://{domain}/"
    ))
}

/// One query for each cluster that gets a request.
pub(super) fn access_queries<'a>(
    backends: impl Iterator<Item = &'a BackendShare>,
    method: &str,
    path: &str,
    callers: &[CheckedCaller],
) -> Vec<(ClusterName, RouteQuery)> {
    let mut targets = BTreeMap::<ClusterName, BTreeSet<&BackendTarget>>::new();
    for backend in backends {
        for (cluster, target) in
            backend.used_clusters().filter_map(|name| name.parse().ok().zip(backend.target.as_ref()))
        {
            targets.entry(cluster).or_default().insert(target);
        }
    }
    let query = |target: &BackendTarget| AccessQuery {
        target: BackendTarget {
            path: target.path.clone().or_else(|| Some(path.to_owned())),
            ..target.clone()
        },
        method: Some(method.to_owned()),
        callers: callers.to_vec(),
    };
    let queries = targets.into_iter().map(|(cluster, targets)| {
        (cluster, RouteQuery::Access { queries: targets.into_iter().map(query).collect() })
    });
    queries.collect()
}

/// Joins the agents' answers about access. Denials come first.
pub(super) fn join_access(answers: BTreeMap<ClusterName, AgentAnswer>) -> AccessReport {
    let (mut checks, mut notes) = (BTreeSet::new(), BTreeSet::new());
    for (cluster, answer) in answers {
        let report = answer.and_then(|answer| match answer {
            RouteAnswer::Access(report) => Ok(report),
            _ => Err(super::routes::AgentError::OtherQuery),
        });
        match report {
            Ok(report) => {
                checks.extend(
                    report
                        .checks
                        .into_iter()
                        .map(|check| AccessCheck { cluster: cluster.to_string(), ..check }),
                );
                notes.extend(report.notes.iter().map(|note| format!("in {cluster}: {note}")));
            }
            Err(why) => {
                notes.insert(format!("the AccessPolicies of {cluster} were not checked: {why}"));
            }
        }
    }
    AccessReport { checks: checks.into_iter().collect(), notes: notes.into_iter().collect() }
}

/// What the proxies of one cluster have ejected now.
pub(super) struct CallerEjections<'a> {
    state: &'a State,
    collected: &'a CollectedObservations,
    caller: &'a ClusterName,
    pub(super) all: &'a [Ejection],
}

impl<'a> CallerEjections<'a> {
    pub(super) fn of(
        state: &'a State,
        collected: &'a CollectedObservations,
        caller: &'a ClusterName,
    ) -> Self {
        let own = collected.requests(state).find(|(name, _)| *name == caller);
        CallerEjections { state, collected, caller, all: own.map_or(&[], |(_, summary)| &summary.ejections) }
    }

    /// The counts that the caller's agent needs for the shares.
    pub(super) fn counts(&self) -> Vec<EjectedEndpoints> {
        let mut targets = BTreeMap::<_, BTreeSet<_>>::new();
        for ejection in self.all {
            // Without a summary this is the address, so a pod counts once, whether proxies know it by id or by address.
            targets
                .entry((&ejection.service, &ejection.cluster))
                .or_default()
                .insert(ejection.pod(self.state, None));
        }
        let counts = targets.into_iter().map(|((service, cluster), targets)| EjectedEndpoints {
            service: service.to_string(),
            cluster: cluster.to_string(),
            pods: super::count(targets.iter().flatten().count()),
            is_whole_cluster: targets.contains(&None),
        });
        counts.collect()
    }

    /// The ejections of these services.
    pub(super) fn rows(&self, services: &BTreeSet<&str>) -> Vec<EjectionRow> {
        let summaries: BTreeMap<_, _> = self.collected.requests(self.state).collect();
        let wanted =
            self.all.iter().filter(|ejection| services.contains(ejection.service.to_string().as_str()));
        let rows = wanted.map(|ejection| EjectionRow {
            service: ejection.service.to_string(),
            cluster: ejection.cluster.to_string(),
            pod: ejection.pod(self.state, summaries.get(&ejection.cluster).copied()),
            from_cluster: self.caller.to_string(),
            proxies: ejection.proxies,
        });
        rows.collect()
    }
}
