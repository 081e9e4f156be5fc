//! Collects the converted objects. An object is printed only if none of its sources has an error.

use crate::access::AccessPolicies;
use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, Service, ServiceRef, list};
use crate::labels::{Labels, is_mesh_label};
use crate::manifest::{SettingPath, manifest, reference};
use crate::traffic_policy::PolicyDraft;
use sealane_core::name::ServiceName;
use sealane_route::object::GATEWAY_GROUP;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The order of the output: each object comes after those that it refers to.
const KIND_ORDER: [&str; 10] = [
    "Service",
    "ReferenceGrant",
    "Gateway",
    "HTTPRoute",
    "GRPCRoute",
    "TLSRoute",
    "TCPRoute",
    "TrafficPolicy",
    "AccessPolicy",
    "EgressPolicy",
];
/// The labels that Istio gives to endpoints, but that pods may lack, begin like this.
const TOPOLOGY_LABELS: [&str; 3] =
    ["topology.istio.io/", "topology.kubernetes.io/", "kubernetes.io/hostname"];

#[derive(Debug)]
pub(crate) struct Output<'a> {
    pub(crate) inventory: &'a Inventory<'a>,
    pub(crate) access: AccessPolicies<'a>,
    /// The object that steers a Service, by the Service and the route's namespace.
    pub(crate) route_owners: BTreeMap<(ServiceRef, String), &'a InputObject>,
    /// The Service from which each subset's Service is derived.
    pub(crate) subset_parents: BTreeMap<ServiceRef, ServiceRef>,
    /// The subsets' Services, by Service and subset, each with its source; `None` if one could not be derived.
    subsets: BTreeMap<(ServiceRef, String), (&'a InputObject, Option<ServiceRef>)>,
    grants: BTreeMap<(String, ServiceRef), Vec<&'a InputObject>>,
    pub(crate) policies: BTreeMap<ServiceRef, PolicyDraft<'a>>,
    objects: Vec<(Vec<&'a InputObject>, Value)>,
}

impl<'a> Output<'a> {
    pub(crate) fn new(inventory: &'a Inventory<'a>) -> Self {
        Output {
            inventory,
            access: AccessPolicies::default(),
            route_owners: BTreeMap::new(),
            subset_parents: BTreeMap::new(),
            subsets: BTreeMap::new(),
            grants: BTreeMap::new(),
            policies: BTreeMap::new(),
            objects: Vec::new(),
        }
    }

    pub(crate) fn policy(&mut self, service: &ServiceRef) -> &mut PolicyDraft<'a> {
        self.policies.entry(service.clone()).or_default()
    }

    /// See [`PolicyDraft::set`].
    pub(crate) fn set_policy(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        path: SettingPath,
        value: Value,
    ) -> bool {
        self.policy(service).set(field, service, path, value)
    }

    pub(crate) fn add(&mut self, sources: Vec<&'a InputObject>, object: Value) {
        self.objects.push((sources, object));
    }

    /// The objects whose sources have no error so far.
    pub(crate) fn valid_objects(&self) -> impl Iterator<Item = &Value> {
        let valid = self.objects.iter().filter(|(sources, _)| !sources.iter().any(|it| it.has_errors()));
        valid.map(|(_, object)| object)
    }

    /// Derives a Service for the pods of `service` that also have these labels.
    pub(crate) fn add_subset(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        subset: &str,
        labels: Labels,
    ) -> Option<ServiceRef> {
        let key = (service.clone(), subset.to_owned());
        if self.subsets.contains_key(&key) {
            field.warn(format!("is left out: {service} already has the subset {subset}"));
            return None;
        }
        for name in labels.keys() {
            if TOPOLOGY_LABELS.iter().any(|prefix| name.starts_with(prefix)) {
                field.fail(format!("a Service cannot select by {name}, which Istio adds to endpoints and not to pods: use clusters in a TrafficPolicy, or trafficDistribution in the Service"));
            } else if is_mesh_label(name) {
                field.fail(format!("pods lose the label {name} when they leave the other mesh"));
            }
        }
        let derived = self.derive_service(field, service, subset, labels);
        self.subset_parents.extend(derived.clone().map(|derived| (derived, service.clone())));
        self.subsets.insert(key, (field.object, derived.clone()));
        derived
    }

    fn derive_service(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        subset: &str,
        labels: Labels,
    ) -> Option<ServiceRef> {
        let mut selector = self.inventory.selector(field, service)?;
        if service.is_import
            || labels.iter().any(|(name, value)| selector.get(name).is_some_and(|own| own != value))
        {
            field.fail(format!(
                "needs a local Service whose selector agrees with these labels, and {service} is none"
            ));
            return None;
        }
        selector.extend(labels);
        let spec = &self.inventory.service(service)?.object.value["spec"];
        let is_free = |name: &ServiceRef| {
            let is_same = |it: &Service<'_>| {
                it.selector == selector && it.object.value["spec"]["ports"] == spec["ports"]
            };
            !self.subset_parents.contains_key(name) && self.inventory.service(name).is_none_or(is_same)
        };
        let names = ["", "-subset"]
            .map(|suffix| ServiceRef::new(&service.namespace, &format!("{}-{subset}{suffix}", service.name)));
        let Some(derived) = names.iter().find(|name| ServiceName::parse(&name.name).is_ok() && is_free(name))
        else {
            field.fail(format!("cannot become {}: that name is invalid or taken", names[0]));
            return None;
        };
        if self.inventory.service(derived).is_none() {
            let port = |port: &Value| {
                let fields = ["name", "protocol", "appProtocol", "port", "targetPort"];
                fields.into_iter().map(|name| (name, port[name].clone())).collect::<Value>()
            };
            let spec = json!({
                "selector": selector,
                "ports": list(&spec["ports"]).map(port).collect::<Value>(),
                "publishNotReadyAddresses": spec["publishNotReadyAddresses"],
                "internalTrafficPolicy": spec["internalTrafficPolicy"],
                "trafficDistribution": spec["trafficDistribution"],
            });
            self.add(
                vec![field.object],
                manifest("v1", "Service", (&derived.namespace, &derived.name), spec),
            );
        }
        Some(derived.clone())
    }

    /// The Service of the subset that `field` names, or else `service`. `definition` is the kind that defines subsets.
    pub(crate) fn subset(&self, field: &Field<'_>, service: ServiceRef, definition: &str) -> ServiceRef {
        let Some(subset) = field.text() else { return service };
        match self.subsets.get(&(service.clone(), subset.to_owned())) {
            Some((source, Some(derived))) if !source.has_errors() => return derived.clone(),
            Some(_) if self.inventory.service(&service).is_none() => field.fail_for_missing_service(&service),
            Some(_) => field.fail(format!("the subset {subset} of {service} is not converted")),
            None => field.fail(format!(
                "needs the {definition} with the subset {subset} of {service}: add it to the input"
            )),
        }
        service
    }

    /// Lets the routes of `namespace` refer to a Service of another one.
    pub(crate) fn grant(&mut self, source: &'a InputObject, namespace: &str, service: &ServiceRef) {
        self.grants.entry((namespace.to_owned(), service.clone())).or_default().push(source);
    }

    pub(crate) fn finish(mut self) -> Vec<Value> {
        for (service, draft) in std::mem::take(&mut self.policies) {
            let parent = || self.inventory.service(self.subset_parents.get(&service)?);
            let declared = self.inventory.service(&service).or_else(parent);
            if let Some(policy) = draft.finish(&service, declared) {
                self.add(Vec::new(), policy);
            }
        }
        for ((namespace, service), sources) in std::mem::take(&mut self.grants) {
            let from = ["HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"]
                .map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind, "namespace": namespace}));
            let spec = json!({"from": from, "to": [reference(&service, None, &service.namespace)]});
            let name = format!("{}-from-{namespace}", service.name);
            if sources.iter().any(|source| !source.has_errors()) {
                self.add(
                    Vec::new(),
                    manifest(
                        "gateway.networking.k8s.io/v1beta1",
                        "ReferenceGrant",
                        (&service.namespace, &name),
                        spec,
                    ),
                );
            }
        }
        let mut objects: Vec<Value> = self.valid_objects().cloned().collect();
        objects.extend(self.access.finish(self.inventory));
        objects.sort_by_key(|object| KIND_ORDER.iter().position(|kind| object["kind"] == *kind));
        make_names_unique(&mut objects, self.inventory);
        objects
    }
}

/// A route must not replace one of the input either, unless that one steers the Service of its own name.
fn make_names_unique(objects: &mut [Value], inventory: &Inventory<'_>) {
    let is_unrelated = |route: &&InputObject| {
        let is_own = |parent: &Value| {
            parent["kind"] == "Service" && (parent["name"] == route.name || route.is_converted())
        };
        route.group == GATEWAY_GROUP && !list(&route.value["spec"]["parentRefs"]).any(is_own)
    };
    let key = |kind: &str, namespace: &str, name: &str| format!("{kind} {namespace}/{name}");
    let mut taken: BTreeSet<_> =
        inventory.objects().filter(is_unrelated).map(|it| key(&it.kind, &it.namespace, &it.name)).collect();
    for object in objects {
        let wanted = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let mut names =
            std::iter::once(wanted.clone()).chain((2..).map(|number| format!("{wanted}-{number}")));
        let [kind, namespace] =
            [&object["kind"], &object["metadata"]["namespace"]].map(|it| it.as_str().unwrap_or_default());
        object["metadata"]["name"] = json!(names.find(|name| taken.insert(key(kind, namespace, name))));
    }
}
