//! Compiles assumed routes and policies on a copy of the tables, and compares the shares with the present ones.

use super::gateway_shares::{GatewayModel, compare_gateways};
use super::rollout::{obstacle, worst_condition};
use super::shares::{TrafficModel, changes_settings, reachable_rules};
use super::why_not_applied;
use sealane_agent_ingress::output::Translation;
use sealane_agent_model::ingress::{IngressState, translate_with_routes};
use sealane_agent_model::routing::RouteTables;
use sealane_api::agent_routes::{SentObject, SentObjects, Simulation};
use sealane_api::routes::{RolloutState, RuleShares, SharesChange, have_same_shares};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::model::routing::{FederatedObject, FederatedRouting};
use sealane_core::name::{NameError, Namespace, ServiceKey};
use sealane_core::time::Millis;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, RoutingObject, Target, TargetKind};
use std::collections::BTreeSet;

/// A parent, and the callers' namespace if they have a consumer route.
type Callers = (Target, Option<Namespace>);

pub(super) fn simulate(
    before: TrafficModel<'_>,
    ingress: Option<&IngressState>,
    objects: Vec<RoutingObject>,
    received: Vec<SentObjects>,
) -> Result<Simulation, String> {
    let (mut tables, mut callers) = (before.tables.clone(), BTreeSet::<Callers>::new());
    let keys: Vec<ObjectKey> = objects.iter().map(|object| object.meta.key.clone()).collect();
    let [old_gateways, new_gateways] = ingress
        .map(|state| translate_with_routes(state, before.index, before.config, &objects))
        .unwrap_or_default();
    for object in objects {
        let (previous, namespace) =
            (before.tables.objects().get(&object.meta.key), &object.meta.key.namespace);
        for parent in object.parents.iter().chain(previous.into_iter().flat_map(|previous| &previous.parents))
        {
            let consumer =
                Some(namespace.clone()).filter(|namespace| *namespace != parent.target.service.namespace);
            callers.insert((parent.target.clone(), consumer));
        }
        tables = tables.with_object(object, before.index);
    }
    let mut simulation = Simulation { sent: sent(before, &tables, &callers), ..Simulation::default() };
    for sent in received {
        let (service, routing) = parse_sent(sent).map_err(|error| error.to_string())?;
        tables = tables.with_received(before.cluster, &service, routing);
        let statuses = tables.received_for(&service);
        let unused = statuses
            .iter()
            .filter_map(|s| Some(format!("{} would not apply: {}", s.key, why_not_applied(s)?)));
        simulation.warnings.extend(unused);
        callers.insert((Target { kind: TargetKind::Import, service }, None));
    }
    simulation.warnings.extend(keys.iter().filter_map(|key| fault(&tables, &new_gateways, key)));
    let after = TrafficModel { tables: &tables, ..before };
    for callers in &callers {
        compare(before, after, callers, &mut simulation);
    }
    add_gateways(
        GatewayModel { traffic: before, translation: &old_gateways },
        GatewayModel { traffic: after, translation: &new_gateways },
        &mut simulation,
    );
    for parent in callers.iter().map(|(parent, _)| parent).collect::<BTreeSet<_>>() {
        let is_assumed = |finding: &ConfigFinding| keys.iter().any(|key| key.to_string() == finding.object);
        let present = before.tables.findings_for(parent);
        let caused =
            tables.findings_for(parent).iter().filter(|found| is_assumed(found) || !present.contains(found));
        for finding in caused.map(|finding| before.shared(finding)) {
            match finding.kind.needs_confirmation() {
                true => simulation.findings.push((&finding).into()),
                false => simulation.warnings.push(finding.to_string()),
            }
        }
    }
    simulation.warnings.sort();
    simulation.warnings.dedup();
    Ok(simulation)
}

/// Why an assumed object would not apply in full. That the servers have not stored it is no fault.
fn fault(tables: &RouteTables, translation: &Translation, key: &ObjectKey) -> Option<String> {
    let (object, mut statuses) = (tables.objects().get(key)?, tables.statuses(key));
    statuses
        .iter_mut()
        .for_each(|status| status.conditions.retain(|condition| condition.reason != "Pending"));
    // A finding about a backend says more than the condition does.
    let is_found = tables.findings(key).iter().any(|finding| finding.kind == FindingKind::MissingBackend);
    match obstacle(object, &statuses).filter(|obstacle| !is_found || obstacle.state == RolloutState::Rejected)
    {
        Some(obstacle) => Some(format!("{key}: {}", obstacle.reason)),
        None if translation.routes.contains_key(key) => gateway_fault(translation, key),
        None if !object.parents.is_empty() => None,
        None if key.kind == ObjectKind::TrafficPolicy && !object.gateway_parents.is_empty() => {
            Some(format!("{key} limits the requests of a Gateway; shares do not show that"))
        }
        None => Some(format!(
            "{key} has no Service or ServiceImport as a parent, and no existing Gateway of Sealane"
        )),
    }
}

fn gateway_fault(translation: &Translation, key: &ObjectKey) -> Option<String> {
    let conditions = translation.routes.get(key)?.parents.iter().flat_map(|parent| &parent.conditions);
    if let Some(obstacle) = worst_condition(conditions) {
        return Some(format!("{key}: {}", obstacle.reason));
    }
    let route = format!("{}/{}", key.namespace, key.name);
    let hosts = translation.gateways.values().flat_map(|gateway| gateway.virtual_hosts.values());
    let is_reachable = hosts
        .flat_map(|host| &host.tables)
        .filter(|table| table.kind == key.kind && table.rules.iter().any(|rule| rule.route == route))
        .any(|table| reachable_rules(table).any(|rule| rule.route == route));
    (!is_reachable)
        .then(|| format!("{key} would get no traffic from its Gateways: other routes take precedence"))
}

