//! Compiles the routes and the policy of one Service or import, for each group of callers.

use super::RoutingInputs;
use super::coverage::{coverage_condition, ingress_only_condition, rate_limit_condition};
use super::federated::{self, own_backends, travels_with};
use super::reason::RouteReason;
use super::{findings, protocol_mismatch};
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_core::model::service::{Port, Protocol, ServiceKind};
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_route::compile::{CompiledRouting, ParentStatus, RouteCondition, compile};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, RoutingObject, Target, TargetKind};
use sealane_route::table::{ActivePolicy, Backend, Routing};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// What one group of callers gets.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) routing: Routing,
    pub(super) encoded: Vec<u8>,
}

impl Table {
    fn of(routing: Routing) -> Option<Arc<Table>> {
        (!routing.is_empty()).then(|| Arc::new(Table { encoded: routing.encode(), routing }))
    }
}

/// Whether an object that another cluster sent applies here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReceivedEffect {
    /// It applies.
    Applied,
    /// The namespace refuses objects from other clusters.
    Refused,
    /// An object of this cluster replaces it.
    Replaced,
    /// Its cluster is withdrawn or unreachable.
    SenderDown,
    /// It is invalid here, or conflicts with another object.
    NotAccepted,
}

/// What became of the objects that another cluster sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ReceivedOutcome {
    pub(super) sender: ClusterName,
    pub(super) effects: BTreeMap<ObjectKey, ReceivedEffect>,
    /// For each route that applies, its first backend or mirror that this cluster does not import.
    pub(super) missing_backends: BTreeMap<ObjectKey, Target>,
    /// Why they do not apply as written.
    pub(super) problems: Vec<String>,
    /// The findings in their fields and conditions.
    pub(super) findings: Vec<ConfigFinding>,
}

/// The compiled objects of one parent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ParentRoutes {
    /// The table of sidecars whose namespace has no consumer route.
    producer: Option<Arc<Table>>,
    consumers: BTreeMap<Namespace, Arc<Table>>,
    pub(super) gateway: Option<Arc<Table>>,
    /// The cluster's own policy, if it has a rate limit and the parent has pods in this cluster.
    pub(super) rate_limit_policy: Option<ActivePolicy>,
    /// The conditions of the cluster's own objects.
    pub(super) statuses: Vec<ParentStatus>,
    pub(super) received: Option<ReceivedOutcome>,
    /// The Services and imports that the objects name as backends.
    pub(super) backends: BTreeSet<ServiceKey>,
    /// The findings about the own and the received objects.
    pub(super) findings: Vec<ConfigFinding>,
}

impl ParentRoutes {
    /// Compiles a parent; `None` if no object names it.
    pub(super) fn compile(inputs: &RoutingInputs, parent: &Target) -> Option<Self> {
        let import = inputs.imports.get(&parent.service).filter(|_| parent.kind == TargetKind::Import);
        let received = import.iter().flat_map(|import| &import.received).flat_map(|sent| &sent.objects);
        let all: Vec<&RoutingObject> = inputs.objects.of_parent(parent).chain(received).collect();
        if all.is_empty() && import.is_none_or(|import| import.received.is_none()) {
            return None;
        }
        let compiler = ParentCompiler { inputs, parent };
        let mut groups: BTreeMap<&Namespace, Vec<&RoutingObject>> = BTreeMap::new();
        for object in inputs.objects.of_parent(parent) {
            groups.entry(&object.meta.key.namespace).or_default().push(object);
        }
        let (CompiledRouting { routing, mut statuses }, received) =
            compiler.producer(groups.remove(&parent.service.namespace).unwrap_or_default());
        let mut consumers = BTreeMap::new();
        for (namespace, objects) in groups {
            let compiled = compiler.compile_own(objects);
            statuses.extend(compiled.statuses);
            if !compiled.routing.ports.is_empty() {
                let table = Table::of(Routing { policy: routing.policy.clone(), ..compiled.routing });
                consumers.extend(table.map(|table| (namespace.clone(), table)));
            }
        }
        let rate_limit_policy = compiler.rate_limit_policy();
        let producer = Table::of(routing);
        let gateway =
            producer.as_ref().filter(|_| import.is_some()).and_then(|table| compiler.for_gateways(table));
        compiler.add_coverage_conditions(&mut statuses, gateway.as_deref());
        compiler.add_federated_conditions(&mut statuses);
        let backends = all.iter().flat_map(|object| object.backends()).map(|b| b.service.clone()).collect();
        if let Some(policy) = &rate_limit_policy
            && let Some(status) = statuses.iter_mut().find(|status| is_key_of(&status.object, policy))
        {
            status.conditions.push(rate_limit_condition(&parent.service, &backends));
        }
        let findings = Vec::new();
        let mut routes = ParentRoutes {
            producer,
            consumers,
            gateway,
            rate_limit_policy,
            statuses,
            received,
            backends,
            findings,
        };
        routes.findings =
            findings::of_parent(inputs, parent, compiler.policy_ports().unwrap_or_default(), &routes);
        Some(routes)
    }

