//! Merges the agents' answers about a drain: its preview, and the traffic that remains.

use crate::failover::DeniedCallers;
use crate::preview::CheckedCalls;
use sealane_api::drain_effects::{
    ClusterDrainEffects, ClusterDrainTraffic, DrainPreview, MovedService, RemainingTraffic, StayReason,
    StayingPort, StayingService, UnmovedCallers,
};
use sealane_api::observed_calls::{Peer, RefusedCall, SeenCall, WorkloadCalls};
use sealane_core::model::drain::Drain;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Cluster, Lease, State};
use sealane_core::time::Millis;
use sealane_route::drain::DrainedCluster;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most entries in each list of a response.
const MAX_ROWS: usize = 5_000;
/// The most entries about callers that cannot follow. Each may name all services.
const MAX_UNMOVED_ROWS: usize = 200;

/// The drained cluster, and those that may import one of its services.
pub fn drain_importers<'a>(state: &'a State, drained: &'a Cluster) -> impl Iterator<Item = &'a Cluster> {
    let namespaces = BTreeSet::from_iter(state.services_of(drained.id).map(|service| &service.namespace));
    state.clusters.values().map(AsRef::as_ref).filter(move |cluster| {
        cluster.lease != Lease::Never
            && (cluster.id == drained.id || cluster.interest.iter().any(|it| namespaces.contains(it)))
    })
}

/// The answers of all replicas of each cluster's agent.
#[derive(Debug)]
pub struct DrainAnswers<T> {
    /// By cluster name.
    pub answered: BTreeMap<String, Vec<T>>,
    /// Why each other cluster is missing.
    pub unanswered: BTreeMap<String, String>,
}

impl<T> DrainAnswers<T> {
    fn all(&self) -> impl Iterator<Item = (&str, &T)> {
        self.answered
            .iter()
            .flat_map(|(name, replicas)| replicas.iter().map(|answer| (name.as_str(), answer)))
    }
}

impl DrainAnswers<ClusterDrainEffects> {
    /// For each service that moves, the callers' clusters and the clusters that get the calls.
    fn moves(&self) -> BTreeMap<&str, [BTreeSet<&str>; 2]> {
        let mut moves = BTreeMap::<&str, [BTreeSet<&str>; 2]>::new();
        for (cluster, answer) in self.all() {
            for (destinations, services) in &answer.moved {
                for service in services {
                    let [callers, to] = moves.entry(service).or_default();
                    callers.insert(cluster);
                    to.extend(destinations.iter().map(String::as_str));
                }
            }
        }
        moves
    }

    /// The calls that each cluster would get.
    #[must_use]
    pub fn destinations(&self) -> BTreeMap<ClusterName, MovedCalls> {
        let mut destinations = BTreeMap::<ClusterName, MovedCalls>::new();
        for (callers_in, answer) in self.all() {
            for (to, services) in &answer.moved {
                let services = Arc::new(BTreeSet::from_iter(services.iter().cloned()));
                for cluster in to.iter().filter_map(|name| name.parse().ok()) {
                    let moved = destinations.entry(cluster).or_default();
                    moved.by_caller.entry(callers_in.to_owned()).or_default().push(Arc::clone(&services));
                }
            }
        }
        destinations
    }

