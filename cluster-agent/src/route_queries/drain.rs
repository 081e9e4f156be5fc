//! What the drain of a cluster does to this cluster's callers. It compares the shares with and without the drain, so it shows what
//! the proxies' tables do.

mod callers;
mod progress;

pub(super) use callers::DrainCallers;

use super::shares::TrafficModel;
use sealane_agent_model::drain::{Drains, ImportDrain};
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::routing::{RouteTables, import_target};
use sealane_api::drain_effects::{ClusterDrainEffects, StayReason, StayingPort};
use sealane_api::observed_calls::MessageBudget;
use sealane_api::routes::RuleShares;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::text::name_list;
use sealane_core::view::UnreachableReason;
use sealane_route::drain::{DrainObstacle, DrainedCluster};
use sealane_route::object::{Target, TargetKind};
use sealane_route::redact::ConfigSharing;
use std::collections::{BTreeMap, BTreeSet};

/// Shares are rounded to a tenth of a percent for each backend, so their sums differ from the exact ones by less than this.
const ROUNDING_PERCENT: f64 = 0.5;

/// This cluster's routes without and with one drain. The drains of other clusters stay as they are.
pub(super) struct DrainComparison<'a> {
    present: TrafficModel<'a>,
    drained: &'a ClusterName,
    keep_percent: u8,
    without: (RouteTables, Drains),
    with: (RouteTables, Drains),
}

/// What a drain does to one import.
#[derive(Debug, Default, PartialEq)]
struct ImportEffect {
    /// The clusters that get more calls; empty if none move.
    destinations: BTreeSet<String>,
    staying: BTreeSet<StayingPort>,
    /// Whether kube-proxy and older proxies follow.
    is_complete: bool,
}

fn cluster_shares(rule: &RuleShares) -> BTreeMap<&str, f64> {
    let mut shares = BTreeMap::new();
    for share in rule.backends.iter().flat_map(|backend| &backend.clusters) {
        *shares.entry(share.cluster.as_str()).or_default() += share.percent;
    }
    shares
}

/// The clusters that get more of a rule's calls, and whether more than the kept share stays at `drained`.
fn compare_rule([old, new]: [&RuleShares; 2], drained: &str, keep_percent: u8) -> (Vec<String>, bool) {
    let [old, new] = [old, new].map(cluster_shares);
    let share = |shares: &BTreeMap<&str, f64>, cluster: &str| shares.get(cluster).copied().unwrap_or(0.0);
    let kept = match keep_percent {
        0 => 0.0,
        _ => share(&old, drained) * f64::from(keep_percent) / 100.0 + ROUNDING_PERCENT,
    };
    let has_moved = share(&new, drained) < share(&old, drained);
    let gainers = new.keys().filter(|cluster| has_moved && share(&new, cluster) > share(&old, cluster));
    (gainers.map(|cluster| (*cluster).to_owned()).collect(), share(&new, drained) > kept)
}

impl<'a> DrainComparison<'a> {
    pub(super) fn new(present: TrafficModel<'a>, drained: &'a ClusterName, keep_percent: u8) -> Self {
        let (mut without, mut with) = (present.drains.clone(), present.drains.clone());
        without.remove(drained);
        with.insert(drained.clone(), DrainedCluster { keep_percent, ..DrainedCluster::default() });
        DrainComparison {
            present,
            drained,
            keep_percent,
            without: (present.tables.with_drain(drained, 100), without),
            with: (present.tables.with_drain(drained, keep_percent), with),
        }
    }

    fn plan(&self, service: &ServiceKey) -> Option<ImportDrain> {
        let (TrafficModel { config, cluster, .. }, (tables, drains)) = (self.present, &self.with);
        let outbound = config.outbound.get(service)?;
        match self.is_unexported_local_name(service) {
            true => config.plan_local_name_drain(cluster, outbound, drains, tables),
            false => config.plan_drain(cluster, outbound, drains, tables),
        }
    }

    /// Whether this cluster is the drained one, and its pods serve the import only under their local name.
    fn is_unexported_local_name(&self, service: &ServiceKey) -> bool {
        let TrafficModel { config, cluster, index, .. } = self.present;
        cluster == self.drained
            && index.uses_clusterset_name(service)
            && config
                .outbound
                .get(service)
                .is_some_and(|outbound| !outbound.import.clusters.contains(cluster))
    }

    /// Whether the drained cluster can get calls to this import.
    fn concerns(&self, service: &ServiceKey) -> bool {
        self.present.config.outbound.get(service).is_some_and(|outbound| {
            outbound.import.clusters.contains(self.drained)
                || self.is_unexported_local_name(service)
                || self.present.tables.routing_for(&import_target(service), None).is_some()
        })
    }

