//! Compiles the routes and the policy of one Service or import, for each group of callers.

use super::RoutingInputs;
use super::backend_failover::{self, exporting_senders};
use super::copies::{Copies, CopyRole};
use super::coverage::{coverage_condition, ingress_only_condition, rate_limit_condition};
use super::facts::Availability;
use super::federated::{self, travels_with};
use super::reason::RouteReason;
use super::received::ReceivedOutcome;
use super::{findings, protocol_mismatch};
use sealane_core::diagnostics::findings::ConfigFinding;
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
        let copies = Copies::of(inputs, parent);
        let (import, received) =
            (copies.import, copies.received().into_iter().flat_map(|sent| sent.objects.iter()));
        let all: Vec<&RoutingObject> = inputs.objects.of_parent(parent).chain(received).collect();
        if all.is_empty() && copies.received().is_none() {
            return None;
        }
        let compiler = ParentCompiler { inputs, parent, copies };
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

pub(super) struct ParentCompiler<'a> {
    pub(super) inputs: &'a RoutingInputs,
    pub(super) parent: &'a Target,
    pub(super) copies: Copies<'a>,
}

fn check_port(backend: &Target, ports: &[Port], number: u16) -> Result<(), RouteCondition> {
    match ports.iter().any(|port| port.port == number && port.protocol == Protocol::Tcp) {
        true => Ok(()),
        false => Err(RouteReason::BackendNotFound.unresolved(format!("{backend} has no TCP port {number}"))),
    }
}

