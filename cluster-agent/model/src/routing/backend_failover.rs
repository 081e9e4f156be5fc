//! Decides which cluster serves a Service backend of a federation-wide route.
//!
//! It is the first sender of the route that can serve. The calls for a sender that is lost or drained go, in this order, to:
//!
//! 1. the same Service in the other senders,
//! 2. the rule's other backends,
//! 3. the parent's endpoints, if the backend selects only pods of the parent.
//!
//! If none exists, a drained sender keeps its calls, and those of a lost one get 503.

use super::RoutingInputs;
use super::copies::Copies;
use super::facts::{Availability, ExporterFacts};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_route::drain::DrainObstacle;
use sealane_route::object::{ObjectKey, Target};
use sealane_route::policy::TrafficPolicySpec;
use sealane_route::priority::EndpointPlace;
use sealane_route::table::{Backend, Routing, Rule, WeightedBackend};

/// The sum of the weights of a rule whose calls were moved.
const TOTAL_WEIGHT: f64 = 1_000_000.0;

/// The senders of a route that export a backend and may serve the parent, in their order.
pub(super) fn exporting_senders<'a>(
    inputs: &'a RoutingInputs,
    copies: &Copies<'a>,
    route: &ObjectKey,
    backend: &ServiceKey,
) -> Vec<(&'a ClusterName, &'a ExporterFacts)> {
    let mut senders = copies.senders(route);
    // A cluster that lacks the parent's required policy must not get its calls through a backend either.
    senders.retain(|sender| copies.import.is_none_or(|parent| parent.exporters.contains_key(*sender)));
    let Some(import) = inputs.imports.get(backend) else { return Vec::new() };
    senders.into_iter().filter_map(|sender| import.exporters.get_key_value(sender)).collect()
}

/// Moves the calls of Service backends away from lost and drained clusters.
pub(super) fn apply(inputs: &RoutingInputs, parent: &Target, copies: &Copies<'_>, routing: &mut Routing) {
    let Some(import) = copies.import else { return };
    let policy = routing.policy.as_ref().map(|policy| &policy.spec);
    for (port, routes) in &mut routing.ports {
        let follows_drains =
            DrainObstacle::restriction(policy, routes.kind.is_http(), import.allows_tcp_failover).is_none();
        for rule in &mut routes.rules {
            let name = rule.route.split_once('/').map_or("", |(_, name)| name).to_owned();
            let route = ObjectKey { kind: routes.kind, namespace: parent.service.namespace.clone(), name };
            let (parent, port) = (&parent.service, *port);
            RuleFailover { inputs, parent, port, copies, route, policy, follows_drains }.apply(rule);
            // A cluster that lacks the parent's required policy must get no calls. The parent has no endpoint there, so they get 503.
            for backend in rule.all_backends_mut() {
                if let Backend::Import { service, port: backend_port, cluster: Some(cluster) } = backend
                    && !import.exporters.contains_key(cluster)
                {
                    (*service, *backend_port) = (parent.clone(), port);
                }
            }
        }
    }
}

struct RuleFailover<'a, 'b> {
    inputs: &'a RoutingInputs,
    parent: &'b ServiceKey,
    /// The parent's port.
    port: u16,
    copies: &'b Copies<'a>,
    route: ObjectKey,
    policy: Option<&'b TrafficPolicySpec>,
    /// Senders are an order of priorities, so what keeps calls within their priority keeps them at their sender.
    follows_drains: bool,
}

/// Where the calls of one of a rule's backends go, as parts of 1.
struct Placement {
    placed: Vec<(Backend, f64)>,
    /// The part that no sender takes.
    rest: f64,
    /// Whether the backend may get the rest of other backends.
    takes_more: bool,
    /// Whether a drained sender could serve the rest.
    is_drained: bool,
}

