//! Reports the rollout of a ReferenceGrant.

use super::{RolloutInputs, local_object, rejected};
use sealane_agent_model::index::{GrantKey, ReferenceGrant};
use sealane_api::agent_routes::{ObjectRollout, RoutingDocument};
use serde_json::Value;

pub(super) fn check(inputs: &RolloutInputs<'_>, key: &GrantKey, document: &RoutingDocument) -> ObjectRollout {
    let Some(grant) = inputs.config.routes.objects().grant(key) else { return ObjectRollout::default() };
    // The index has an empty grant in place of an invalid one.
    let is_same =
        |spec: &Value| serde_json::from_value::<ReferenceGrant>(spec.clone()).unwrap_or_default() == *grant;
    let obstacle =
        (*grant == ReferenceGrant::default()).then(|| rejected("it is invalid or empty, and grants nothing"));
    let lagging = inputs.lagging_unless(|applied, proxy| {
        applied.routes.objects().grant(key) == Some(grant) && inputs.has_current_translation(proxy)
    });
    let own = local_object(0, document.spec.as_ref().is_none_or(is_same), obstacle);
    ObjectRollout { own: Some(own), lagging, ..ObjectRollout::default() }
}
