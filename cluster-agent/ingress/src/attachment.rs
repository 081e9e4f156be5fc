//! Attaches routes to the listeners of one Gateway.
//!
//! Invariant: routes are attached oldest first, so a new route never displaces an older one at a limit.

use crate::gateway::{ListenerOwner, ResolvedGateway};
use crate::listener::ResolvedListener;
use crate::reason::{ACCEPTED, Cause, Reason};
use crate::references::Resolver;
use crate::resolved_route::{ResolvedRoute, Usage};
use sealane_ingress::hostname::HostPattern;
use sealane_route::compile::RouteCondition;
use sealane_route::object::{GatewayParentRef, ObjectKey};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// An accepted reference from a route to a parent.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct AcceptedParentRef {
    /// An older TLSRoute or TCPRoute that gets connections which this route matches. The standard accepts both.
    pub(crate) shadowed_by: Option<ObjectKey>,
}

#[derive(Default)]
pub(crate) struct HostRoutes<'a> {
    pub(crate) routes: Vec<&'a Arc<ResolvedRoute>>,
    usage: Usage,
}

#[derive(Default)]
pub(crate) struct ListenerRoutes<'a> {
    pub(crate) hosts: HashMap<&'a HostPattern, HostRoutes<'a>>,
    pub(crate) routes: Vec<&'a Arc<ResolvedRoute>>,
    /// Whether `allowedRoutes` admits a namespace.
    admitted: BTreeMap<&'a str, bool>,
}

/// The routes that one translation attaches to one Gateway.
pub(crate) struct GatewayRoutes<'a> {
    resolver: Resolver<'a>,
    pub(crate) gateway: &'a ResolvedGateway<'a>,
    /// In the order of [`ResolvedGateway::listeners`].
    pub(crate) listeners: Vec<ListenerRoutes<'a>>,
}

fn intersects(listener: &ResolvedListener<'_>, hostname: &HostPattern) -> bool {
    listener.config.as_ref().is_some_and(|config| config.hostname.intersects(hostname))
}

impl<'a> GatewayRoutes<'a> {
    pub(crate) fn new(resolver: Resolver<'a>, gateway: &'a ResolvedGateway<'a>) -> Self {
        GatewayRoutes {
            resolver,
            gateway,
            listeners: gateway.listeners.iter().map(|_| ListenerRoutes::default()).collect(),
        }
    }

    /// The listeners that a reference selects, and that take the route.
    fn select_listeners(
        &mut self,
        owner: &ListenerOwner<'_>,
        parent: &GatewayParentRef,
        route: &'a ObjectKey,
        hostnames: &[HostPattern],
    ) -> Result<Vec<usize>, Cause> {
        let (resolver, listeners, namespace) =
            (self.resolver, &self.gateway.listeners, route.namespace.as_str());
        let mut selected: Vec<usize> = owner.listeners.clone().collect();
        let mut narrow = |reason: Reason, problem: &str, keep: &mut dyn FnMut(usize) -> bool| {
            selected.retain(|at| keep(*at));
            match selected.is_empty() {
                true => Err(reason.because(format!(
                    "{} {} {problem}",
                    owner.object.kind.as_str(),
                    owner.object.name
                ))),
                false => Ok(()),
            }
        };
        narrow(Reason::NoMatchingParent, "is not accepted", &mut |_| true)?;
        narrow(Reason::NoMatchingParent, "has no listener with this sectionName and port", &mut |at| {
            let spec = listeners[at].spec;
            parent.port.is_none_or(|port| port == spec.port.get())
                && parent.section_name.as_ref().is_none_or(|name| *name == spec.name)
        })?;
        narrow(
            Reason::NotAllowedByListeners,
            "has no matching listener for this kind of route",
            &mut |at| listeners[at].kinds.contains(&route.kind),
        )?;
        let problem = "has no matching listener whose allowedRoutes include the route's namespace";
        narrow(Reason::NotAllowedByListeners, problem, &mut |at| {
            let admits =
                || resolver.admits(owner.object, &listeners[at].spec.allowed_routes.namespaces, namespace);
            *self.listeners[at].admitted.entry(namespace).or_insert_with(admits)
        })?;
        narrow(Reason::NoMatchingParent, "has no matching listener that is accepted", &mut |at| {
            listeners[at].config.is_some()
        })?;
        narrow(
            Reason::NoMatchingListenerHostname,
            "has no matching listener for the route's host names",
            &mut |at| hostnames.iter().any(|hostname| intersects(&listeners[at], hostname)),
        )?;
        Ok(selected)
    }

    /// Adds a route to all virtual hosts that one of its references selects, or to none.
    pub(crate) fn attach(
        &mut self,
        owner: &ListenerOwner<'_>,
        parent: &GatewayParentRef,
        route: &'a Arc<ResolvedRoute>,
    ) -> Result<AcceptedParentRef, RouteCondition> {
        if let Some(error) = &parent.error {
            return Err(RouteCondition::invalid(error));
        }
        let (key, gateway) = (&route.object.meta.key, self.gateway);
        let hostnames = route.hostnames.as_ref().map_err(RouteCondition::invalid)?;
        let mut selected =
            self.select_listeners(owner, parent, key, hostnames).map_err(|cause| cause.to_false(ACCEPTED))?;
        // Two references may select the same listener.
        selected.retain(|at| !self.listeners[*at].routes.last().is_some_and(|last| Arc::ptr_eq(last, route)));
        let names =
            move |at: usize| hostnames.iter().filter(move |name| intersects(&gateway.listeners[at], name));
        for &at in &selected {
            for name in names(at) {
                let used = self.listeners[at].hosts.get(name).map(|host| host.usage).unwrap_or_default();
                used.plus(route.usage).check()?;
            }
        }
        let mut shadowed_by = None;
        for at in selected {
            self.listeners[at].routes.push(route);
            for name in names(at) {
                let host = self.listeners[at].hosts.entry(name).or_default();
                if let Some(older) = host.routes.first().filter(|_| !key.kind.is_http()) {
                    shadowed_by = Some(older.object.meta.key.clone());
                } else {
                    host.routes.push(route);
                    host.usage = host.usage.plus(route.usage);
                }
            }
        }
        Ok(AcceptedParentRef { shadowed_by })
    }
}
