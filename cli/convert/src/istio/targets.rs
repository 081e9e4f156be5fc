//! The pods and the Gateways that a security policy applies to.

use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, ServiceRef};
use crate::labels::Labels;
use crate::scope::PodScope;
use sealane_route::access::AccessRule;
use std::collections::{BTreeMap, BTreeSet};

const WAYPOINT_LABEL: &str = "istio.io/use-waypoint";
const WAYPOINT_NAMESPACE_LABEL: &str = "istio.io/use-waypoint-namespace";

/// A Service in `targetRefs`. Its waypoint sees the Service's ports, but an AccessPolicy names those of the pods.
pub(super) struct TargetService {
    pub(super) name: ServiceRef,
    /// By the Service's port. A set is empty if its `targetPort` is an unknown name.
    target_ports: BTreeMap<u16, BTreeSet<u16>>,
}

impl TargetService {
    fn new(inventory: &Inventory<'_>, name: ServiceRef) -> Option<Self> {
        let service = inventory.service(&name)?;
        let ports =
            service.ports.iter().map(|port| (port.number, inventory.resolve_target_port(service, port)));
        Some(TargetService { name, target_ports: ports.collect() })
    }

    /// The pods' port for a port of the Service. Reports an error unless the two correspond one to one.
    pub(super) fn target_port(&self, field: &Field<'_>, port: u16) -> Option<u16> {
        let name = &self.name;
        let Some(targets) = self.target_ports.get(&port) else {
            field.fail(format!("is not a port of {name}: with targetRefs, name the Service's port"));
            return None;
        };
        let Some(target) = targets.first().filter(|_| targets.len() == 1) else {
            field.fail(format!(
                "needs one number for its targetPort in {name}: write it there, or add the workload"
            ));
            return None;
        };
        if self.target_ports.values().filter(|targets| targets.contains(target)).count() > 1 {
            field.fail(format!("shares the targetPort {target} with another port of {name}: use a selector and the pod's port"));
            return None;
        }
        Some(*target)
    }

    /// Whether a rule for the pods may match calls to this Service.
    pub(super) fn may_match(&self, rule: &AccessRule) -> bool {
        rule.ports.is_empty()
            || self
                .target_ports
                .values()
                .any(|targets| targets.is_empty() || targets.iter().any(|port| rule.has_port(*port)))
    }
}

pub(super) fn scope(inventory: &Inventory<'_>, spec: &Field<'_>) -> PodScope {
    let mut scope = PodScope::new(&spec.object.namespace, spec.get("selector").get("matchLabels").labels());
    scope.namespace.take_if(|namespace| *namespace == inventory.options.istio_root_namespace);
    scope
}

pub(super) fn targets<'a>(spec: &Field<'a>) -> Vec<Field<'a>> {
    [spec.get("targetRef").one_or_many(), spec.get("targetRefs").items()].concat()
}

/// The label `app` of Istio's default ingress gateway.
const GATEWAY_APP: &str = "istio-ingressgateway";

/// The converted Gateways: the selector of each Istio Gateway, and the scope that replaces its pods.
#[derive(Default)]
pub(super) struct GatewayPods<'a>(pub(super) Vec<(Field<'a>, PodScope)>);

impl GatewayPods<'_> {
    /// The Gateways whose pods in Istio a policy selects, and whether it names a label of their selectors.
    fn selected_by(
        &self,
        inventory: &Inventory<'_>,
        spec: &Field<'_>,
        policy: &PodScope,
    ) -> (Vec<PodScope>, bool) {
        let (mut selected, mut is_named) = (Vec::new(), false);
        for (selector, gateway) in &self.0 {
            let labels = selector.labels();
            let names_label = policy
                .labels
                .iter()
                .any(|(name, value)| labels.get(name) == Some(value) || value == GATEWAY_APP);
            match selects_gateway(inventory, policy, labels) {
                Some(true) => {
                    selected.push(gateway.clone());
                    is_named |= names_label;
                }
                Some(false) => {}
                None => selector.widens(format!(
                    "{} may restrict Istio's gateway, and does not apply to the new one: add the gateway's Deployment to the input",
                    spec.object
                )),
            }
        }
        (selected, is_named)
    }
}

