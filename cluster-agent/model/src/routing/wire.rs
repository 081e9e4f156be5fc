//! Converts routes and rate limits to protobuf messages.

use super::RouteTables;
use sealane_core::name::{Namespace, ServiceKey};
use sealane_proto::agent::v1 as wire;
use sealane_route::object::{Target, TargetKind};
use sealane_route::policy::RateLimit;
use sealane_route::table::{ActivePolicy, Routing};

impl RouteTables {
    /// The table of `parent` for the sidecars of a namespace, and its encoding.
    pub(crate) fn sidecar_table(&self, parent: &Target, caller: &Namespace) -> Option<(&Routing, &[u8])> {
        let table = self.parents.get(parent)?.table_for(Some(caller))?;
        Some((&table.routing, &table.encoded))
    }

    pub(crate) fn gateway_message(&self, parent: &Target) -> Option<wire::Routing> {
        let table = self.parents.get(parent)?.gateway.as_ref()?;
        Some(wire::Routing { table: table.encoded.clone(), backends: Vec::new() })
    }

    /// The TrafficPolicy of `parent` without its routes, as an ingress gets it.
    pub(crate) fn policy_message(&self, parent: &Target) -> Option<wire::Routing> {
        let policy = Some(self.routing_for(parent, None)?.policy.clone()?);
        Some(wire::Routing { table: Routing { policy, ..Routing::default() }.encode(), backends: Vec::new() })
    }

    /// The policy that limits the requests to this cluster's pods behind `parent`.
    pub(crate) fn rate_limit_policy(&self, parent: &Target) -> Option<&ActivePolicy> {
        self.parents.get(parent)?.rate_limit_policy.as_ref()
    }

    /// The rate limit of the pods behind a Service port. If both the Service and its import have one, `preferred` decides.
    pub(crate) fn rate_limit(
        &self,
        service: &ServiceKey,
        port: u16,
        preferred: TargetKind,
    ) -> Option<wire::RateLimit> {
        let limit = |kind| {
            let policy = self.rate_limit_policy(&Target { kind, service: service.clone() })?;
            let limit = policy.spec.rate_limit.filter(|_| policy.http_ports.contains(&port))?;
            Some(rate_limit_to_wire(policy.name.clone(), limit))
        };
        [preferred, TargetKind::Service, TargetKind::Import].into_iter().find_map(limit)
    }
}

pub(super) fn rate_limit_to_wire(policy: String, limit: RateLimit) -> wire::RateLimit {
    wire::RateLimit {
        policy,
        requests_per_second: limit.requests_per_second.unwrap_or(0),
        per_caller: limit.per_caller.unwrap_or(0),
    }
}
