//! Plans the objects of a ForeignService: a Service of its own name, whose slices lead to this cluster's gateways.

use super::ServicePlanner;
use crate::kubernetes::cache::object::SinkKind;
use crate::kubernetes::objects::slices::slices;
use crate::kubernetes::objects::{derived, remote_networks};
use sealane_agent_model::proxy_config::OutboundService;
use serde_json::json;

impl ServicePlanner<'_> {
    pub(super) fn plan_foreign_service(&mut self, outbound: &OutboundService) {
        let (name, observed) = (self.service.name.as_str(), self.observed);
        let key = self.key(SinkKind::Service, name);
        let object = self.sources.common.catalog.foreign.services.get(self.service);
        let Some(uid) = object.and_then(|object| object.uid.as_ref()) else { return };
        let readiness = self.readiness(outbound, &key);
        let (Some(family), None) = (readiness.families.first(), self.unmanaged_conflict(&key)) else {
            return;
        };
        let current = observed.get(&key);
        // The address of a hidden import is not taken over.
        let pinned = if current.is_some() { readiness.addresses.as_slice() } else { &[] };
        let owner =
            json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "ForeignService", "name": name, "uid": uid});
        let body = derived::body(outbound, &readiness.families, pinned, owner, &self.context.extra_metadata);
        self.plan_apply(&key, current, body);
        let Some(current) = current else { return };
        let owner = self.reference(SinkKind::Service, name, &current.uid);
        let far = remote_networks::clusters(&outbound.import, &self.feedback.gateway_ports, *family);
        let backends: Vec<_> =
            far.iter().flat_map(|far| far.backends(&self.listening, &readiness.families)).collect();
        self.desired_addresses.extend(backends.iter().map(|backend| backend.address));
        for slice in slices(outbound, &backends, &far, name, observed, &self.context.missing) {
            self.slice(slice, &owner);
        }
    }
}