/// Whether a policy selects the pods of Istio's gateway; `None` if only their workload could tell.
fn selects_gateway(inventory: &Inventory<'_>, policy: &PodScope, labels: Labels) -> Option<bool> {
    let selected = PodScope { labels, ..PodScope::default() };
    let workloads = Vec::from_iter(inventory.selected_workloads(&selected).map(|workload| workload.pods()));
    if !workloads.is_empty() {
        return Some(workloads.iter().any(|pods| policy.covers(pods)));
    }
    let is_of_gateway = |name: &str| name.contains("ingress") || name.contains("gateway");
    let has_its_labels = policy.labels.iter().all(|(name, value)| selected.labels.get(name) == Some(value));
    let names_gateway = policy.labels.values().any(|value| value == GATEWAY_APP)
        && selected.labels.values().any(|value| value.ends_with("ingressgateway"));
    if !policy.may_overlap(&selected) {
        Some(false)
    } else if has_its_labels && (policy.namespace.is_none() || !policy.labels.is_empty())
        || names_gateway && policy.labels.len() == 1
    {
        Some(true)
    } else {
        let may_select = policy.namespace.as_deref().is_none_or(is_of_gateway)
            || policy.labels.values().any(|value| is_of_gateway(value));
        (!may_select).then_some(false)
    }
}

/// The pods or the Gateways of a policy, which may name Services instead of a selector.
pub(super) fn scopes(
    inventory: &Inventory<'_>,
    gateways: &GatewayPods<'_>,
    spec: &Field<'_>,
) -> Vec<(PodScope, Option<TargetService>)> {
    let targets = targets(spec);
    if targets.is_empty() {
        let pods = scope(inventory, spec);
        let (gateways, is_only_for_gateways) = gateways.selected_by(inventory, spec, &pods);
        return (!is_only_for_gateways)
            .then_some(pods)
            .into_iter()
            .chain(gateways)
            .map(|scope| (scope, None))
            .collect();
    }
    if spec.get("targetRef").is_set() && targets.len() > 1 {
        spec.get("targetRef").fail("Istio ignores it beside targetRefs: list all targets there");
    }
    let pods_of = |target: &Field<'_>, service: ServiceRef| {
        let pods = PodScope::new(&service.namespace, inventory.selector(target, &service)?);
        Some((pods, Some(TargetService::new(inventory, service)?)))
    };
    if let [target] = &targets[..]
        && let services @ [_, ..] = &waypoint_services(inventory, target)[..]
    {
        target.accept();
        let names = Vec::from_iter(services.iter().map(ToString::to_string)).join(", ");
        target.widens(format!("applies only to the pods of {names}: other Services and pods that use this waypoint get no policy"));
        let all: Option<_> = services.iter().map(|service| pods_of(target, service.clone())).collect();
        return all.unwrap_or_default();
    }
    let of_service = |target: &Field<'_>| {
        if !target.get("kind").accept_if(&["Service"]) {
            target.reject("only the pods of a Service can get an AccessPolicy: name the Services, or for a waypoint add them to the input");
            return None;
        }
        target.get("group").accept_if(&["core"]);
        pods_of(target, ServiceRef::new(&spec.object.namespace, target.get("name").required_text()?))
    };
    targets.iter().filter_map(of_service).collect()
}

/// The Services that a policy's targets name, directly or by their waypoint.
pub(super) fn target_services(inventory: &Inventory<'_>, spec: &Field<'_>) -> Vec<ServiceRef> {
    let of_target = |target: &Field<'_>| match target.peek()["name"].as_str() {
        Some(name) if target.peek()["kind"] == "Service" => {
            vec![ServiceRef::new(&spec.object.namespace, name)]
        }
        _ => waypoint_services(inventory, target),
    };
    targets(spec).iter().flat_map(of_target).collect()
}

/// The Services of the input that use the waypoint in a `targetRef`, by their own labels or by those of their namespace.
fn waypoint_services(inventory: &Inventory<'_>, target: &Field<'_>) -> Vec<ServiceRef> {
    if target.peek()["kind"] != "Gateway" {
        return Vec::new();
    }
    let namespaces = inventory.all("", "Namespace");
    let uses_target = |service: &&InputObject| {
        let owners = [*service]
            .into_iter()
            .chain(namespaces.iter().copied().filter(|it| it.name == service.namespace));
        let labels = owners
            .map(|it| &it.value["metadata"]["labels"])
            .find(|labels| labels[WAYPOINT_LABEL].is_string());
        labels.is_some_and(|labels| {
            labels[WAYPOINT_LABEL] == target.peek()["name"]
                && labels[WAYPOINT_NAMESPACE_LABEL].as_str().unwrap_or(&service.namespace)
                    == target.object.namespace
        })
    };
    let services = inventory.all("", "Service").into_iter().filter(uses_target);
    services.map(|service| ServiceRef::new(&service.namespace, &service.name)).collect()
}