impl RuleFailover<'_, '_> {
    fn apply(&self, rule: &mut Rule<Backend>) {
        let placements: Vec<Placement> =
            rule.backends.iter().map(|weighted| self.place(&weighted.backend)).collect();
        let backends = || rule.backends.iter().zip(&placements).filter(|(weighted, _)| weighted.weight > 0);
        if backends().all(|(weighted, placement)| {
            matches!(&placement.placed[..], [(only, _)] if *only == weighted.backend) && placement.rest <= 0.0
        }) {
            return;
        }
        let weight = |(weighted, _): (&WeightedBackend<Backend>, &Placement)| f64::from(weighted.weight);
        let total: f64 = backends().map(weight).sum();
        let of_takers: f64 = backends().filter(|(_, placement)| placement.takes_more).map(weight).sum();
        let rest: f64 = backends().map(|pair| weight(pair) * pair.1.rest).sum();
        let mut moved = Vec::new();
        for (weighted, placement) in backends() {
            let mut share = f64::from(weighted.weight) / total;
            if placement.takes_more {
                share *= 1.0 + rest / of_takers;
            }
            let last_resort = (of_takers <= 0.0 && placement.rest > 0.0)
                .then(|| (self.last_resort(&weighted.backend, placement), placement.rest));
            moved.extend(placement.placed.iter().cloned().chain(last_resort).map(|(backend, part)| {
                WeightedBackend {
                    backend,
                    // The product is at most `TOTAL_WEIGHT`.
                    weight: (share * part * TOTAL_WEIGHT).ceil() as u32,
                    filters: weighted.filters.clone(),
                }
            }));
        }
        rule.backends = moved;
    }

    /// Whether a cluster may get the calls that a drain moves.
    fn accepts_drained_calls(&self, cluster: &ClusterName, facts: &ExporterFacts) -> bool {
        let place = EndpointPlace {
            cluster: cluster.as_str(),
            region: facts.region.as_deref(),
            is_local: facts.is_local,
        };
        facts.availability == Availability::Serving
            && self.policy.is_none_or(|policy| policy.group_of(place).weight != Some(0))
    }

    /// Whether an import has a cluster that is not drained, and may get more calls.
    fn has_capacity(&self, service: &ServiceKey) -> bool {
        let mut exporters = self.inputs.imports.get(service).into_iter().flat_map(|import| &import.exporters);
        exporters
            .any(|(cluster, facts)| facts.keep_percent == 100 && self.accepts_drained_calls(cluster, facts))
    }

    fn place(&self, backend: &Backend) -> Placement {
        let whole = |takes_more| Placement {
            placed: vec![(backend.clone(), 1.0)],
            rest: 0.0,
            takes_more,
            is_drained: false,
        };
        let (service, port) = match backend {
            Backend::Import { service, port, cluster: Some(_) } => (service, *port),
            Backend::Import { service, cluster: None, .. } => return whole(self.has_capacity(service)),
            Backend::Local { .. } => return whole(true),
            Backend::Invalid(_) => return whole(false),
        };
        let senders = exporting_senders(self.inputs, self.copies, &self.route, service);
        let is_ordinary = |(_, facts): &(_, &ExporterFacts)| {
            facts.availability == Availability::Empty && (facts.keep_percent > 0 || !self.follows_drains)
        };
        if !senders.is_empty() && senders.iter().all(is_ordinary) {
            // A backend without ready pods answers 503, as Gateway API demands.
            return whole(false);
        }
        let mut placement = Placement { placed: Vec::new(), rest: 1.0, takes_more: false, is_drained: false };
        for (cluster, facts) in
            senders.into_iter().filter(|(_, facts)| facts.availability == Availability::Serving)
        {
            if placement.rest <= 0.0 || (placement.is_drained && !self.accepts_drained_calls(cluster, facts))
            {
                continue;
            }
            let keep_percent = if self.follows_drains { facts.keep_percent } else { 100 };
            let part = placement.rest * f64::from(keep_percent) / 100.0;
            let pinned = Backend::Import { service: service.clone(), port, cluster: Some(cluster.clone()) };
            placement.placed.extend((part > 0.0).then_some((pinned, part)));
            placement.rest = if keep_percent == 100 { 0.0 } else { placement.rest - part };
            placement.takes_more = keep_percent == 100;
            placement.is_drained |= keep_percent < 100;
        }
        placement
    }

    /// Where the rest of a backend goes if the rule has no other backend for it.
    fn last_resort(&self, backend: &Backend, placement: &Placement) -> Backend {
        let sent = self.copies.received().and_then(|received| received.sent(&self.route));
        // Without the subsets, a lost sender's calls go to the parent, as under the agents that suspend its routes.
        let is_unknown = sent.is_some_and(|sent| sent.parent_subsets.is_empty()) && !placement.is_drained;
        let own = self.inputs.exports.get(self.parent).into_iter().flat_map(|export| &export.parent_subsets);
        let mut subsets = own.chain(sent.into_iter().flat_map(|sent| &sent.parent_subsets));
        let selects_parent = backend.service().is_some_and(|service| {
            is_unknown || service == self.parent || subsets.any(|name| *name == service.name)
        });
        match selects_parent && (!placement.is_drained || self.has_capacity(self.parent)) {
            true => Backend::Import { service: self.parent.clone(), port: self.port, cluster: None },
            false => backend.clone(),
        }
    }
}