    /// The tables of all groups of sidecars.
    pub(super) fn tables(&self) -> impl Iterator<Item = &Routing> {
        self.producer.iter().chain(self.consumers.values()).map(|table| &table.routing)
    }

    pub(super) fn table_for(&self, caller: Option<&Namespace>) -> Option<&Arc<Table>> {
        caller.and_then(|namespace| self.consumers.get(namespace)).or(self.producer.as_ref())
    }

    pub(super) fn consumer_namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.consumers.keys()
    }
}

struct ParentCompiler<'a> {
    inputs: &'a RoutingInputs,
    parent: &'a Target,
}

fn check_port(backend: &Target, ports: &[Port], number: u16) -> Result<(), RouteCondition> {
    match ports.iter().any(|port| port.port == number && port.protocol == Protocol::Tcp) {
        true => Ok(()),
        false => Err(RouteReason::BackendNotFound.unresolved(format!("{backend} has no TCP port {number}"))),
    }
}

impl<'a> ParentCompiler<'a> {
    /// The parent's ports, or why it cannot be a parent.
    fn ports(&self) -> Result<&'a [Port], RouteCondition> {
        let ParentCompiler { inputs, parent } = *self;
        let missing = || RouteReason::NoMatchingParent.rejected(format!("{parent} does not exist"));
        let reject = |kind| RouteReason::UnsupportedValue.rejected(no_cluster_ip_message(parent, kind));
        if parent.kind == TargetKind::Service {
            let service = inputs.objects.service(&parent.service).ok_or_else(missing)?;
            service.cluster_ip().ok_or_else(|| reject(service.facts.kind))?;
            return Ok(&service.facts.ports);
        }
        let import = inputs.imports.get(&parent.service).map(|i| (i.is_headless, &i.ports)).or_else(|| {
            // Objects travel also from a cluster that does not import the service itself.
            let travels = inputs.objects.of_parent(parent).any(|object| travels_with(object, parent));
            inputs.exports.get(&parent.service).filter(|_| travels).map(|e| (e.is_headless, &e.ports))
        });
        let (is_headless, ports) = import.ok_or_else(missing)?;
        if is_headless { Err(reject(ServiceKind::Headless)) } else { Ok(ports) }
    }

    /// Like [`Self::ports`], for a TrafficPolicy. An ingress needs no cluster IP to apply that of its backend.
    fn policy_ports(&self) -> Result<&'a [Port], RouteCondition> {
        let ParentCompiler { inputs, parent } = *self;
        match inputs.objects.service(&parent.service).filter(|_| inputs.objects.is_ingress_backend(parent)) {
            Some(service) if service.facts.kind != ServiceKind::ExternalName => Ok(&service.facts.ports),
            _ => self.ports(),
        }
    }

    /// Compiles the objects of the parent's own namespace. Where they have no route or no policy, those of another cluster apply.
    fn producer(&self, objects: Vec<&RoutingObject>) -> (CompiledRouting, Option<ReceivedOutcome>) {
        let ParentCompiler { inputs, parent } = *self;
        let export = inputs.exports.get(&parent.service);
        let (conflicted, objects): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(|object| self.is_conflicted(object));
        let mut compiled = self.compile_own(objects);
        if let Some(owner) = self.other_owner() {
            let conflict =
                RouteReason::Conflicted.rejected(federated::conflict_message(&parent.service, owner));
            let resolve =
                |object: &RoutingObject, backend: &Target, port| self.resolve(object, backend, port);
            compiled.statuses.extend(compile(parent, Err(&conflict), conflicted, resolve).statuses);
        }
        let routing = &mut compiled.routing;
        let received = self.add_received(routing);
        if let Some(policy) = routing.policy.as_mut().filter(|p| p.spec.spill_below_healthy_percent.is_some())
        {
            let others = inputs.imports.get(&parent.service).into_iter().flat_map(|import| &import.unready);
            let counts = others.chain(export.map(|export| (&export.cluster, &export.unready)));
            policy.unready = counts.map(|(cluster, count)| (cluster.to_string(), *count)).collect();
            policy.unready.retain(|_, count| *count > 0);
        }
        (compiled, received)
    }

    /// The other cluster that has the oldest export of the parent.
    fn other_owner(&self) -> Option<&'a ClusterName> {
        self.inputs.exports.get(&self.parent.service)?.other_owner()
    }

    /// Whether an object is federation-wide, although only another cluster may send such objects.
    fn is_conflicted(&self, object: &RoutingObject) -> bool {
        self.other_owner().is_some() && travels_with(object, self.parent)
    }

    /// The policy that limits the requests to the parent's pods in this cluster.
    ///
    /// A rate limit also acts on local callers, and refuses what is not HTTP. So only the cluster's own policies count. It
    /// affects no other cluster, so it holds even if the rest of its policy is conflicted.
    fn rate_limit_policy(&self) -> Option<ActivePolicy> {
        let ParentCompiler { inputs, parent } = *self;
        if parent.kind == TargetKind::Import && !inputs.exports.contains_key(&parent.service) {
            return None;
        }
        let is_policy = |key: &ObjectKey| {
            key.kind == ObjectKind::TrafficPolicy && key.namespace == parent.service.namespace
        };
        let all: Vec<_> =
            inputs.objects.of_parent(parent).filter(|object| is_policy(&object.meta.key)).collect();
        let unconflicted = all.iter().copied().filter(|object| !self.is_conflicted(object)).collect();
        let oldest = |policies| self.compile_own(policies).routing.policy;
        [unconflicted, all].into_iter().filter_map(oldest).find(|policy| policy.spec.rate_limit.is_some())
    }

    fn compile_own(&self, objects: Vec<&RoutingObject>) -> CompiledRouting {
        let (policies, routes): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(|object| object.meta.key.kind == ObjectKind::TrafficPolicy);
        let resolve = |object: &RoutingObject, backend: &Target, port| self.resolve(object, backend, port);
        let ports = self.policy_ports();
        let of_policies = compile(self.parent, ports.as_deref(), policies, resolve);
        let mut compiled = compile(self.parent, self.ports().as_deref(), routes, resolve);
        compiled.routing.policy = of_policies.routing.policy;
        compiled.statuses.extend(of_policies.statuses);
        for status in compiled.statuses.iter_mut().filter(|status| status.conditions[0].is_true) {
            if let (Some(object), Ok(ports)) = (self.inputs.objects.get(&status.object), &ports) {
                status.conditions.extend(protocol_mismatch::condition(
                    object,
                    status.parent,
                    ports,
                    &compiled.routing,
                ));
            }
        }
        compiled
    }

    /// Adds the routes that another cluster sent if `routing` has none, and likewise the policy.
    fn add_received(&self, routing: &mut Routing) -> Option<ReceivedOutcome> {
        let ParentCompiler { inputs, parent } = *self;
        let import = inputs.imports.get(&parent.service).filter(|_| parent.kind == TargetKind::Import)?;
        let received = import.received.as_ref()?;
        let is_refused = inputs.objects.refuses_federated(&parent.service.namespace);
        let exporter = |backend: &Target| (backend.kind == TargetKind::Service).then(|| received.sender());
        let is_missing = |backend: &Target| !self.is_imported(&backend.service, exporter(backend));
        let effect = |object: &RoutingObject| {
            let is_policy = object.meta.key.kind == ObjectKind::TrafficPolicy;
            let is_replaced = if is_policy { routing.policy.is_some() } else { !routing.ports.is_empty() };
            if is_refused {
                ReceivedEffect::Refused
            } else if is_replaced {
                ReceivedEffect::Replaced
            } else if import.is_sender_down {
                ReceivedEffect::SenderDown
            } else {
                ReceivedEffect::NotAccepted
            }
        };
        let mut effects: BTreeMap<_, _> =
            received.objects.iter().map(|object| (object.meta.key.clone(), effect(object))).collect();
        let mut problems =
            Vec::from_iter(received.parse_problem().filter(|_| !is_refused && !import.is_sender_down));
        let is_candidate = |object: &&RoutingObject| effects[&object.meta.key] == ReceivedEffect::NotAccepted;
        let objects: Vec<&RoutingObject> = received.objects.iter().filter(is_candidate).collect();
        let resolve = |object: &RoutingObject, backend: &Target, port| {
            check_own_namespace(object, backend)?;
            if is_missing(backend) {
                let message = format!("this cluster does not import the backend {backend}");
                return Err(RouteReason::BackendNotFound.unresolved(message));
            }
            self.resolve_import(backend, port, exporter(backend))
        };
        let compiled = compile(parent, self.ports().as_deref(), objects.iter().copied(), resolve);
        let unread = problems.iter().filter_map(|problem| {
            let (reason, effect) = (ReportReason::ReceivedUnreadable, ReportEffect::ImporterLacksObjects);
            ObjectReport::new(&parent.to_string(), "spec", reason, effect, problem.clone()).finding()
        });
        let findings = unread
            .chain(objects.iter().flat_map(|object| findings::of_object(object, &compiled.statuses)))
            .collect();
        for status in &compiled.statuses {
            let failed = status.conditions.iter().filter(|condition| condition.is_problem());
            problems.extend(failed.map(|condition| format!("{}: {}", status.object, condition.message)));
            if status.conditions[0].is_true {
                effects.insert(status.object.clone(), ReceivedEffect::Applied);
            }
        }
        routing.ports.extend(compiled.routing.ports);
        routing.policy = routing.policy.take().or(compiled.routing.policy);
        let missing_backend = |object: &RoutingObject| {
            let backend = own_backends(object).find(|backend| is_missing(backend))?;
            Some((object.meta.key.clone(), backend.clone()))
        };
        let is_applied = |object: &&RoutingObject| effects[&object.meta.key] == ReceivedEffect::Applied;
        let missing_backends =
            received.objects.iter().filter(is_applied).filter_map(missing_backend).collect();
        Some(ReceivedOutcome {
            sender: received.sender().clone(),
            effects,
            missing_backends,
            problems,
            findings,
        })
    }

    fn is_imported(&self, service: &ServiceKey, from: Option<&ClusterName>) -> bool {
        let import = self.inputs.imports.get(service);
        import.is_some_and(|import| from.is_none_or(|cluster| import.clusters.contains(cluster)))
    }

    /// Resolves a backend of one of the cluster's own routes.
    fn resolve(&self, route: &RoutingObject, backend: &Target, port: u16) -> Result<Backend, RouteCondition> {
        let ParentCompiler { inputs, parent } = *self;
        let key = &route.meta.key;
        if let Some(export) = inputs.exports.get(&parent.service).filter(|_| travels_with(route, parent)) {
            check_own_namespace(route, backend)?;
            // Callers in this cluster reach the backend in the same way as those in others.
            if backend.kind == TargetKind::Service
                && self.is_imported(&backend.service, Some(&export.cluster))
            {
                return self.resolve_import(backend, port, Some(&export.cluster));
            }
        }
        let needs_grant =
            key.namespace == parent.service.namespace && backend.service.namespace != key.namespace;
        if needs_grant && !inputs.objects.is_granted(key, backend) {
            let message =
                format!("{backend} is in another namespace, and no ReferenceGrant there permits it");
            return Err(RouteReason::RefNotPermitted.unresolved(message));
        }
        if backend.kind == TargetKind::Import {
            return self.resolve_import(backend, port, None);
        }
        let service = inputs.objects.service(&backend.service).ok_or_else(|| not_found(backend))?;
        let ip = service.cluster_ip().ok_or_else(|| no_cluster_ip(backend, service.facts.kind))?;
        let address = SocketAddr::new(ip, port);
        check_port(backend, &service.facts.ports, port)?;
        Ok(Backend::Local { service: backend.service.clone(), address })
    }

    fn resolve_import(
        &self,
        backend: &Target,
        port: u16,
        from: Option<&ClusterName>,
    ) -> Result<Backend, RouteCondition> {
        let import = self.inputs.imports.get(&backend.service).ok_or_else(|| not_found(backend))?;
        if import.is_headless {
            return Err(no_cluster_ip(backend, ServiceKind::Headless));
        }
        check_port(backend, &import.ports, port)?;
        Ok(Backend::Import { service: backend.service.clone(), port, cluster: from.cloned() })
    }

    /// The table for gateways. They forward only to other clusters' gateways, so they get no routes if a backend is elsewhere.
    fn for_gateways(&self, table: &Arc<Table>) -> Option<Arc<Table>> {
        let is_direct = |backend: &Backend| match backend {
            Backend::Local { .. } => true,
            Backend::Invalid(_) => false,
            Backend::Import { service, cluster, .. } => {
                self.inputs.imports.get(service).is_some_and(|import| {
                    let direct = &import.direct_clusters;
                    cluster.as_ref().map_or(import.clusters == *direct, |cluster| direct.contains(cluster))
                })
            }
        };
        match table.routing.backends().any(is_direct) {
            true => Table::of(Routing { ports: BTreeMap::new(), policy: table.routing.policy.clone() }),
            false => Some(table.clone()),
        }
    }

    /// Says for each accepted object which callers it applies to.
    fn add_coverage_conditions(&self, statuses: &mut [ParentStatus], gateway: Option<&Table>) {
        for status in statuses.iter_mut().filter(|status| status.conditions[0].is_true) {
            let in_gateways = gateway.is_some_and(|table| {
                status.object.kind == ObjectKind::TrafficPolicy || !table.routing.ports.is_empty()
            });
            status.conditions.push(match self.ports() {
                Ok(_) => coverage_condition(self.inputs, self.parent, &status.object, in_gateways),
                Err(_) => ingress_only_condition(self.parent),
            });
        }
    }

    /// Adds [`federated::FEDERATED_CONDITION`] to the valid objects that ask to travel.
    fn add_federated_conditions(&self, statuses: &mut [ParentStatus]) {
        let ParentCompiler { inputs, parent } = *self;
        let mut of_export = None;
        for status in statuses {
            let object = inputs.objects.get(&status.object);
            let Some(object) = object.filter(|o| o.is_federated() && o.content.is_ok()) else { continue };
            if travels_with(object, parent) {
                let condition =
                    &*of_export.get_or_insert_with(|| federated::export_condition(inputs, parent));
                let of_backends =
                    federated::backend_condition(inputs, parent, object).filter(|_| condition.is_true);
                status.conditions.push(of_backends.unwrap_or_else(|| condition.clone()));
            } else if !object.parents.iter().any(|other| travels_with(object, &other.target)) {
                status.conditions.push(federated::wrong_parent_condition());
            }
        }
    }
}

