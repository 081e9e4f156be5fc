//! Finds the GatewayClasses, Gateways, ListenerSets and BackendTLSPolicies whose status a sink must compare again. Pure.

use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_model::ingress::IngressState;
use std::collections::BTreeSet;
use std::sync::Arc;

const KINDS_WITH_STATUS: [IngressKind; 4] = [
    IngressKind::GatewayClass,
    IngressKind::Gateway,
    IngressKind::ListenerSet,
    IngressKind::BackendTlsPolicy,
];

/// The objects that were added, replaced or deleted, or whose desired status has changed.
pub(crate) fn changed_statuses(
    before: Option<&IngressState>,
    after: Option<&IngressState>,
) -> BTreeSet<(IngressKind, ObjectName)> {
    let has_changed = |key: &(IngressKind, ObjectName)| {
        let [old, new] = [before, after].map(|state| {
            state.map(|state| {
                (state.objects.get(key.0, &key.1).map(Arc::as_ptr), state.translation.statuses.get(key))
            })
        });
        old != new
    };
    let states = before.into_iter().chain(after);
    let objects = states
        .flat_map(|state| KINDS_WITH_STATUS.into_iter().flat_map(move |kind| state.objects.of_kind(kind)));
    objects.map(|object| (object.kind, object.name.clone())).filter(has_changed).collect()
}
