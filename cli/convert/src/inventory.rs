//! The input by kind, with what its Services and workloads say about selectors and ports.

use crate::Options;
use crate::field::{Field, InputObject};
use crate::labels::{Labels, labels, selects};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

type ByNames<'a, T> = BTreeMap<(&'a str, &'a str), T>;

const HTTP_PROTOCOLS: [&str; 5] = ["http", "http2", "grpc", "kubernetes.io/h2c", "kubernetes.io/ws"];
const TCP_PROTOCOLS: [&str; 6] = ["tcp", "tls", "https", "mongo", "mysql", "redis"];

/// The name of a Service or a ServiceImport.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceRef {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) is_import: bool,
}

impl ServiceRef {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        ServiceRef { namespace: namespace.to_owned(), name: name.to_owned(), is_import: false }
    }
}

impl fmt::Display for ServiceRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Service {}/{}", self.namespace, self.name)
    }
}

/// A TCP port of a Service.
#[derive(Debug)]
pub(crate) struct ServicePort<'a> {
    pub(crate) number: u16,
    pub(crate) is_http: bool,
    /// Whether it declares no protocol, so that other meshes detect it.
    pub(crate) is_undeclared: bool,
    pub(crate) is_https: bool,
    /// The pod's port: a number, a name or null.
    target: &'a Value,
}

#[derive(Debug)]
pub(crate) struct Service<'a> {
    pub(crate) object: &'a InputObject,
    pub(crate) selector: Labels,
    pub(crate) ports: Vec<ServicePort<'a>>,
}

/// The pods of a Deployment or a similar object.
#[derive(Debug)]
pub(crate) struct Workload<'a> {
    pub(crate) template: Field<'a>,
    pub(crate) labels: Labels,
    pub(crate) selector: Labels,
}

impl Workload<'_> {
    pub(crate) fn service_account(&self) -> &str {
        let spec = &self.template.peek()["spec"];
        spec["serviceAccountName"].as_str().or(spec["serviceAccount"].as_str()).unwrap_or("default")
    }

    fn named_port(&self, name: &str) -> Option<u16> {
        let mut ports =
            list(&self.template.peek()["spec"]["containers"]).flat_map(|container| list(&container["ports"]));
        port_number(&ports.find(|port| port["name"] == name)?["containerPort"])
    }
}

#[derive(Debug, Default)]
struct NamespaceContent<'a> {
    services: BTreeMap<&'a str, Service<'a>>,
    workloads: Vec<Workload<'a>>,
}

#[derive(Debug)]
pub(crate) struct Inventory<'a> {
    pub(crate) options: &'a Options,
    /// By group and kind, and then by namespace and name.
    objects: ByNames<'a, ByNames<'a, &'a InputObject>>,
    namespaces: BTreeMap<&'a str, NamespaceContent<'a>>,
}

impl<'a> Inventory<'a> {
    pub(crate) fn new(inputs: &'a [InputObject], options: &'a Options) -> Self {
        let mut inventory = Inventory { options, objects: BTreeMap::new(), namespaces: BTreeMap::new() };
        for input in inputs {
            let of_kind = inventory.objects.entry((&input.group, &input.kind)).or_default();
            // As with `kubectl apply`, the last of several objects with one name holds.
            if let Some(earlier) = of_kind.insert((&input.namespace, &input.name), input)
                && !input.name.is_empty()
                && earlier.value["spec"] != input.value["spec"]
            {
                earlier.root().warn("is replaced by a later object of the same name");
            }
        }
        for input in inventory.objects().collect::<Vec<_>>() {
            let content = inventory.namespaces.entry(&input.namespace).or_default();
            let spec = &input.value["spec"];
            if input.group.is_empty() && input.kind == "Service" {
                let service = Service {
                    object: input,
                    selector: labels(&spec["selector"]),
                    ports: service_ports(spec),
                };
                content.services.insert(&input.name, service);
            } else if let Some(template) = pod_template(input) {
                let labels_of_pods = labels(&template.peek()["metadata"]["labels"]);
                let selector = Some(labels(&spec["selector"]["matchLabels"])).filter(|it| !it.is_empty());
                content.workloads.push(Workload {
                    template,
                    selector: selector.unwrap_or_else(|| labels_of_pods.clone()),
                    labels: labels_of_pods,
                });
            }
        }
        inventory
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &'a InputObject> {
        self.objects.values().flat_map(BTreeMap::values).copied()
    }

