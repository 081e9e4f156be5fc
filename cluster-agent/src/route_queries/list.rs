//! Lists the cluster's routes and policies, for `sealane routes` and `sealane policies`.

mod egress;

use crate::config_findings::AccessPolicyStates;
use crate::ingress_findings::{self, route_findings, service_of};
use sealane_agent_ingress::output::ParentConditions;
use sealane_agent_model::desired::{ConditionDraft, shorten};
use sealane_agent_model::index::policy::PolicyTarget;
use sealane_agent_model::index::{IndexedPolicy, PolicyKey};
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::routing::RouteStatuses;
use sealane_agent_sink::kubernetes::policies::PolicyStatusInputs;
use sealane_api::config_objects::{
    ClusterObjects, ConfigCategory, ConfigFilter, ConfigObject, ObjectCondition,
};
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_route::compile::RouteCondition;
use sealane_route::describe::{describe_access, describe_object};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{GatewayParentRef, RoutingObject};
use sealane_route::redact::ConfigSharing;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use tokio::sync::watch;

/// The byte budgets of one answer. Their sum is below the limit of an answer.
const MAX_OBJECTS_BYTES: usize = 700 * 1024;
const MAX_FINDINGS_BYTES: usize = 200 * 1024;
/// The maximum number of described rules, and of named services, of one object.
const MAX_ENTRIES_PER_OBJECT: usize = 64;

/// What a list is made from.
#[derive(Debug, Clone)]
pub struct ListSources {
    /// The routes and TrafficPolicies with their conditions.
    pub routes: watch::Receiver<Option<RouteStatuses>>,
    /// The Gateways, with their routes.
    pub ingress: watch::Receiver<Option<Arc<IngressState>>>,
    /// What the conditions of AccessPolicies depend on.
    pub access: PolicyStatusInputs,
    /// Whether rules and settings may leave the cluster.
    pub sharing: ConfigSharing,
}

impl ListSources {
    /// The objects of a category; `None` while the agent starts.
    pub(super) fn list(
        &self,
        cluster: &ClusterName,
        category: ConfigCategory,
        filter: &ConfigFilter,
    ) -> Option<ClusterObjects> {
        let statuses = self.routes.borrow().clone()?;
        let wants_policies = category == ConfigCategory::Policies;
        let mut objects = Vec::new();
        let (of_mesh, ingress) = (statuses.tables.objects(), self.ingress.borrow().clone());
        let only_of_gateways = ingress.iter().flat_map(|state| {
            let keys = state.translation.routes.keys().filter(|key| of_mesh.get(key).is_none());
            keys.filter_map(|key| Some(&state.routes.get(key)?.object))
        });
        for object in of_mesh.all().chain(only_of_gateways) {
            let key = &object.meta.key;
            let status = ingress.as_ref().and_then(|state| state.translation.routes.get(key));
            let gateways = status.map_or(&[][..], |status| &status.parents);
            let ingresses = Vec::from_iter(gateways.iter().filter_map(|parent| service_of(&parent.gateway)));
            let targets = object.parents.iter().map(|parent| &parent.target).chain(object.backends());
            if (key.kind == ObjectKind::TrafficPolicy) == wants_policies
                && is_selected(
                    filter,
                    &key.namespace,
                    targets.map(|target| &target.service).chain(&ingresses),
                )
            {
                objects.push(routing_object(cluster, object, &statuses, gateways));
            }
        }
        let mut findings = statuses.findings();
        ingress_findings::merge(
            &mut findings,
            ingress.iter().flat_map(|state| route_findings(&state.translation)),
        );
        if wants_policies {
            let states = AccessPolicyStates::of(&mut self.access.clone());
            let of_egress = self.access.egress_statuses();
            let index = self.access.index.read().unwrap_or_else(PoisonError::into_inner);
            for (key, status) in states.statuses {
                let services = index.services_selected_by(&key);
                // A selector with a typo selects no service, but its finding names the one that was meant.
                let name = format!("AccessPolicy {key}");
                let meant = states
                    .findings
                    .iter()
                    .filter(|found| found.object == name)
                    .filter_map(|found| found.service.as_ref());
                let policy = index
                    .policies
                    .get(&key)
                    .filter(|_| is_selected(filter, &key.namespace, services.iter().chain(meant)));
                objects.extend(
                    policy.map(|policy| access_policy(cluster, &key, policy, &services, status.conditions)),
                );
            }
            findings.extend(states.findings);
            for (key, status) in of_egress {
                findings.extend(status.findings());
                objects.extend(egress::listed_policy(cluster, &index, &key, status.conditions, filter));
            }
        }
        Some(self.answer(objects, findings))
    }

