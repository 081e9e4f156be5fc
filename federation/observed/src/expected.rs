//! Predicts the calls of one cluster's workloads: those that were seen there, and those that a failover would bring.
//!
//! - The caller of an import may reach every exporter that admits its cluster.
//! - The caller of a Service port may reach every workload behind that port.
//! - Workloads behind Services of the same name are standbys of each other. A standby will make the same outside connections, call the
//!   same imports under its own identity, and be called by the standbys of the other's local callers.

use crate::federation_calls::FederationCalls;
use crate::names::{application, selector};
use sealane_api::observed_calls::{
    ClusterCalls, Failover, MtlsCaller, Peer, SeenCall, WorkloadCalls, WorkloadKind,
};
use sealane_core::identity::SpiffeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Bounds a prediction, because each caller of a service counts for each of its workloads. The workloads get equal shares.
const MAX_EXPECTED_CALLS: usize = 200_000;

/// The calls that the workloads of one cluster make or get, now or after a failover.
#[derive(Debug, Default)]
pub struct ExpectedCalls {
    /// The calls of each are distinct and sorted.
    pub workloads: Vec<WorkloadCalls>,
    /// Whether calls were dropped at the limit.
    pub is_truncated: bool,
}

/// Predicts the calls of the cluster `target`.
#[must_use]
pub fn expected_calls(all: &FederationCalls, target: &str) -> ExpectedCalls {
    let Some(own) = all.clusters.get(target) else { return ExpectedCalls::default() };
    let prediction = Prediction { all, target, import_callers: import_callers(all) };
    let mut workloads = latest_versions(&own.workloads);
    prediction.add_scaled_to_zero(own, &mut workloads);
    let (share, mut is_truncated) = (MAX_EXPECTED_CALLS / workloads.len().max(1), false);
    let by_port = calls_by_service_port(&own.workloads);
    for entry in &mut workloads {
        let mut calls = std::mem::take(&mut entry.calls);
        for port in &entry.ports {
            let shared = by_port.get(&(port.service.clone(), port.port)).into_iter().flatten();
            calls.extend(shared.map(|&call| SeenCall { port: port.app_port, ..call.clone() }));
        }
        calls.extend(prediction.through_imports(entry));
        calls.extend(prediction.as_standby(entry));
        // A call that was seen here wins over a predicted one.
        calls.sort_by_cached_key(|call| {
            (call.peer.clone(), call.port, call.failover.clone(), Reverse(call.last_ms))
        });
        calls.dedup_by(|next, kept| next.peer == kept.peer && next.port == kept.port);
        is_truncated |= calls.len() > share;
        entry.calls.extend(calls.into_iter().take(share));
    }
    ExpectedCalls { workloads, is_truncated }
}

/// The mTLS calls of each Service port, whichever workload the load balancer chose.
fn calls_by_service_port(workloads: &[WorkloadCalls]) -> BTreeMap<(String, u16), Vec<&SeenCall>> {
    let mut by_port = BTreeMap::<(String, u16), Vec<&SeenCall>>::new();
    for entry in workloads {
        for call in &entry.calls {
            let Peer::Mtls { service: Some(service), .. } = &call.peer else { continue };
            for port in entry.ports.iter().filter(|it| it.service == *service && it.app_port == call.port) {
                by_port.entry((service.clone(), port.port)).or_default().push(call);
            }
        }
    }
    by_port
}

/// Gives the calls of a workload's former versions to its present ones.
fn latest_versions(workloads: &[WorkloadCalls]) -> Vec<WorkloadCalls> {
    let mut versions = BTreeMap::<_, Vec<WorkloadCalls>>::new();
    for entry @ WorkloadCalls { workload, .. } in workloads {
        let key = (&workload.namespace, &workload.name, workload.kind, selector(workload));
        versions.entry(key).or_default().push(entry.clone());
    }
    let latest = versions.into_values().flat_map(|versions| {
        let (mut present, former): (Vec<_>, Vec<_>) = versions.into_iter().partition(|it| it.is_present);
        for entry in &mut present {
            entry.calls.extend(former.iter().flat_map(|it| &it.calls).cloned());
        }
        if present.is_empty() { former } else { present }
    });
    latest.collect()
}