    fn effect(&self, service: &ServiceKey) -> ImportEffect {
        let kind =
            if self.is_unexported_local_name(service) { TargetKind::Service } else { TargetKind::Import };
        let (parent, plan) =
            (Target { kind, service: service.clone() }, self.plan(service).unwrap_or_default());
        let [before, after] = [&self.without, &self.with].map(|(tables, drains)| TrafficModel {
            tables,
            drains,
            ..self.present
        });
        let ports = Vec::from_iter(before.ports(&parent).into_iter().flatten().map(|port| port.port));
        let mut effect =
            ImportEffect { is_complete: plan.complete.contains(self.drained), ..ImportEffect::default() };
        for caller in std::iter::once(None).chain(before.tables.consumer_namespaces(&parent).map(Some)) {
            for &port in &ports {
                let [old, new] = [before, after].map(|model| model.of_port(&parent, caller, port));
                for (old, new) in old.iter().zip(&new) {
                    let (gainers, stays) = compare_rule([old, new], self.drained.as_str(), self.keep_percent);
                    effect.destinations.extend(gainers);
                    if stays {
                        effect.staying.extend(self.staying_backends(service, port, new));
                    }
                }
            }
        }
        // Proxies carry only TCP, so the other ports have no shares.
        for ((cluster, port), obstacle) in plan.obstacles {
            if cluster == *self.drained && !ports.contains(&port) {
                let (service, reason) = (service.to_string(), self.stay_reason(service, obstacle));
                effect.staying.insert(StayingPort { service, port, backend: None, reason });
            }
        }
        effect
    }

    /// The plan says only that no other cluster can take the calls. If others export the service, this says why they cannot.
    fn stay_reason(&self, service: &ServiceKey, obstacle: DrainObstacle) -> StayReason {
        let (config, (_, drains)) = (self.present.config, &self.with);
        let outbound = config.outbound.get(service).filter(|_| obstacle == DrainObstacle::NoOtherExporter);
        let Some(import) = outbound.map(|outbound| &outbound.import) else { return obstacle.into() };
        let unreached = import.unreached.iter().filter(|(cluster, _)| *cluster != self.drained);
        let unreached = unreached.map(|(_, why)| match why {
            UnreachableReason::MissingPolicy => StayReason::MissingPolicy,
            UnreachableReason::OutsideIdentityGrant => StayReason::OutsideIdentityGrant,
            _ => StayReason::OtherExporterUnreachable,
        });
        let ready = import.candidates.iter().filter(|it| !it.draining && it.cluster != *self.drained);
        let ready = ready.map(|it| {
            if drains.get(&it.cluster).is_some_and(|drain| drain.keep_percent <= self.keep_percent) {
                StayReason::OtherExporterDrained
            } else {
                StayReason::OtherExporterUnreachable
            }
        });
        unreached.chain(ready).min().unwrap_or(StayReason::NoOtherExporter)
    }

    /// The backends that keep a rule's calls at the drained cluster.
    fn staying_backends(&self, service: &ServiceKey, port: u16, rule: &RuleShares) -> Vec<StayingPort> {
        let used =
            rule.backends.iter().filter(|it| it.used_clusters().any(|name| name == self.drained.as_str()));
        let entries = used.filter_map(|backend| backend.target.as_ref()).map(|target| {
            let obstacle = || {
                let key = ServiceKey::parse(&target.service).ok()?;
                let plan = self
                    .plan(&key)
                    .filter(|_| !target.local || self.present.index.uses_clusterset_name(&key))?;
                let obstacle = plan.obstacles.get(&(self.drained.clone(), target.port?))?;
                Some(self.stay_reason(&key, *obstacle))
            };
            let service = service.to_string();
            let backend = Some(target.service.clone()).filter(|backend| *backend != service);
            StayingPort { service, port, backend, reason: obstacle().unwrap_or(StayReason::ServiceBackend) }
        });
        let mut entries = Vec::from_iter(entries);
        // In a partial drain, the backends that follow it have a share there too.
        if self.keep_percent > 0 && entries.iter().any(|it| it.reason != StayReason::ServiceBackend) {
            entries.retain(|it| it.reason != StayReason::ServiceBackend);
        }
        entries
    }