    /// The objects of one kind, oldest first.
    pub(crate) fn all(&self, group: &'a str, kind: &'a str) -> Vec<&'a InputObject> {
        let mut all: Vec<_> =
            self.objects.get(&(group, kind)).into_iter().flat_map(BTreeMap::values).copied().collect();
        all.sort_by_key(|object| object.creation_order());
        all
    }

    pub(crate) fn find(
        &self,
        group: &str,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Option<&'a InputObject> {
        self.objects.get(&(group, kind))?.get(&(namespace, name)).copied()
    }

    /// Finds the object that a field refers to, or reports that the input lacks it.
    pub(crate) fn require(
        &self,
        field: &Field<'_>,
        (group, kind): (&str, &str),
        namespace: &str,
        name: &str,
    ) -> Option<&'a InputObject> {
        let found = self.find(group, kind, namespace, name);
        if found.is_none() {
            field.fail(format!("needs {kind} {namespace}/{name}: add it to the input"));
        }
        found
    }

    pub(crate) fn service(&self, service: &ServiceRef) -> Option<&Service<'a>> {
        self.namespaces.get(service.namespace.as_str())?.services.get(service.name.as_str())
    }

    /// The namespaces that have a Service of this name.
    pub(crate) fn namespaces_of(&self, service: &str) -> Vec<&'a str> {
        self.namespaces
            .iter()
            .filter(|(_, content)| content.services.contains_key(service))
            .map(|(name, _)| *name)
            .collect()
    }

    /// A Service's selector. Reports it if the input lacks the Service, or the Service has none.
    pub(crate) fn selector(&self, field: &Field<'_>, service: &ServiceRef) -> Option<Labels> {
        let selector = self.service(service).map(|service| &service.selector);
        match selector {
            None => field.fail(format!("needs the selector of {service}: add it to the input")),
            Some(selector) if selector.is_empty() => {
                field.fail(format!("needs a selector, but {service} has none"))
            }
            Some(_) => {}
        }
        selector.filter(|selector| !selector.is_empty()).cloned()
    }

    pub(crate) fn workloads(&self, namespace: Option<&str>) -> impl Iterator<Item = &Workload<'a>> {
        self.contents(namespace).flat_map(|content| &content.workloads)
    }

    pub(crate) fn services(&self, namespace: Option<&str>) -> impl Iterator<Item = &Service<'a>> {
        self.contents(namespace).flat_map(|content| content.services.values())
    }

    fn contents(&self, namespace: Option<&str>) -> impl Iterator<Item = &NamespaceContent<'a>> {
        let all = namespace.is_none().then(|| self.namespaces.values());
        namespace.and_then(|name| self.namespaces.get(name)).into_iter().chain(all.into_iter().flatten())
    }

    /// The Service of a host name; `None` for a host outside the cluster.
    pub(crate) fn resolve_host(&self, host: &str, namespace: &str) -> Option<ServiceRef> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        match host.split('.').collect::<Vec<_>>()[..] {
            _ if host.contains('*') => None,
            [name] => Some(ServiceRef::new(namespace, name)),
            [name, namespace] => {
                Some(ServiceRef::new(namespace, name)).filter(|it| self.service(it).is_some())
            }
            [name, namespace, "svc", "clusterset", "local"] => {
                Some(ServiceRef { is_import: true, ..ServiceRef::new(namespace, name) })
            }
            [name, namespace, "svc", ..] => Some(ServiceRef::new(namespace, name)),
            _ => None,
        }
    }

    /// The numbers that a port's name has in the pods with these labels.
    pub(crate) fn named_ports(&self, namespace: &str, selector: &Labels, name: &str) -> BTreeSet<u16> {
        let selected = self.workloads(Some(namespace)).filter(|workload| selects(selector, &workload.labels));
        selected.filter_map(|workload| workload.named_port(name)).collect()
    }

    /// The pods' ports that a Service's port leads to; none if no workload of the input has its named `targetPort`.
    pub(crate) fn resolve_target_port(&self, service: &Service<'_>, port: &ServicePort<'_>) -> BTreeSet<u16> {
        match port.target.as_str().filter(|name| name.parse::<u16>().is_err()) {
            Some(name) => self.named_ports(&service.object.namespace, &service.selector, name),
            None => [port_number(port.target).unwrap_or(port.number)].into(),
        }
    }

    /// The ports that Services declare for the pods with these labels, and whether each is HTTP.
    pub(crate) fn pod_ports(&self, namespace: Option<&str>, selector: &Labels) -> BTreeSet<(u16, bool)> {
        self.target_ports(namespace, selector)
            .into_iter()
            .map(|(number, port)| (number, port.is_http))
            .collect()
    }

    /// The ports of the pods with these labels, each with a Service's port that leads to it.
    pub(crate) fn target_ports(
        &self,
        namespace: Option<&str>,
        selector: &Labels,
    ) -> Vec<(u16, &ServicePort<'a>)> {
        let mut found = Vec::new();
        for content in self.contents(namespace) {
            let workloads: Vec<_> =
                content.workloads.iter().filter(|it| selects(selector, &it.labels)).collect();
            for service in content.services.values().filter(|service| !service.selector.is_empty()) {
                let has_pods = selects(selector, &service.selector)
                    || selects(&service.selector, selector)
                    || workloads.iter().any(|workload| selects(&service.selector, &workload.labels));
                for port in service.ports.iter().filter(|_| has_pods) {
                    let numbers = self.resolve_target_port(service, port);
                    found.extend(numbers.into_iter().map(|number| (number, port)));
                }
            }
        }
        found
    }
}