    fn answer(&self, mut objects: Vec<ConfigObject>, mut findings: Vec<ConfigFinding>) -> ClusterObjects {
        if self.sharing == ConfigSharing::NamesOnly {
            findings.iter_mut().for_each(ConfigFinding::remove_details);
            for object in &mut objects {
                object.description = vec!["this cluster does not share rules and settings".to_owned()];
                object.conditions.iter_mut().for_each(|condition| condition.message.clear());
            }
        }
        let total = objects.len();
        let objects = within_budget(objects, MAX_OBJECTS_BYTES);
        let listed: BTreeSet<String> = objects.iter().map(ConfigObject::display_name).collect();
        findings.retain(|finding| finding.owner.is_some() || listed.contains(&finding.object));
        findings.sort();
        ClusterObjects {
            more: u32::try_from(total - objects.len()).unwrap_or(u32::MAX),
            findings: within_budget(findings.iter().map(Into::into), MAX_FINDINGS_BYTES),
            objects,
        }
    }
}

fn is_selected<'a>(
    filter: &ConfigFilter,
    namespace: &Namespace,
    services: impl Iterator<Item = &'a ServiceKey>,
) -> bool {
    filter.namespace.as_deref().is_none_or(|wanted| wanted == namespace.as_str())
        && filter
            .service
            .as_ref()
            .is_none_or(|wanted| services.map(ToString::to_string).any(|service| service == *wanted))
}

fn within_budget<T: Serialize>(all: impl IntoIterator<Item = T>, budget: usize) -> Vec<T> {
    let mut used = 0;
    let fits = |one: &T| {
        used += serde_json::to_vec(one).map_or(0, |encoded| encoded.len());
        used <= budget
    };
    all.into_iter().take_while(fits).collect()
}

fn bounded(lines: Vec<String>) -> Vec<String> {
    let more = lines.len().saturating_sub(MAX_ENTRIES_PER_OBJECT);
    let rest = (more > 0).then(|| format!("and {more} more rules"));
    lines.into_iter().take(MAX_ENTRIES_PER_OBJECT).map(shorten).chain(rest).collect()
}

fn routing_object(
    cluster: &ClusterName,
    object: &RoutingObject,
    statuses: &RouteStatuses,
    gateways: &[ParentConditions],
) -> ConfigObject {
    let key = &object.meta.key;
    let services: BTreeSet<String> =
        object.parents.iter().map(|parent| parent.target.service.to_string()).collect();
    let mut conditions = Vec::new();
    let mut add = |parent: String, of_parent: &[RouteCondition]| {
        let prefix =
            if object.parents.len() + gateways.len() > 1 { format!("{parent}: ") } else { String::new() };
        conditions.extend(of_parent.iter().map(|condition| ObjectCondition {
            kind: condition.kind.to_owned(),
            status: condition.is_true,
            ok: !condition.is_problem(),
            reason: condition.reason.to_owned(),
            message: shorten(format!("{prefix}{}", condition.message)),
        }));
    };
    for (parent, of_parent) in statuses.conditions(object) {
        add(parent.target.to_string(), &of_parent);
    }
    for parent in gateways {
        add(format!("Gateway {}", parent.gateway), &parent.conditions);
    }
    add(String::new(), statuses.tables.objects().gateway_policy_condition(object).as_slice());
    let names: BTreeSet<String> = match key.kind {
        ObjectKind::TrafficPolicy => object
            .gateway_parents
            .iter()
            .map(|target| format!("{}/{}", target.namespace, target.name))
            .collect(),
        _ => gateways.iter().map(|parent| parent.gateway.to_string()).collect(),
    };
    let described = describe_gateway_parents(object, gateways).into_iter();
    ConfigObject {
        cluster: cluster.to_string(),
        kind: key.kind.as_str().to_owned(),
        namespace: key.namespace.to_string(),
        name: key.name.clone(),
        services: services.into_iter().take(MAX_ENTRIES_PER_OBJECT).collect(),
        gateways: names.into_iter().collect(),
        federated: object.is_federated(),
        description: bounded(described.chain(describe_object(object)).collect()),
        conditions,
        findings: Vec::new(),
    }
}