    /// The answer for a preview. `ingress` is set if the Gateways would fail their health check.
    pub(super) fn preview(
        &self,
        callers: &DrainCallers,
        ingress: Option<&IngressState>,
    ) -> ClusterDrainEffects {
        let (mut answer, mut moved) = (ClusterDrainEffects::default(), BTreeMap::<_, Vec<String>>::new());
        let (mut following, mut partial) = (BTreeSet::new(), BTreeSet::new());
        for service in self.present.config.outbound.keys().filter(|service| self.concerns(service)) {
            let ImportEffect { destinations, staying, is_complete } = self.effect(service);
            answer.staying.extend(staying);
            if !destinations.is_empty() {
                moved.entry(destinations).or_default().push(service.to_string());
                following.insert(service.to_string());
                partial.extend((!is_complete).then(|| service.to_string()));
            }
        }
        answer.moved = moved.into_iter().collect();
        answer.unmoved = callers.unmoved(self.present.cluster, &following, &partial);
        for (name, gateway) in ingress.into_iter().flat_map(|state| &state.translation.gateways) {
            let is_shared = self.present.sharing != ConfigSharing::NamesOnly;
            let hosts =
                gateway.virtual_hosts.keys().filter(|_| is_shared).map(|key| key.hostname.to_string());
            answer.gateways.insert(name.to_string(), hosts.collect());
        }
        let mut budget = MessageBudget::default();
        answer.staying.retain(|entry| budget.fits(entry));
        answer.moved.retain(|entry| budget.fits(entry));
        answer.unmoved.retain(|entry| budget.fits(entry));
        answer.gateways.retain(|name, hosts| budget.fits(&(name, hosts)));
        answer.incomplete = budget.is_exceeded();
        answer
    }
}