/// The pods of an object. A Pod, ReplicaSet or Job with an owner is left to that.
fn pod_template(input: &InputObject) -> Option<Field<'_>> {
    let path: &[&str] = match input.kind.as_str() {
        "Pod" | "ReplicaSet" | "Job" if input.value["metadata"]["ownerReferences"][0].is_object() => {
            return None;
        }
        "Pod" => &[],
        "CronJob" => &["spec", "jobTemplate", "spec", "template"],
        "Deployment" | "StatefulSet" | "DaemonSet" | "Rollout" | "ReplicaSet" | "Job" => {
            &["spec", "template"]
        }
        _ => return None,
    };
    Some(path.iter().fold(input.root(), |field, name| field.get(name))).filter(Field::is_set)
}

pub(crate) fn list(value: &Value) -> impl Iterator<Item = &Value> + Clone {
    value.as_array().into_iter().flatten()
}

fn port_number(value: &Value) -> Option<u16> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())?.try_into().ok()
}

/// A port is HTTP if it says so, or if it is the only one and declares no other protocol.
fn service_ports(spec: &Value) -> Vec<ServicePort<'_>> {
    let tcp: Vec<_> =
        list(&spec["ports"]).filter(|port| port["protocol"].as_str().is_none_or(|it| it == "TCP")).collect();
    let ports = tcp.iter().filter_map(|port| {
        let by_name = || port["name"].as_str()?.split('-').next();
        let protocol = port["appProtocol"].as_str().or_else(by_name).unwrap_or_default();
        let is_undeclared = !HTTP_PROTOCOLS.contains(&protocol) && !TCP_PROTOCOLS.contains(&protocol);
        let is_http = HTTP_PROTOCOLS.contains(&protocol) || tcp.len() == 1 && is_undeclared;
        Some(ServicePort {
            number: port_number(&port["port"])?,
            is_http,
            is_undeclared,
            is_https: protocol == "https",
            target: &port["targetPort"],
        })
    });
    ports.collect()
}
