//! Plans the objects of a ForeignService: a Service of its own name, whose slices lead to this cluster's gateways.

use super::ServicePlanner;
use crate::kubernetes::cache::object::{ObjectOwnership, SinkKind};
use crate::kubernetes::effect::SinkEffect;
use crate::kubernetes::objects::slices::slices;
use crate::kubernetes::objects::{derived, remote_networks};
use sealane_agent_model::proxy_config::OutboundService;

impl ServicePlanner<'_> {
    /// Plans the release of the Service if a user has adopted it, also after its ForeignService is gone. Returns whether it did.
    pub(super) fn release_adopted_service(&mut self) -> bool {
        let key = self.key(SinkKind::Service, self.service.name.as_str());
        let is_adopted =
            self.observed.get(&key).is_some_and(|current| current.owner == ObjectOwnership::Adopted);
        self.effects.extend(is_adopted.then_some(SinkEffect::Release(key)));
        is_adopted
    }

    pub(super) fn plan_foreign_service(&mut self, outbound: &OutboundService) {
        let (name, observed) = (self.service.name.as_str(), self.observed);
        let key = self.key(SinkKind::Service, name);
        let readiness = self.readiness(outbound, &key);
        let (Some(family), None) = (readiness.families.first(), self.unmanaged_conflict(&key)) else {
            return;
        };
        let current = observed.get(&key);
        // The address of a hidden import is not taken over.
        let pinned = if current.is_some() { readiness.addresses.as_slice() } else { &[] };
        // Set no owner reference: the garbage collector would delete the Service even after a user has adopted it.
        let body = derived::body(outbound, &readiness.families, pinned, None, &self.context.extra_metadata);
        self.plan_apply(&key, current, body);
        let Some(current) = current else { return };
        let owner = self.reference(SinkKind::Service, name, &current.uid);
        let far = remote_networks::clusters(&outbound.import, &self.feedback.gateway_ports, *family);
        let backends: Vec<_> =
            far.iter().flat_map(|far| far.backends(&self.listening, &readiness.families)).collect();
        self.desired_addresses.extend(backends.iter().map(|backend| backend.address));
        for slice in
            slices(outbound, &backends, &far, name, observed, (&self.context.cluster, &self.context.missing))
        {
            self.slice(slice, &owner);
        }
    }
}
