//! The field `status` of routes and TrafficPolicies, and their problems for `sealane status`.

use super::compat::traffic_policy_v2_fields;
use super::coverage::{ENFORCED_CONDITION, IMPORTERS_CONDITION, importers_condition};
use super::federated::FEDERATED_CONDITION;
use super::findings::outdated;
use super::gateway_policy::target_gateway;
use super::parent::ParentRoutes;
use super::reason::RouteReason;
use super::received::ReceivedOutcome;
use super::{ReceivedEffect, RouteTables};
use crate::index::StoredStatus;
use crate::ingress_state::IngressState;
use crate::shared_map;
use crate::status_entries::ConditionStamp;
use sealane_agent_ingress::inputs::CONTROLLER_NAME as INGRESS_CONTROLLER;
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::ReportText;
use sealane_core::diagnostics::route_coverage::{ImporterCoverage, RouteCoverage, RouteGap};
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::name::{Namespace, ServiceKey};
use sealane_core::text::name_list;
use sealane_core::time::Millis;
use sealane_route::compile::{CONTROLLER_NAME, RouteCondition};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, ParentRef, RoutingObject, Target, TargetKind};
use sealane_route::table::Routing;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Which other components cannot apply routes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteSupport {
    /// Whether the servers cannot store the objects that travel.
    pub are_servers_outdated: bool,
    /// Whether the cluster was removed from the federation.
    pub is_removed: bool,
    /// The proxies that do not support routes.
    pub without_routes: ProxyNames,
    /// The proxies that do not support `failoverOnErrors` and `affinity.sessionCookie`.
    pub without_traffic_policy_v2: ProxyNames,
    /// For each export whose objects travel, which callers of the importers they miss, as the servers report it.
    pub importers: BTreeMap<ServiceKey, ImporterCoverage>,
}

impl RouteSupport {
    /// Whether some component is too old for some object.
    fn has_outdated(&self) -> bool {
        self.are_servers_outdated
            || [&self.without_routes, &self.without_traffic_policy_v2] != [&ProxyNames::default(); 2]
            || self.importers.values().any(|coverage| coverage.worst == Some(RouteGap::OutdatedAgent))
    }

    /// Says which proxies that may call `parent` are too old for `object`; `None` if there are none.
    fn outdated_callers(&self, parent: &Target, object: &RoutingObject) -> Option<String> {
        let consumer = Some(&object.meta.key.namespace).filter(|own| **own != parent.service.namespace);
        if let Some(names) = self.without_routes.callers(parent, consumer) {
            return Some(format!("These proxies are too old for routes, and ignore it: {names}"));
        }
        let fields =
            Some(traffic_policy_v2_fields(object)).filter(|fields| !fields.is_empty())?.join(" and ");
        let names = self.without_traffic_policy_v2.callers(parent, consumer)?;
        Some(format!(
            "These proxies are too old for {fields}, and apply only the rest of the policy: {names}"
        ))
    }
}

/// The names of some proxies of this cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyNames {
    /// The sidecars, by `namespace/pod` or identity.
    pub sidecars: BTreeSet<String>,
    /// The gateways.
    pub gateways: BTreeSet<String>,
}

impl ProxyNames {
    /// Lists those that may call `parent`; `None` if there are none. With `consumer`, only that namespace counts.
    fn callers(&self, parent: &Target, consumer: Option<&Namespace>) -> Option<String> {
        let is_caller = |name: &&String| {
            consumer.is_none_or(|namespace| {
                name.starts_with(&format!("{namespace}/")) || name.contains(&format!("/ns/{namespace}/"))
            })
        };
        let gateways =
            self.gateways.iter().filter(|_| consumer.is_none() && parent.kind == TargetKind::Import);
        let names = name_list(gateways.chain(self.sidecars.iter().filter(is_caller)).map(String::as_str));
        (!names.is_empty()).then_some(names)
    }
}