/// Where and when the caller of an import was seen.
#[derive(Clone, Copy)]
struct Sighting<'a> {
    cluster: &'a str,
    last_ms: u64,
}

/// The callers of each port of each import.
type ImportCallers<'a> = BTreeMap<(&'a str, u16), BTreeMap<MtlsCaller, Sighting<'a>>>;

fn import_callers(all: &FederationCalls) -> ImportCallers<'_> {
    let (mut found, mut admitted, mut restricted) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (cluster, calls) in &all.clusters {
        for entry in &calls.workloads {
            restricted.extend(
                entry.ports.iter().filter(|_| !entry.enforced_policies.is_empty()).map(|it| &it.service),
            );
            for call in &entry.calls {
                let Peer::Mtls { caller, service: Some(service) } = &call.peer else { continue };
                for port in entry.ports.iter().filter(|it| it.service == *service && it.app_port == call.port)
                {
                    let import = (service.as_str(), port.port);
                    admitted.insert((import, caller.clone()));
                    // Only its own proxy knows whether a local caller dialled the import or the cluster's Service.
                    if caller.cluster.as_ref().is_some_and(|own| own != cluster) {
                        found.push((import, caller.clone(), Sighting { cluster, last_ms: call.last_ms }));
                    }
                }
            }
        }
    }
    for (cluster, calls) in &all.clusters {
        for call in &calls.imports {
            let import = (call.service.as_str(), call.port);
            let caller = MtlsCaller { identity: call.identity.clone(), cluster: Some(cluster.clone()) };
            // A caller must not earn a rule with attempts that a policy refuses.
            if !restricted.contains(&call.service) || admitted.contains(&(import, caller.clone())) {
                found.push((import, caller, Sighting { cluster, last_ms: call.last_ms }));
            }
        }
    }
    let mut callers = ImportCallers::new();
    for (import, caller, seen) in found {
        let known = callers.entry(import).or_default().entry(caller).or_insert(seen);
        known.last_ms = known.last_ms.max(seen.last_ms);
    }
    callers
}

struct Prediction<'a> {
    all: &'a FederationCalls,
    target: &'a str,
    import_callers: ImportCallers<'a>,
}