fn is_key_of(key: &ObjectKey, policy: &ActivePolicy) -> bool {
    key.kind == ObjectKind::TrafficPolicy && policy.name == format!("{}/{}", key.namespace, key.name)
}

fn check_own_namespace(route: &RoutingObject, backend: &Target) -> Result<(), RouteCondition> {
    if backend.service.namespace == route.meta.key.namespace {
        return Ok(());
    }
    let message = format!("{backend} is in another namespace, which a federation-wide route may not name");
    Err(RouteReason::RefNotPermitted.unresolved(message))
}

fn not_found(backend: &Target) -> RouteCondition {
    RouteReason::BackendNotFound.unresolved(format!("{backend} does not exist"))
}

fn no_cluster_ip(backend: &Target, kind: ServiceKind) -> RouteCondition {
    RouteReason::InvalidKind.unresolved(no_cluster_ip_message(backend, kind))
}

fn no_cluster_ip_message(target: &Target, kind: ServiceKind) -> String {
    let remedy = match kind {
        ServiceKind::Headless => " because it is headless: use a Service that has one",
        ServiceKind::ExternalName => " because its type is ExternalName: use a Service that has one",
        // Only in manifests: an API server allocates the address.
        _ => ": set its spec.clusterIP, or export it and use its ServiceImport",
    };
    format!("{target} has no cluster IP{remedy}")
}