/// What the real drains do to an import, for `explain`.
pub(super) fn notes(model: TrafficModel<'_>, service: &ServiceKey) -> Vec<String> {
    let exporters = model.config.outbound.get(service).map(|outbound| &outbound.import.clusters);
    let drains = model.drains.iter().filter(|(name, _)| exporters.is_some_and(|all| all.contains(*name)));
    let mut notes = Vec::new();
    for (drained, drain) in drains {
        let effect = DrainComparison::new(model, drained, drain.keep_percent).effect(service);
        if !effect.destinations.is_empty() {
            let to = name_list(effect.destinations.iter().map(String::as_str));
            notes.push(format!(
                "the drain of {drained} moves {}% of its calls to {to}",
                100_u8.saturating_sub(drain.keep_percent)
            ));
        }
        notes.extend(effect.staying.iter().map(|StayingPort { port, reason, .. }| {
            format!(
                "calls to port {port} stay in {drained} despite its drain: {}; {}",
                reason.cause(),
                reason.remedy()
            )
        }));
    }
    notes.dedup();
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::ClusterIndex;
    use sealane_agent_model::proxy_config::SharedProxyConfig;
    use sealane_agent_model::proxy_config::testing::{
        ConfigTestState, gateway_candidate, held, import, name, peer,
    };
    use sealane_api::routes::{BackendShare, ClusterShare};
    use sealane_core::diagnostics::open_connections::{OpenConnectionKey, OpenCounts};
    use sealane_core::diagnostics::summary::ConnectionSide;
    use sealane_core::identity::SpiffeId;
    use sealane_core::model::service::Tier;
    use sealane_core::view::{CandidateRoute, ViewItem};
    use std::sync::Arc;

    fn exported(service: &str, clusters: &[&str]) -> ViewItem {
        let candidate = |cluster: &&str| {
            let mut candidate = gateway_candidate(cluster, Tier::Remote);
            let CandidateRoute::Gateway { identities, .. } = &mut candidate.path else { unreachable!() };
            identities.insert(SpiffeId::parse(&format!("spiffe://{cluster}.fed/ns/shop/sa/cart")).unwrap());
            candidate
        };
        ViewItem::Import(import(service, clusters.iter().map(candidate).collect()))
    }

    fn model<'a>(
        cluster: &'a ClusterName,
        config: &'a SharedProxyConfig,
        index: &'a ClusterIndex,
    ) -> TrafficModel<'a> {
        TrafficModel {
            cluster,
            config,
            index,
            tables: &config.routes,
            ejections: &[],
            sharing: ConfigSharing::Details,
            outages: &[],
            drains: &config.drains,
        }
    }

    #[test]
    fn calls_stay_with_the_true_reason_if_the_other_exporter_cannot_take_them() {
        let unreached = |service: &str, why| {
            let ViewItem::Import(mut import) = exported(service, &["west"]) else { unreachable!() };
            Arc::make_mut(&mut import).unreached.insert(name("green"), why);
            ViewItem::Import(import)
        };
        let items = vec![
            exported("billing/bill", &["green", "west"]),
            unreached("shop/cart", UnreachableReason::OutsideIdentityGrant),
            unreached("shop/pay", UnreachableReason::MissingPolicy),
            unreached("shop/tax", UnreachableReason::NoGateway),
            peer("green"),
            peer("west"),
        ];
        let config =
            ConfigTestState::new(held(1, items), Default::default()).build(&SharedProxyConfig::default());
        let (east, west, index) = (name("east"), name("west"), ClusterIndex::default());
        let answer = DrainComparison::new(model(&east, &config, &index), &west, 0)
            .preview(&DrainCallers::default(), None);
        assert_eq!(answer.moved, [(BTreeSet::from(["green".to_owned()]), vec!["billing/bill".to_owned()])]);
        let staying = BTreeSet::from_iter(answer.staying.iter().map(|it| (it.service.as_str(), it.reason)));
        let expected = [
            ("shop/cart", StayReason::OutsideIdentityGrant),
            ("shop/pay", StayReason::MissingPolicy),
            ("shop/tax", StayReason::OtherExporterUnreachable),
        ];
        assert_eq!(staying, expected.into());
    }

    #[test]
    fn a_shared_service_moves_and_a_sole_exporter_keeps_its_calls() {
        let imports =
            [("shop/cart", &["north", "west"][..]), ("shop/pay", &["west"]), ("shop/tax", &["north"])];
        let items = imports.map(|(service, clusters)| exported(service, clusters)).into_iter();
        let view = held(1, items.chain(["north", "west"].map(peer)).collect());
        let config = ConfigTestState::new(view, Default::default()).build(&SharedProxyConfig::default());
        let (east, west, index) = (name("east"), name("west"), ClusterIndex::default());
        let model = model(&east, &config, &index);
        let callers = DrainCallers::new(&BTreeMap::new(), true);
        for (keep_percent, unmoved) in [(0, vec![]), (10, vec![StayReason::NoSidecar])] {
            let answer = DrainComparison::new(model, &west, keep_percent).preview(&callers, None);
            assert_eq!(answer.moved, [(BTreeSet::from(["north".to_owned()]), vec!["shop/cart".to_owned()])]);
            let staying = Vec::from_iter(answer.staying.iter().map(|it| (it.service.as_str(), it.reason)));
            assert_eq!(staying, [("shop/pay", StayReason::NoOtherExporter)]);
            assert_eq!(Vec::from_iter(answer.unmoved.iter().map(|it| it.reason)), unmoved);
        }
        let gauges = ["shop/cart", "shop/pay", "shop/unexported"].map(|service| {
            let key = OpenConnectionKey {
                service: name(service),
                side: ConnectionSide::Calling,
                cluster: west.clone(),
            };
            (1, key, OpenCounts { open: 2, recent_requests: 5 })
        });
        let traffic =
            DrainComparison::new(model, &west, 0).remaining_traffic(&callers, &BTreeMap::new(), &gauges);
        let rows =
            traffic.sent.iter().map(|it| (it.service.as_str(), it.requests, it.open_connections, it.stays));
        let expected = [("shop/cart", 5, 2, None), ("shop/pay", 5, 2, Some(StayReason::NoOtherExporter))];
        assert_eq!(Vec::from_iter(rows), expected);
    }

    fn rule(shares: &[(&str, f64)]) -> RuleShares {
        let backend = |&(cluster, percent): &(&str, f64)| BackendShare {
            clusters: vec![ClusterShare { cluster: cluster.to_owned(), percent }],
            ..BackendShare::default()
        };
        RuleShares { rule: None, matches: None, backends: shares.iter().map(backend).collect() }
    }

    #[test]
    fn calls_stay_only_beyond_the_kept_share() {
        let compare = |old: &[(&str, f64)], new: &[(&str, f64)], keep| {
            let (gainers, stays) = compare_rule([&rule(old), &rule(new)], "west", keep);
            (gainers.join(","), stays)
        };
        let (west, east) = (&[("west", 100.0)], &[("east", 100.0)]);
        assert_eq!(compare(west, east, 0), ("east".to_owned(), false));
        assert_eq!(compare(east, east, 0), (String::new(), false));
        assert_eq!(compare(west, west, 10), (String::new(), true));
        assert_eq!(compare(west, &[("west", 10.1), ("east", 89.9)], 10), ("east".to_owned(), false));
        assert_eq!(compare(west, &[("west", 0.1), ("east", 99.9)], 0), ("east".to_owned(), true));
    }
}