impl Prediction<'_> {
    fn other_clusters(&self) -> impl Iterator<Item = (&String, &ClusterCalls)> {
        self.all.clusters.iter().filter(|(name, _)| *name != self.target)
    }

    /// Assumes that a Service without pods will get pods like those of another cluster.
    fn add_scaled_to_zero(&self, own: &ClusterCalls, workloads: &mut Vec<WorkloadCalls>) {
        let is_idle = |service: &String| own.accounts.get(service).is_some_and(BTreeSet::is_empty);
        for other in self.other_clusters().flat_map(|(_, calls)| &calls.workloads) {
            if other.workload.kind == WorkloadKind::Pods
                && other.ports.iter().any(|port| is_idle(&port.service))
            {
                match workloads.iter_mut().find(|entry| entry.workload == other.workload) {
                    Some(known) => {
                        known.ports.extend(other.ports.iter().filter(|it| is_idle(&it.service)).cloned())
                    }
                    None => workloads.push(WorkloadCalls {
                        calls: Vec::new(),
                        enforced_policies: Vec::new(),
                        ..other.clone()
                    }),
                }
            }
        }
    }

    /// The callers of the workload's exports, and their standbys.
    fn through_imports(&self, entry: &WorkloadCalls) -> Vec<SeenCall> {
        let (mut calls, exports) = (Vec::new(), self.all.importers.get(self.target));
        for port in &entry.ports {
            let Some(importers) = exports.and_then(|exports| exports.get(&port.service)) else { continue };
            for (caller, seen) in
                self.import_callers.get(&(port.service.as_str(), port.port)).into_iter().flatten()
            {
                let Some(home) = &caller.cluster else { continue };
                let call = |caller, failover| SeenCall {
                    peer: Peer::Mtls { caller, service: Some(port.service.clone()) },
                    port: port.app_port,
                    last_ms: seen.last_ms,
                    failover,
                };
                for importer in importers {
                    if importer == home {
                        calls.push(call(caller.clone(), failover(seen.cluster, self.target)));
                    } else {
                        let standbys = self.standby_callers(caller, importer).into_iter().flatten();
                        calls.extend(standbys.map(|standby| call(standby, failover(home, importer))));
                    }
                }
            }
        }
        calls
    }

    /// The local callers and the outside destinations of the workloads for which this one is a standby.
    fn as_standby(&self, entry: &WorkloadCalls) -> Vec<SeenCall> {
        let (mut calls, services) =
            (Vec::new(), BTreeSet::from_iter(entry.ports.iter().map(|it| &it.service)));
        for (cluster, other) in self.other_clusters() {
            let sharing = other
                .workloads
                .iter()
                .filter(|it| it.ports.iter().any(|port| services.contains(&port.service)));
            for active in
                prefer(sharing.collect(), |it| application(&it.workload) == application(&entry.workload))
            {
                for call in &active.calls {
                    let peers = match &call.peer {
                        Peer::Mtls { caller, service } if caller.cluster.as_ref() == Some(cluster) => {
                            let standbys = self.standby_callers(caller, self.target).into_iter().flatten();
                            standbys.map(|caller| Peer::Mtls { caller, service: service.clone() }).collect()
                        }
                        Peer::Plaintext(_) | Peer::Outside(_)
                            if entry.workload.kind == WorkloadKind::Pods =>
                        {
                            vec![call.peer.clone()]
                        }
                        _ => continue,
                    };
                    calls.extend(peers.into_iter().map(|peer| SeenCall {
                        peer,
                        port: standby_port(call, active, entry).unwrap_or(call.port),
                        last_ms: call.last_ms,
                        failover: failover(cluster, self.target),
                    }));
                }
            }
        }
        calls
    }

    /// The identities of a caller's standbys in `cluster`.
    fn standby_callers(&self, caller: &MtlsCaller, cluster: &str) -> Option<Vec<MtlsCaller>> {
        let (home, standby) =
            (self.all.clusters.get(caller.cluster.as_ref()?)?, self.all.clusters.get(cluster)?);
        let (id, domain) = (SpiffeId::parse(&caller.identity).ok()?, self.all.trust_domains.get(cluster)?);
        let (namespace, account) = id.caller()?;
        let prefix = format!("{namespace}/");
        let services =
            home.accounts.range(prefix.clone()..).take_while(|(service, _)| service.starts_with(&prefix));
        let served = services.filter(|(_, accounts)| accounts.contains(account.as_str()));
        let accounts =
            served.filter_map(|(service, _)| standby.accounts.get(service)).flat_map(
                |accounts| match accounts.is_empty() || accounts.contains(account.as_str()) {
                    true => vec![account.clone()],
                    false => accounts.iter().filter_map(|name| name.parse().ok()).collect(),
                },
            );
        let identity = if id.is_delegated() { SpiffeId::gateway_for } else { SpiffeId::workload };
        let callers = BTreeSet::from_iter(accounts).into_iter().map(|account| MtlsCaller {
            identity: identity(domain, &namespace, &account).to_string(),
            cluster: Some(cluster.to_owned()),
        });
        Some(callers.collect())
    }
}

fn failover(from: &str, to: &str) -> Option<Failover> {
    (from != to).then(|| Failover { from: from.to_owned(), to: to.to_owned() })
}

/// The matching candidates, or all if none matches. One Service may select several applications.
fn prefer<T>(mut candidates: Vec<T>, matches: impl Fn(&T) -> bool) -> Vec<T> {
    if candidates.iter().any(&matches) {
        candidates.retain(matches);
    }
    candidates
}

/// The standby's port behind the Service port of an inbound call.
fn standby_port(call: &SeenCall, active: &WorkloadCalls, standby: &WorkloadCalls) -> Option<u16> {
    let mut called =
        active.ports.iter().filter(|it| it.app_port == call.port && !matches!(call.peer, Peer::Outside(_)));
    let own = called
        .find_map(|it| standby.ports.iter().find(|own| own.service == it.service && own.port == it.port));
    own.map(|own| own.app_port)
}
