//! Keeps the resolved routes and their status from one translation to the next.
//!
//! Invariant: routes affect each other only if they have an equal host name. So attaching the routes of a [`Scope`] gives them
//! the same result as attaching all routes.

use crate::attachment::{AcceptedParentRef, GatewayRoutes};
use crate::backend_tls::BackendTlsPolicies;
use crate::gateway::{ListenerOwner, ResolvedGateway};
use crate::inputs::{ClusterFacts, IngressKind, ObjectName, RouteChanges};
use crate::output::{ParentConditions, RouteStatus};
use crate::resolved_route::ResolvedRoute;
use imbl::OrdMap;
use sealane_ingress::hostname::HostPattern;
use sealane_route::access::AccessPolicy;
use sealane_route::compile::{RouteCondition, parent_conditions};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{GatewayParentRef, ObjectKey, RoutingObject};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// A Gateway or ListenerSet of Sealane's.
#[derive(Clone, Copy)]
struct Parent<'a> {
    /// The index of its Gateway.
    gateway: usize,
    owner: &'a ListenerOwner<'a>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ParentKey<'a> {
    is_listener_set: bool,
    name: &'a str,
    namespace: &'a str,
}

/// Finds the parents that routes name.
pub(crate) struct ParentIndex<'a>(BTreeMap<ParentKey<'a>, Parent<'a>>);

impl<'a> ParentIndex<'a> {
    pub(crate) fn new(gateways: &'a [ResolvedGateway<'a>]) -> Self {
        let mut parents = BTreeMap::new();
        for (gateway, resolved) in gateways.iter().enumerate() {
            for owner in &resolved.owners {
                let ObjectName { namespace, name } = &owner.object.name;
                let is_listener_set = owner.object.kind == IngressKind::ListenerSet;
                parents.insert(ParentKey { is_listener_set, name, namespace }, Parent { gateway, owner });
            }
        }
        ParentIndex(parents)
    }

    fn get(&self, reference: &'a GatewayParentRef) -> Option<Parent<'a>> {
        let GatewayParentRef { is_listener_set, name, namespace, .. } = reference;
        self.0.get(&ParentKey { is_listener_set: *is_listener_set, name, namespace }).copied()
    }
}

/// What became of one of a route's references.
#[derive(Debug, PartialEq)]
struct Outcome {
    /// The index in [`RoutingObject::gateway_parents`].
    reference: usize,
    gateway: Arc<ObjectName>,
    result: Result<AcceptedParentRef, RouteCondition>,
}

#[derive(Debug)]
struct CachedRoute {
    route: Arc<ResolvedRoute>,
    /// Empty until the route is attached.
    outcomes: Vec<Outcome>,
}

/// What a route is resolved with.
#[derive(Clone, Copy)]
pub(crate) struct RouteContext<'a> {
    pub(crate) facts: &'a dyn ClusterFacts,
    pub(crate) policies: &'a BackendTlsPolicies<'a>,
    pub(crate) parents: &'a ParentIndex<'a>,
}

/// The routes that a translation attaches again.
pub(crate) enum Scope {
    All,
    /// The changed and deleted routes, and those that are connected to them through host names.
    Partial {
        routes: BTreeSet<ObjectKey>,
        hostnames: BTreeSet<HostPattern>,
    },
}

/// The routes that name one of Sealane's Gateways or ListenerSets.
#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    routes: HashMap<ObjectKey, CachedRoute>,
    by_hostname: HashMap<HostPattern, BTreeSet<ObjectKey>>,
    pub(crate) statuses: OrdMap<ObjectKey, Arc<RouteStatus>>,
    pub(crate) external_auth: OrdMap<ObjectKey, Vec<Arc<AccessPolicy>>>,
}

impl RouteCache {
    /// Checks every route, and forgets those that are gone. Returns all, ordered by key.
    pub(crate) fn refresh_all(&mut self, context: RouteContext<'_>) -> Vec<Arc<ResolvedRoute>> {
        let mut objects = context.facts.routes();
        objects.sort_by(|one, other| one.meta.key.cmp(&other.meta.key));
        let current: Vec<_> = objects.iter().filter_map(|object| self.upsert(object, context)).collect();
        if self.routes.len() > current.len() {
            let kept: HashSet<_> = objects.iter().map(|object| &object.meta.key).collect();
            let gone: Vec<_> = self.routes.keys().filter(|key| !kept.contains(key)).cloned().collect();
            for key in &gone {
                self.remove(key);
            }
        }
        current
    }

