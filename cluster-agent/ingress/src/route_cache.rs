//! Keeps the resolved routes and their status from one translation to the next.

use crate::attachment::{AcceptedParentRef, GatewayRoutes};
use crate::backend_tls::BackendTlsPolicies;
use crate::gateway::{ListenerOwner, ResolvedGateway};
use crate::inputs::{ClusterFacts, IngressKind, ObjectName};
use crate::output::{ParentConditions, RouteStatus};
use crate::resolved_route::ResolvedRoute;
use sealane_route::compile::{RouteCondition, parent_conditions};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{GatewayParentRef, ObjectKey, RoutingObject};
use std::collections::{BTreeMap, HashMap};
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
    outcomes: Vec<Outcome>,
    /// The status for `outcomes`.
    status: Option<Arc<RouteStatus>>,
}

/// The routes that name one of Sealane's Gateways or ListenerSets, by kind, namespace and name.
#[derive(Debug, Default)]
pub(crate) struct RouteCache(Vec<CachedRoute>);

impl RouteCache {
    /// Resolves the routes that are new or whose backends changed, and forgets those that are gone.
    pub(crate) fn refresh(
        &mut self,
        facts: &dyn ClusterFacts,
        policies: &BackendTlsPolicies<'_>,
        parents: &ParentIndex<'_>,
    ) {
        let mut objects = facts.routes();
        objects.sort_by(|one, other| one.meta.key.cmp(&other.meta.key));
        // An entry holds its object, so no other object can have that address.
        let mut previous: HashMap<*const RoutingObject, CachedRoute> =
            self.0.drain(..).map(|cached| (Arc::as_ptr(&cached.route.object), cached)).collect();
        for object in &objects {
            let is_ours = object.gateway_parents.iter().any(|reference| parents.get(reference).is_some());
            if is_ours && object.meta.key.kind != ObjectKind::TrafficPolicy {
                let cached = previous
                    .remove(&Arc::as_ptr(object))
                    .filter(|cached| cached.route.is_current(facts, policies));
                self.0.push(cached.unwrap_or_else(|| CachedRoute {
                    route: Arc::new(ResolvedRoute::new(object, facts, policies)),
                    outcomes: Vec::new(),
                    status: None,
                }));
            }
        }
    }

    /// Attaches all routes to `gateways`, and returns their status.
    pub(crate) fn attach<'a>(
        &'a mut self,
        parents: &ParentIndex<'a>,
        gateways: &mut [GatewayRoutes<'a>],
    ) -> BTreeMap<ObjectKey, Arc<RouteStatus>> {
        let names: Vec<_> =
            gateways.iter().map(|routes| Arc::new(routes.gateway.object.name.clone())).collect();
        let mut statuses = vec![None; self.0.len()];
        let mut oldest_first: Vec<_> = self.0.iter_mut().zip(&mut statuses).collect();
        oldest_first.sort_by_cached_key(|(cached, _)| cached.route.object.meta.created);
        for (CachedRoute { route, outcomes, status }, entry) in oldest_first {
            let route: &'a Arc<ResolvedRoute> = route;
            let references = &route.object.gateway_parents;
            let mut current = Vec::with_capacity(references.len());
            for (at, reference) in references.iter().enumerate() {
                if let Some(parent) = parents.get(reference).filter(|_| !references[..at].contains(reference))
                {
                    let result = gateways[parent.gateway].attach(parent.owner, reference, route);
                    current.push(Outcome {
                        reference: at,
                        gateway: Arc::clone(&names[parent.gateway]),
                        result,
                    });
                }
            }
            if *outcomes != current {
                (*outcomes, *status) = (current, None);
            }
            let status = status.get_or_insert_with(|| Arc::new(route_status(route, outcomes)));
            *entry = Some((route.object.meta.key.clone(), Arc::clone(status)));
        }
        statuses.into_iter().flatten().collect()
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