/// Everything that the status of routes and TrafficPolicies depends on. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RouteStatuses {
    /// The compiled objects.
    pub tables: Arc<RouteTables>,
    /// The components that cannot apply them.
    pub support: Arc<RouteSupport>,
    /// The Gateways. While they are unknown, the entries for them stay as they are.
    pub ingress: Option<Arc<IngressState>>,
}

impl RouteStatuses {
    /// The objects whose desired or stored status may differ from that in `before`, and the deleted ones.
    #[must_use]
    pub fn changed_since(&self, before: &RouteStatuses) -> BTreeSet<ObjectKey> {
        let (old, new) = (before.tables.objects(), self.tables.objects());
        let mut changed: BTreeSet<ObjectKey> = new.changed_objects(old).cloned().collect();
        if self.support != before.support {
            changed.extend(new.all().map(|object| object.meta.key.clone()));
        }
        let was_gateway_policy = |key: &ObjectKey| {
            old.get(key).into_iter().chain(new.get(key)).any(|object| target_gateway(object).is_some())
        };
        if !new.has_same_gateways(old) || changed.iter().any(was_gateway_policy) {
            let policies = new.all().filter(|object| target_gateway(object).is_some());
            changed.extend(policies.map(|object| object.meta.key.clone()));
        }
        for parent in shared_map::changed(&before.tables.parents, &self.tables.parents) {
            changed.extend(new.of_parent(parent).map(|object| object.meta.key.clone()));
        }
        match (&before.ingress, &self.ingress) {
            (Some(old), Some(new)) if Arc::ptr_eq(old, new) => {}
            (Some(old), Some(new)) => {
                changed.extend(shared_map::changed(&old.routes, &new.routes).cloned());
                changed
                    .extend(shared_map::changed(&old.translation.routes, &new.translation.routes).cloned());
            }
            (old, new) => {
                changed.extend(old.iter().chain(new).flat_map(|state| state.routes.keys()).cloned())
            }
        }
        changed
    }

    /// The status of an object as the API server has it.
    #[must_use]
    pub fn stored_status(&self, key: &ObjectKey) -> Option<&StoredStatus> {
        self.tables
            .objects()
            .stored_status(key)
            .map(Arc::as_ref)
            .or_else(|| self.ingress.as_ref()?.routes.get(key)?.stored.as_ref())
    }