impl<'a> ParentCompiler<'a> {
    /// The parent's ports, or why it cannot be a parent.
    pub(super) fn ports(&self) -> Result<&'a [Port], RouteCondition> {
        let ParentCompiler { inputs, parent, .. } = *self;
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
        let ParentCompiler { inputs, parent, .. } = *self;
        match inputs.objects.service(&parent.service).filter(|_| inputs.objects.is_ingress_backend(parent)) {
            Some(service) if service.facts.kind != ServiceKind::ExternalName => Ok(&service.facts.ports),
            _ => self.ports(),
        }
    }

    /// Compiles the objects of the parent's own namespace, with those that other clusters sent.
    fn producer(&self, objects: Vec<&'a RoutingObject>) -> (CompiledRouting, Option<ReceivedOutcome>) {
        let ParentCompiler { inputs, parent, ref copies } = *self;
        let (conflicted, objects): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(|object| self.is_conflicted(object));
        let objects: Vec<_> = objects.into_iter().map(|object| copies.with_common_age(object)).collect();
        let objects: Vec<&RoutingObject> = objects.iter().map(AsRef::as_ref).collect();
        let mut compiled = self.compile_own(objects.clone());
        let received = self.add_received(&mut compiled, &objects);
        if let Some(message) = copies.conflict_message() {
            let conflict = RouteReason::Conflicted.rejected(message);
            let resolve =
                |object: &RoutingObject, backend: &Target, port| self.resolve(object, backend, port);
            compiled.statuses.extend(compile(parent, Err(&conflict), conflicted, resolve).statuses);
        }
        let routing = &mut compiled.routing;
        backend_failover::apply(inputs, parent, copies, routing);
        if let Some(policy) = routing.policy.as_mut().filter(|p| p.spec.spill_below_healthy_percent.is_some())
        {
            let (import, export) = (inputs.imports.get(&parent.service), inputs.exports.get(&parent.service));
            let others = import.into_iter().flat_map(|import| &import.unready);
            let counts = others.chain(export.map(|export| (&export.cluster, &export.unready)));
            // Pods that are replaced in a drained cluster must not make the others spill.
            let is_emptied =
                |cluster| import.and_then(|i| i.exporters.get(cluster)).is_some_and(|e| e.keep_percent == 0);
            let counts = counts.filter(|(cluster, _)| !is_emptied(*cluster));
            policy.unready = counts.map(|(cluster, count)| (cluster.to_string(), *count)).collect();
            policy.unready.retain(|_, count| *count > 0);
        }
        (compiled, received)
    }

    fn is_conflicted(&self, object: &RoutingObject) -> bool {
        self.copies.role(&object.meta.key) == CopyRole::Conflicted
    }

    /// The policy that limits the requests to the parent's pods in this cluster.
    ///
    /// A rate limit also acts on local callers, and refuses what is not HTTP. So only the cluster's own policies count. It
    /// affects no other cluster, so it holds even if the rest of its policy is conflicted.
    fn rate_limit_policy(&self) -> Option<ActivePolicy> {
        let ParentCompiler { inputs, parent, .. } = *self;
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

    /// Whether this cluster imports a backend of a federation-wide route. A Service must come from one of the route's senders.
    pub(super) fn is_imported(&self, route: &RoutingObject, backend: &Target) -> bool {
        (backend.kind == TargetKind::Import && self.inputs.imports.contains_key(&backend.service))
            || self.exporting_sender(route, backend).is_some()
    }

    /// The first sender of a route that exports its backend.
    fn exporting_sender(&self, route: &RoutingObject, backend: &Target) -> Option<&ClusterName> {
        let exporters = &self.inputs.imports.get(&backend.service)?.exporters;
        self.copies.senders(&route.meta.key).into_iter().find(|sender| exporters.contains_key(*sender))
    }

    /// Resolves a backend of a route that another cluster sent.
    pub(super) fn resolve_received(
        &self,
        route: &RoutingObject,
        backend: &Target,
        port: u16,
    ) -> Result<Backend, RouteCondition> {
        check_own_namespace(route, backend)?;
        if !self.is_imported(route, backend) {
            let message = format!("this cluster does not import the backend {backend}");
            return Err(RouteReason::BackendNotFound.unresolved(message));
        }
        if backend.kind == TargetKind::Import {
            return self.resolve_import(backend, port, None);
        }
        let senders = exporting_senders(self.inputs, &self.copies, &route.meta.key, &backend.service);
        let first = senders.iter().min_by_key(|(_, facts)| facts.availability != Availability::Serving);
        // If every sender with the Service lacks the parent's required policy, `backend_failover` takes the calls away from it.
        let sender = first.map(|(sender, _)| *sender).or_else(|| self.exporting_sender(route, backend));
        self.resolve_import(backend, port, sender)
    }

    /// Resolves a backend of one of the cluster's own routes.
    pub(super) fn resolve(
        &self,
        route: &RoutingObject,
        backend: &Target,
        port: u16,
    ) -> Result<Backend, RouteCondition> {
        let ParentCompiler { inputs, parent, ref copies } = *self;
        let key = &route.meta.key;
        let is_shared = copies.role(key) != CopyRole::Local;
        if is_shared {
            check_own_namespace(route, backend)?;
        }
        // Callers in this cluster reach a Service in the same way as those in others. So do they under a version that a rollout has
        // brought here first, if this cluster lacks the Service.
        let is_early = travels_with(route, parent) && inputs.objects.service(&backend.service).is_none();
        if (is_shared || is_early) && backend.kind == TargetKind::Service && self.is_imported(route, backend)
        {
            return self.resolve_received(route, backend, port);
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
                self.inputs.imports.get(service).is_some_and(|import| match cluster {
                    Some(cluster) => import.exporters.get(cluster).is_some_and(|facts| facts.is_direct),
                    None => import.exporters.values().all(|facts| facts.is_direct),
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
        let ParentCompiler { inputs, parent, .. } = *self;
        let mut of_export = None;
        for status in statuses {
            let object = inputs.objects.get(&status.object);
            let Some(object) = object.filter(|o| o.is_federated() && o.content.is_ok()) else { continue };
            if travels_with(object, parent) {
                status.conditions.push(self.copies.condition(object, &mut of_export));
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