fn empty_backends(rules: &[RuleShares]) -> impl Iterator<Item = String> {
    let backends = rules.iter().flat_map(|rule| &rule.backends);
    backends.filter(|b| b.percent > 0.0 && b.response.is_none() && b.clusters.is_empty()).map(|share| {
        format!(
            "{} has no ready endpoint, but would get {}% of a rule's traffic",
            share.backend, share.percent
        )
    })
}

fn add_gateways<'a>(before: GatewayModel<'a>, after: GatewayModel<'a>, simulation: &mut Simulation) {
    for (name, diff) in compare_gateways(before, after) {
        simulation.warnings.extend(diff.changes.iter().flat_map(|change| empty_backends(&change.after)));
        simulation.warnings.extend(diff.changed_settings.iter().map(|rule| {
            format!("Gateway {name}: the matches, filters, timeouts or retries of {rule} would change; shares do not show those")
        }));
        if diff.omitted_rules > 0 {
            simulation.warnings.push(format!(
                "Gateway {name}: the shares of {} more rules would change",
                diff.omitted_rules
            ));
        }
        simulation.changes.extend(diff.changes);
    }
}

fn compare(
    before: TrafficModel<'_>,
    after: TrafficModel<'_>,
    callers: &Callers,
    simulation: &mut Simulation,
) {
    let (parent, namespace) = callers;
    let routing = [before, after].map(|model| model.tables.routing_for(parent, namespace.as_ref()));
    let [old_policy, new_policy] = routing.map(|routing| {
        let policy = routing
            .and_then(|routing| routing.policy.as_ref())
            .map(|policy| policy.spec.clone())
            .unwrap_or_default();
        (policy.affinity, policy.retries, policy.circuit_breaker, policy.rate_limit, policy.faults)
    });
    if old_policy != new_policy {
        simulation.warnings.push(format!(
            "{parent}: the affinity, retries, limits or faults of its TrafficPolicy would change; shares do not show those"
        ));
    }
    let [old_failover, new_failover] = routing
        .map(|routing| routing?.policy.as_ref()?.spec.failover_on_errors)
        .map(|set| set.unwrap_or(true));
    if old_failover != new_failover {
        simulation
            .warnings
            .push(format!("{parent}: failoverOnErrors would become {new_failover}; shares do not show that"));
    }
    for port in before.ports(parent).into_iter().flatten().map(|port| port.port) {
        let [old, new] = [before, after].map(|model| model.of_port(parent, namespace.as_ref(), port));
        simulation.warnings.extend(empty_backends(&new));
        let [old_routes, new_routes] =
            routing.map(|routing| Some(Vec::from_iter(reachable_rules(routing?.ports.get(&port)?))));
        let is_same = have_same_shares(&old, &new);
        if is_same && old_routes != new_routes {
            simulation.warnings.push(format!(
                "{parent} port {port}: the matches, filters, timeouts or retries would change; no rule's shares would"
            ));
        }
        if !is_same {
            if old_routes
                .iter()
                .flatten()
                .any(|rule| new_routes.iter().flatten().any(|other| changes_settings(rule, other)))
            {
                simulation.warnings.push(format!(
                    "{parent} port {port}: the matches, filters, timeouts or retries of a rule would change; shares do not show those"
                ));
            }
            simulation.changes.push(SharesChange {
                cluster: before.cluster.to_string(),
                caller_namespace: namespace.as_ref().map(ToString::to_string),
                parent: parent.to_string(),
                port,
                before: old,
                after: new,
            });
        }
    }
}

/// The exports of this cluster whose objects would change.
fn sent(before: TrafficModel<'_>, after: &RouteTables, callers: &BTreeSet<Callers>) -> Vec<SentObjects> {
    let objects = |tables: &RouteTables, service: &ServiceKey| -> Vec<SentObject> {
        let encode = |FederatedObject { kind, name, created, spec, .. }| SentObject {
            kind,
            name,
            created_ms: created.0,
            spec: spec.to_string(),
        };
        tables.objects().federated(service, None).unwrap_or_default().into_iter().map(encode).collect()
    };
    let services: BTreeSet<&ServiceKey> = callers.iter().map(|(parent, _)| &parent.service).collect();
    let exported = services.into_iter().filter(|service| before.config.catalog.shards.contains_key(*service));
    let changed = exported.filter_map(|service| {
        let objects = Some(objects(after, service)).filter(|new| *new != objects(before.tables, service))?;
        let (service, cluster) = (service.to_string(), before.cluster.to_string());
        Some(SentObjects { service, cluster, objects, unready: [].into() })
    });
    changed.collect()
}

fn parse_sent(sent: SentObjects) -> Result<(ServiceKey, FederatedRouting), NameError> {
    let object = |SentObject { kind, name, created_ms, spec }| FederatedObject {
        kind,
        name,
        generation: 0,
        created: Millis(created_ms),
        spec: spec.into(),
        summary: String::new(),
        parent_subsets: BTreeSet::new(),
    };
    let unready = sent.unready.iter().map(|(cluster, count)| Ok((cluster.parse()?, *count)));
    let routing = FederatedRouting {
        cluster: sent.cluster.parse()?,
        unready: unready.collect::<Result<_, NameError>>()?,
        senders: Vec::new(),
        objects: sent.objects.into_iter().map(object).collect(),
    };
    Ok((ServiceKey::parse(&sent.service)?, routing))
}