    /// Applies changes of routes. Returns their scope, and its routes, ordered by key.
    pub(crate) fn apply(
        &mut self,
        changes: &RouteChanges,
        context: RouteContext<'_>,
    ) -> (Scope, Vec<Arc<ResolvedRoute>>) {
        let mut pending: Vec<HostPattern> = Vec::new();
        for (key, object) in changes {
            pending.extend_from_slice(self.hostnames(key));
            match object {
                Some(object) => drop(self.upsert(object, context)),
                None => self.remove(key),
            }
            pending.extend_from_slice(self.hostnames(key));
        }
        let mut routes: BTreeSet<ObjectKey> = changes.keys().cloned().collect();
        let mut hostnames = BTreeSet::new();
        while let Some(hostname) = pending.pop() {
            let sharing = self.by_hostname.get(&hostname);
            if hostnames.insert(hostname) {
                for key in sharing.into_iter().flatten() {
                    if routes.insert(key.clone()) {
                        pending.extend_from_slice(self.hostnames(key));
                    }
                }
            }
        }
        let resolved =
            routes.iter().filter_map(|key| Some(Arc::clone(&self.routes.get(key)?.route))).collect();
        (Scope::Partial { routes, hostnames }, resolved)
    }

    fn hostnames(&self, key: &ObjectKey) -> &[HostPattern] {
        self.routes.get(key).and_then(|cached| cached.route.hostnames.as_deref().ok()).unwrap_or_default()
    }

    /// Resolves a route if it or one of its backends has changed; `None` if none of its parents is Sealane's.
    fn upsert(
        &mut self,
        object: &Arc<RoutingObject>,
        context: RouteContext<'_>,
    ) -> Option<Arc<ResolvedRoute>> {
        let (RouteContext { facts, policies, parents }, key) = (context, &object.meta.key);
        let is_ours = object.gateway_parents.iter().any(|reference| parents.get(reference).is_some());
        if !is_ours || key.kind == ObjectKind::TrafficPolicy {
            self.remove(key);
            return None;
        }
        if let Some(CachedRoute { route, .. }) = self.routes.get(key)
            && Arc::ptr_eq(&route.object, object)
            && route.is_current(facts, policies)
        {
            return Some(Arc::clone(route));
        }
        self.remove(key);
        let route = Arc::new(ResolvedRoute::new(object, facts, policies));
        for hostname in route.hostnames.iter().flatten() {
            self.by_hostname.entry(hostname.clone()).or_default().insert(key.clone());
        }
        if !route.external_auth.is_empty() {
            self.external_auth.insert(key.clone(), route.external_auth.clone());
        }
        self.routes.insert(key.clone(), CachedRoute { route: Arc::clone(&route), outcomes: Vec::new() });
        Some(route)
    }

    fn remove(&mut self, key: &ObjectKey) {
        let Some(cached) = self.routes.remove(key) else { return };
        self.statuses.remove(key);
        self.external_auth.remove(key);
        for hostname in cached.route.hostnames.iter().flatten() {
            let Some(keys) = self.by_hostname.get_mut(hostname) else { continue };
            keys.remove(key);
            if keys.is_empty() {
                self.by_hostname.remove(hostname);
            }
        }
    }

    /// Attaches routes to `gateways`, and updates their status.
    pub(crate) fn attach<'a>(
        &mut self,
        by_key: &'a [Arc<ResolvedRoute>],
        parents: &ParentIndex<'a>,
        gateways: &mut [GatewayRoutes<'a>],
    ) {
        let names: Vec<_> =
            gateways.iter().map(|routes| Arc::new(routes.gateway.object.name.clone())).collect();
        let mut oldest_first = Vec::from_iter(by_key);
        oldest_first.sort_by_cached_key(|route| route.object.meta.created);
        for route in oldest_first {
            let (key, references) = (&route.object.meta.key, &route.object.gateway_parents);
            let mut outcomes = Vec::with_capacity(references.len());
            for (at, reference) in references.iter().enumerate() {
                if let Some(parent) = parents.get(reference).filter(|_| !references[..at].contains(reference))
                {
                    let result = gateways[parent.gateway].attach(parent.owner, reference, route);
                    outcomes.push(Outcome {
                        reference: at,
                        gateway: Arc::clone(&names[parent.gateway]),
                        result,
                    });
                }
            }
            if let Some(cached) = self.routes.get_mut(key).filter(|cached| cached.outcomes != outcomes) {
                self.statuses.insert(key.clone(), Arc::new(route_status(route, &outcomes)));
                cached.outcomes = outcomes;
            }
        }
    }
}

fn route_status(route: &ResolvedRoute, outcomes: &[Outcome]) -> RouteStatus {
    let parent = |outcome: &Outcome| {
        let accepted = outcome.result.clone().map(|attached| match attached.shadowed_by {
            Some(older) => format!("Attached, but the older {older} gets the connections that both match"),
            None => format!("Attached to Gateway {}", outcome.gateway),
        });
        ParentConditions {
            reference: route.object.gateway_parents[outcome.reference].written.clone(),
            gateway: ObjectName::clone(&outcome.gateway),
            conditions: parent_conditions(&route.object, accepted, route.resolved_refs.clone()),
        }
    };
    RouteStatus { generation: route.object.meta.generation, parents: outcomes.iter().map(parent).collect() }
}