    /// The preview, without the refusals.
    #[must_use]
    pub fn preview(&self, state: &State, drained: &ClusterName, keep_percent: u8) -> DrainPreview {
        let moved = self.moves().into_iter().map(|(service, [callers, to])| {
            let key = ServiceKey::parse(service).ok();
            let ready = |cluster: &str| {
                let shard = || state.shard(key.as_ref()?, state.cluster_named(&cluster.parse().ok()?)?.id);
                shard().map_or(0, |shard| u32::try_from(shard.endpoints.ready().count()).unwrap_or(u32::MAX))
            };
            MovedService {
                service: service.to_owned(),
                drained_pods: ready(drained.as_str()),
                remaining_pods: to.iter().map(|cluster| ready(cluster)).fold(0, u32::saturating_add),
                callers_in: callers.into(),
                to: to.into(),
            }
        });
        let mut staying = BTreeMap::<&StayingPort, BTreeSet<&str>>::new();
        let mut unmoved = BTreeMap::<_, UnmovedCallers>::new();
        for (cluster, answer) in self.all() {
            for port in &answer.staying {
                staying.entry(port).or_default().insert(cluster);
            }
            for entry in &answer.unmoved {
                let merged = unmoved.entry((entry.reason, cluster, &entry.services));
                let merged =
                    merged.or_insert_with(|| UnmovedCallers { cluster: cluster.to_owned(), ..entry.clone() });
                merged.callers.extend(entry.callers.iter().cloned());
            }
        }
        let incomplete = self.all().any(|(_, answer)| answer.incomplete)
            || moved.len().max(staying.len()) > MAX_ROWS
            || unmoved.len() > MAX_UNMOVED_ROWS;
        let staying = staying
            .into_iter()
            .map(|(port, callers)| StayingService { port: port.clone(), callers_in: callers.into() });
        let own = self.answered.get(drained.as_str()).and_then(|replicas| replicas.first());
        DrainPreview {
            cluster: drained.to_string(),
            keep_percent,
            moved: moved.take(MAX_ROWS).collect(),
            staying: staying.take(MAX_ROWS).collect(),
            unmoved_callers: unmoved.into_values().take(MAX_UNMOVED_ROWS).collect(),
            refusals: Vec::new(),
            gateways: own.map(|answer| answer.gateways.clone()).unwrap_or_default(),
            unanswered: self.unanswered.clone(),
            incomplete,
        }
    }
}

/// The calls that a drain moves to one cluster.
#[derive(Debug, Default)]
pub struct MovedCalls {
    /// The services, by the callers' cluster. All destinations of a set of services share it.
    by_caller: BTreeMap<String, Vec<Arc<BTreeSet<String>>>>,
}

impl MovedCalls {
    /// The namespaces of the services.
    #[must_use]
    pub fn namespaces(&self) -> BTreeSet<&str> {
        let services = self.by_caller.values().flatten().flat_map(|services| services.iter());
        services.filter_map(|service| Some(service.split_once('/')?.0)).collect()
    }

    /// The moved calls that `cluster` would refuse, whether or not it has served their callers before. It omits those that the drained
    /// cluster denies too, because the drain changes nothing for them.
    #[must_use]
    pub fn refusals(
        &self,
        cluster: &str,
        checked: &CheckedCalls,
        already_denied: &DeniedCallers,
        now: Millis,
    ) -> Vec<RefusedCall> {
        checked.refusals_where(cluster, now, |entry, call| {
            self.contains(entry, call) && !already_denied.contains(entry, call)
        })
    }

    fn contains(&self, entry: &WorkloadCalls, call: &SeenCall) -> bool {
        let moves = |callers_in: &str, service: &str| {
            self.by_caller.get(callers_in).into_iter().flatten().any(|services| services.contains(service))
        };
        match (&call.peer, &call.failover) {
            // The former pods of a workload get no calls.
            (_, None) if !entry.is_present => false,
            (Peer::Mtls { caller, service: Some(service) }, _) => {
                caller.cluster.as_deref().is_some_and(|callers_in| moves(callers_in, service))
            }
            // A plaintext call names neither its cluster nor its service.
            (Peer::Plaintext(_), Some(failover)) => {
                entry.ports.iter().any(|it| it.app_port == call.port && moves(&failover.from, &it.service))
            }
            _ => false,
        }
    }
}

impl DrainAnswers<ClusterDrainTraffic> {
    /// The number of proxies whose open connections are unknown.
    #[must_use]
    pub fn outdated_proxies(&self) -> u32 {
        self.all().map(|(_, answer)| answer.outdated_proxies).fold(0, u32::saturating_add)
    }