/// Leaves out a route's parents that have no status in `own`, such as another controller's Gateways.
fn describe_gateway_parents(object: &RoutingObject, own: &[ParentConditions]) -> Vec<String> {
    let is_policy = object.meta.key.kind == ObjectKind::TrafficPolicy;
    object
        .gateway_parents
        .iter()
        .filter(|parent| is_policy || own.iter().any(|status| status.reference == parent.written))
        .map(|parent| describe_gateway_parent(parent, &object.hostnames))
        .collect()
}

fn describe_gateway_parent(parent: &GatewayParentRef, hostnames: &[String]) -> String {
    let kind = if parent.is_listener_set { "ListenerSet" } else { "Gateway" };
    let mut text = format!("applies to {kind} {}/{}", parent.namespace, parent.name);
    text.extend(parent.section_name.iter().map(|name| format!(" listener {name}")));
    text.extend(parent.port.map(|port| format!(" port {port}")));
    text.extend(hostnames.first().map(|_| format!(", for {}", hostnames.join(", "))));
    text
}

fn access_policy(
    cluster: &ClusterName,
    key: &PolicyKey,
    policy: &IndexedPolicy,
    services: &BTreeSet<ServiceKey>,
    conditions: Vec<ConditionDraft>,
) -> ConfigObject {
    let mut description = vec![match &policy.target {
        PolicyTarget::Exit(name) => format!("applies to the callers of the exit {name}"),
        PolicyTarget::Gateway(name) => format!("applies to the clients of the Gateway {name}"),
        PolicyTarget::Route { kind, name, rule } => {
            let rule = rule.as_ref().map(|rule| format!("the rule {rule} of ")).unwrap_or_default();
            format!("applies to the requests of {rule}the {} {name}", kind.as_str())
        }
        PolicyTarget::AllGateways => "applies to the clients of all Gateways".to_owned(),
        _ if policy.selector.is_empty() => "applies to all pods".to_owned(),
        _ => format!("applies to the pods with {}", policy.selector),
    }];
    description.extend(policy.mtls.map(|mode| format!("mTLS: {mode:?}")));
    description.extend(policy.access.as_deref().into_iter().flat_map(describe_access));
    ConfigObject {
        cluster: cluster.to_string(),
        kind: "AccessPolicy".to_owned(),
        namespace: key.namespace.to_string(),
        name: key.name.clone(),
        services: services.iter().take(MAX_ENTRIES_PER_OBJECT).map(ToString::to_string).collect(),
        gateways: Vec::from_iter(policy.target.gateway().map(|name| format!("{}/{name}", key.namespace))),
        federated: false,
        description: bounded(description),
        conditions: conditions.into_iter().map(condition).collect(),
        findings: Vec::new(),
    }
}

fn condition(draft: ConditionDraft) -> ObjectCondition {
    let status = draft.status == "True";
    let ok = match draft.kind {
        // Refusing callers is what a policy is for.
        "CallersRefused" => true,
        "Shadowed" => !status,
        _ => status,
    };
    ObjectCondition {
        kind: draft.kind.to_owned(),
        status,
        ok,
        reason: draft.reason,
        message: shorten(draft.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_ingress::inputs::ObjectName;
    use sealane_core::time::Millis;
    use sealane_route::object::{ObjectKey, ObjectMetadata};
    use serde_json::json;

    #[test]
    fn another_controllers_gateway_is_not_described() {
        let namespace = Namespace::parse("shop").unwrap();
        let key = ObjectKey { kind: ObjectKind::HttpRoute, namespace, name: "cart".to_owned() };
        let meta = ObjectMetadata { key, generation: 1, created: Millis(0), scope: None };
        let service = json!({"group": "", "kind": "Service", "name": "cart"});
        let spec = json!({"parentRefs": [service, {"name": "foreign"}, {"name": "public"}]});
        let route = RoutingObject::parse(meta, &spec);
        assert!(describe_gateway_parents(&route, &[]).is_empty());
        let own = ParentConditions {
            reference: route.gateway_parents[1].written.clone(),
            gateway: ObjectName { namespace: "shop".to_owned(), name: "public".to_owned() },
            conditions: Vec::new(),
        };
        assert_eq!(describe_gateway_parents(&route, &[own]), ["applies to Gateway shop/public"]);
    }
}