    /// The conditions of an object for each of its parents.
    #[must_use]
    pub fn conditions<'a>(&self, object: &'a RoutingObject) -> Vec<(&'a ParentRef, Vec<RouteCondition>)> {
        let key = &object.meta.key;
        let mut all: Vec<(&ParentRef, Vec<RouteCondition>)> = Vec::new();
        for mut status in self.tables.statuses(key) {
            let parent = &object.parents[status.parent];
            // Outside a federation, ServiceImports belong to no controller of ours.
            let is_ours = !(self.support.is_removed && parent.target.kind == TargetKind::Import);
            if !is_ours || all.iter().any(|(earlier, _)| earlier.written == parent.written) {
                continue;
            }
            for condition in &mut status.conditions {
                let is_pending = condition.reason == RouteReason::Pending.as_str();
                let outdated = match condition.kind {
                    ENFORCED_CONDITION => self
                        .support
                        .outdated_callers(&parent.target, object)
                        .map(|m| (RouteReason::OutdatedProxies, m)),
                    FEDERATED_CONDITION if is_pending && self.support.are_servers_outdated => Some((
                        RouteReason::OutdatedServers,
                        "Holds only in this cluster: upgrade all federation servers to make it federation-wide"
                            .to_owned(),
                    )),
                    _ => None,
                };
                if let Some((reason, message)) = outdated {
                    *condition = reason.condition(condition.kind, message);
                }
            }
            if status.conditions.iter().any(|c| c.kind == FEDERATED_CONDITION && c.is_true) {
                let coverage = self.support.importers.get(&parent.target.service);
                status.conditions.extend(coverage.map(importers_condition));
            }
            all.push((parent, status.conditions));
        }
        all
    }

    /// The field of `status` that the agent writes, as `{"parents": …}` or `{"conditions": …}`; `None` if the object is gone.
    ///
    /// `before` is the object's current `status`. Other controllers' entries and unchanged transition times come from it.
    #[must_use]
    pub fn status(&self, key: &ObjectKey, before: &Value, now: Millis) -> Option<Value> {
        let mesh = self.mesh_status(key, before, now);
        let Some(ingress) = &self.ingress else { return mesh };
        if key.kind == ObjectKind::TrafficPolicy || mesh.is_none() && !ingress.routes.contains_key(key) {
            return mesh;
        }
        let translated = ingress.translation.routes.get(key);
        let generation = translated.map_or(0, |status| status.generation);
        let parents = translated.into_iter().flat_map(|status| &status.parents);
        let parents = parents.map(|parent| (&parent.reference, parent.conditions.clone())).collect();
        let stamp = ConditionStamp { generation, now };
        let before = match mesh {
            Some(mut status) => status["parents"].take(),
            None => stamp.parents(CONTROLLER_NAME, Vec::new(), &before["parents"]),
        };
        Some(json!({"parents": stamp.parents(INGRESS_CONTROLLER, parents, &before)}))
    }

    /// [`Self::status`] without a change to the entries for Gateways.
    fn mesh_status(&self, key: &ObjectKey, before: &Value, now: Millis) -> Option<Value> {
        let object = self.tables.objects().get(key)?;
        let stamp = ConditionStamp { generation: object.meta.generation, now };
        let mut parents = self.conditions(object);
        if key.kind == ObjectKind::TrafficPolicy {
            let conditions = match (parents.pop(), &object.content) {
                (Some((_, conditions)), _) => conditions,
                (None, Err(error)) => vec![RouteReason::UnsupportedValue.rejected(error)],
                (None, Ok(_)) => Vec::from_iter(self.tables.objects().gateway_policy_condition(object)),
            };
            return Some(json!({"conditions": stamp.apply(&conditions, before)}));
        }
        let parents = parents.into_iter().map(|(parent, conditions)| (&parent.written, conditions)).collect();
        Some(json!({"parents": stamp.parents(CONTROLLER_NAME, parents, &before["parents"])}))
    }

    /// The findings about the cluster's own objects, and about those that it received.
    #[must_use]
    pub fn findings(&self) -> Vec<ConfigFinding> {
        let mut findings: Vec<_> = self.tables.all_findings().collect();
        if !self.support.has_outdated() {
            return findings;
        }
        // An importer reports its own proxies, unless its agent is too old for that.
        let is_outdated = |condition: &&RouteCondition| {
            [
                (ENFORCED_CONDITION, RouteReason::OutdatedProxies.as_str()),
                (FEDERATED_CONDITION, RouteReason::OutdatedServers.as_str()),
                (IMPORTERS_CONDITION, RouteReason::OutdatedAgents.as_str()),
            ]
            .contains(&(condition.kind, condition.reason))
        };
        for object in self.tables.objects().all() {
            for (parent, conditions) in self.conditions(object) {
                let conditions = conditions.iter().filter(is_outdated);
                findings.extend(
                    conditions.filter_map(|c| outdated(&object.meta.key, &parent.target, &c.message)),
                );
            }
        }
        for (parent, routes) in &self.tables.parents {
            let Some(received) = &routes.received else { continue };
            for (key, _) in received.effects.iter().filter(|(_, effect)| **effect == ReceivedEffect::Applied)
            {
                let object = self.tables.received_object(&parent.service, key);
                let message = object.and_then(|object| self.support.outdated_callers(parent, object));
                let owner = Some(received.sender.clone());
                findings.extend(
                    message.and_then(|message| {
                        Some(ConfigFinding { owner, ..outdated(key, parent, &message)? })
                    }),
                );
            }
        }
        findings
    }

    /// The failed conditions of own and received objects, for the agent's `/status` and for servers that do not read findings.
    #[must_use]
    pub fn problems(&self) -> Vec<ReportText> {
        let own =
            self.tables.objects().all().map(|object| (object.meta.key.to_string(), self.problems_of(object)));
        let received = self.tables.parents.iter().filter_map(|(parent, routes)| {
            let received = routes.received.as_ref()?;
            let outdated = self.outdated_callers_of_received(parent, received);
            let subject = format!("the routes of {} for {parent}", received.sender);
            Some((subject, received.problems.iter().cloned().chain(outdated).collect()))
        });
        let report = |(subject, problems): (String, Vec<String>)| ReportText {
            is_superseded: true,
            subject: truncate_text(&subject),
            why: truncate_text(&problems.join("; ")),
        };
        own.chain(received).filter(|(_, problems)| !problems.is_empty()).map(report).collect()
    }

    /// For each import that carries objects of another cluster, the callers here that they miss.
    #[must_use]
    pub fn coverage(&self) -> Vec<RouteCoverage> {
        let of_parent = |(parent, routes): (&Target, &Arc<ParentRoutes>)| {
            let received = routes.received.as_ref()?;
            let import = self.tables.inputs.imports.get(&parent.service)?;
            let mut gaps = BTreeSet::new();
            for effect in received.effects.values() {
                match effect {
                    ReceivedEffect::Applied => {
                        let has_routes = |routing: &Routing| !routing.ports.is_empty();
                        let in_gateways =
                            self.tables.gateway_routing(&parent.service).is_some_and(has_routes)
                                == self.tables.routing_for(parent, None).is_some_and(has_routes);
                        let is_direct =
                            !in_gateways || import.exporters.values().any(|facts| facts.is_direct);
                        gaps.extend(is_direct.then_some(RouteGap::CallersWithoutProxy));
                    }
                    ReceivedEffect::Refused | ReceivedEffect::Replaced => gaps.extend([RouteGap::Overridden]),
                    _ => gaps.extend([RouteGap::NotApplied]),
                }
            }
            gaps.extend(
                self.outdated_callers_of_received(parent, received).map(|_| RouteGap::OutdatedProxies),
            );
            let is_partial = received.effects.is_empty() || !received.problems.is_empty();
            gaps.extend(is_partial.then_some(RouteGap::NotApplied));
            Some(RouteCoverage { service: parent.service.clone(), gaps })
        };
        self.tables.parents.iter().filter_map(of_parent).collect()
    }

    /// Says which proxies are too old for one of the received objects that apply; `None` if there are none.
    fn outdated_callers_of_received(&self, parent: &Target, outcome: &ReceivedOutcome) -> Option<String> {
        let objects = &self.tables.inputs.imports.get(&parent.service)?.received.as_ref()?.objects;
        let is_applied =
            |object: &&RoutingObject| outcome.effects.get(&object.meta.key) == Some(&ReceivedEffect::Applied);
        objects.iter().filter(is_applied).find_map(|object| self.support.outdated_callers(parent, object))
    }

    fn problems_of(&self, object: &RoutingObject) -> Vec<String> {
        let mut problems: Vec<String> = object.errors().map(ToString::to_string).collect();
        for condition in self.conditions(object).into_iter().flat_map(|(_, conditions)| conditions) {
            // An importer reports its own problems, unless its agent is too old for that.
            let is_listed = problems.iter().any(|problem| condition.message.ends_with(problem))
                || condition.kind == IMPORTERS_CONDITION
                    && condition.reason != RouteReason::OutdatedAgents.as_str();
            if condition.is_problem() && condition.reason != RouteReason::Pending.as_str() && !is_listed {
                problems.push(condition.message);
            }
        }
        problems
    }
}