    /// The traffic by service, and whether only traffic that stays is left.
    ///
    /// The share of a partial drain is random, so it cannot be told from the excess. All of it counts as kept, except for the open
    /// connections while proxies still close some.
    #[must_use]
    pub fn remaining(
        &self,
        drained: &ClusterName,
        drain: &Drain,
        now: Millis,
    ) -> (Vec<RemainingTraffic>, bool) {
        let is_closing = DrainedCluster::from(drain).closes_at(u32::MAX).is_some_and(|end| now < end);
        let sent = self.all().flat_map(|(_, answer)| &answer.sent).map(|row| {
            let is_kept = drain.spec.keep_percent > 0 && !(is_closing && row.open_connections > 0);
            (row.stays.or(is_kept.then_some(StayReason::KeptShare)), row)
        });
        // The drained cluster sees the callers whose own agent is silent.
        let received = self.answered.get(drained.as_str()).into_iter().flatten().flat_map(|it| &it.received);
        let unseen = received.filter(|(cluster, _)| self.unanswered.contains_key(cluster));
        let mut sums = BTreeMap::<_, RemainingTraffic>::new();
        for (stays, row) in sent.chain(unseen.map(|(_, row)| (Some(StayReason::NoAnswer), row))) {
            let empty =
                || RemainingTraffic { service: row.service.clone(), stays, ..RemainingTraffic::default() };
            let sum = sums.entry((stays, &row.service)).or_insert_with(empty);
            sum.requests = sum.requests.saturating_add(row.requests);
            sum.open_connections = sum.open_connections.saturating_add(row.open_connections);
        }
        let is_done = sums.keys().all(|(stays, _)| stays.is_some());
        (sums.into_values().take(MAX_ROWS).collect(), is_done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::access::AccessVerdict;
    use sealane_api::observed_calls::{
        CallVerdict, CallVerdicts, Failover, MtlsCaller, ServedPort, Workload, WorkloadKind,
    };
    use sealane_core::model::drain::DrainSpec;

    fn answers<T>(answered: Vec<(&str, Vec<T>)>) -> DrainAnswers<T> {
        DrainAnswers {
            answered: answered.into_iter().map(|(name, replicas)| (name.to_owned(), replicas)).collect(),
            unanswered: [("north".to_owned(), "its agent is not connected".to_owned())].into(),
        }
    }

    #[test]
    fn a_preview_merges_clusters_and_replicas_and_names_silent_agents() {
        let db = StayingPort {
            service: "shop/db".to_owned(),
            port: 5432,
            backend: None,
            reason: StayReason::PlainTcp,
        };
        let replica = |to: &str, proxy: &str| ClusterDrainEffects {
            moved: vec![([to.to_owned()].into(), vec!["shop/cart".to_owned()])],
            staying: vec![db.clone()],
            unmoved: vec![UnmovedCallers {
                cluster: "forged".to_owned(),
                reason: StayReason::OutdatedProxy,
                callers: [proxy.to_owned()].into(),
                services: ["shop/cart".to_owned()].into(),
            }],
            ..ClusterDrainEffects::default()
        };
        let answers = answers(vec![
            ("east", vec![replica("east", "shop/a"), replica("east", "shop/b")]),
            ("west", vec![replica("south", "shop/c")]),
        ]);
        let preview = answers.preview(&State::empty(), &"west".parse().unwrap(), 10);
        let [cart] = &preview.moved[..] else { panic!("{preview:?}") };
        assert_eq!([cart.callers_in.to_string(), cart.to.to_string()], ["east, west", "east, south"]);
        assert_eq!((preview.staying.len(), preview.staying[0].callers_in.count), (1, 2));
        let unmoved = preview.unmoved_callers.iter().map(|it| (it.cluster.as_str(), it.callers.len()));
        assert_eq!(Vec::from_iter(unmoved), [("east", 2), ("west", 1)]);
        assert!(preview.unanswered.contains_key("north") && !preview.incomplete);
        assert_eq!(answers.destinations().len(), 2);
    }

    #[test]
    fn a_refusal_counts_if_the_caller_moves_and_the_drained_cluster_admits_it() {
        let moved = vec![(["north".to_owned()].into(), vec!["shop/cart".to_owned()])];
        let effects = ClusterDrainEffects { moved, ..ClusterDrainEffects::default() };
        let destinations = answers(vec![("east", vec![effects])]).destinations();
        let call = |cluster: &str, account: &str, service: &str, is_predicted: bool| {
            let identity = format!("spiffe://{cluster}.test/ns/billing/sa/{account}");
            let caller = MtlsCaller { identity, cluster: Some(cluster.to_owned()) };
            SeenCall {
                peer: Peer::Mtls { caller, service: Some(service.to_owned()) },
                port: 8080,
                last_ms: 0,
                failover: is_predicted.then(|| Failover { from: "west".to_owned(), to: "north".to_owned() }),
            }
        };
        let calls = vec![
            call("east", "predicted", "shop/cart", true),
            call("east", "served", "shop/cart", false),
            call("east", "other-service", "shop/tax", true),
            call("north", "local", "shop/cart", false),
            call("south", "unmoved", "shop/cart", true),
        ];
        let denied =
            |call| CallVerdict { workload: 0, call, verdict: AccessVerdict::Denied, reason: String::new() };
        let refused = (0..calls.len()).map(denied).collect();
        let (namespace, name) = ("shop".to_owned(), "cart".to_owned());
        let cart = WorkloadCalls {
            workload: Workload { namespace, name, kind: WorkloadKind::Pods, labels: BTreeMap::new() },
            is_present: true,
            is_meshed: true,
            ports: [ServedPort { service: "shop/cart".to_owned(), port: 80, app_port: 8080 }].into(),
            enforced_policies: Vec::new(),
            calls,
        };
        let verdicts = CallVerdicts { refused, ..CallVerdicts::default() };
        let checked = CheckedCalls { workloads: vec![cart], verdicts };
        let north: ClusterName = "north".parse().unwrap();
        let refused = |already_denied: DeniedCallers| {
            let refusals = destinations[&north].refusals("north", &checked, &already_denied, Millis(0));
            Vec::from_iter(refusals.into_iter().map(|it| it.caller))
        };
        assert_eq!(refused(DeniedCallers::default()), ["east/billing/predicted", "east/billing/served"]);

        // The drained cluster denies `predicted`, at first in its only workload.
        let verdicts = CallVerdicts { refused: vec![denied(0)], ..CallVerdicts::default() };
        let mut drained = CheckedCalls { workloads: checked.workloads.clone(), verdicts };
        assert_eq!(refused(DeniedCallers::of(&drained)), ["east/billing/served"]);
        drained.workloads.extend(checked.workloads.clone());
        assert_eq!(refused(DeniedCallers::of(&drained)).len(), 2);
    }

    #[test]
    fn a_drain_is_done_when_only_traffic_that_stays_is_left() {
        let row = |stays| RemainingTraffic { open_connections: 3, stays, ..RemainingTraffic::default() };
        let remaining = |sent, keep_percent, close_after_ms, now| {
            let received = ["north", "east"].map(|cluster| (cluster.to_owned(), row(None))).into();
            let answers =
                answers(vec![("west", vec![ClusterDrainTraffic { sent, received, outdated_proxies: 0 }])]);
            let spec = DrainSpec { keep_percent, close_after_ms, ..DrainSpec::default() };
            let drain = Drain { spec, since: Millis(0), by: None };
            let (rows, is_done) = answers.remaining(&"west".parse().unwrap(), &drain, Millis(now));
            (Vec::from_iter(rows.iter().map(|row| (row.stays, row.open_connections))), is_done)
        };
        let (silent, tcp) = ((Some(StayReason::NoAnswer), 3), Some(StayReason::PlainTcp));
        assert_eq!(remaining(vec![row(None), row(None)], 0, None, 0), (vec![(None, 6), silent], false));
        assert_eq!(remaining(vec![row(tcp)], 0, None, 0), (vec![(tcp, 3), silent], true));
        assert!(remaining(vec![row(None)], 10, None, 0).1);
        assert!(!remaining(vec![row(None)], 10, Some(5_000), 9_000).1);
        assert!(remaining(vec![row(None)], 10, Some(5_000), 10_000).1);
    }
}
