//! The pods that a security policy applies to.

use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, ServiceRef};
use crate::scope::PodScope;

pub(super) fn scope(inventory: &Inventory<'_>, spec: &Field<'_>) -> PodScope {
    let mut scope = PodScope::new(&spec.object.namespace, spec.get("selector").get("matchLabels").labels());
    scope.namespace.take_if(|namespace| *namespace == inventory.options.istio_root_namespace);
    scope
}

pub(super) fn targets<'a>(spec: &Field<'a>) -> Vec<Field<'a>> {
    [spec.get("targetRef").one_or_many(), spec.get("targetRefs").items()].concat()
}

/// An ALLOW policy with a selector that may apply to these pods. It and a waypoint's policy must both admit a call.
pub(super) fn selector_policy<'a>(inventory: &Inventory<'a>, pods: &PodScope) -> Option<&'a InputObject> {
    inventory.all(super::SECURITY, "AuthorizationPolicy").into_iter().find(|other| {
        let spec = other.access_spec();
        spec.get("action").text().is_none_or(|action| action == "ALLOW")
            && targets(&spec).is_empty()
            && scope(inventory, &spec).may_overlap(pods)
    })
}

/// The pods of a policy, which may name Services instead of a selector.
pub(super) fn scopes(inventory: &Inventory<'_>, spec: &Field<'_>) -> Vec<PodScope> {
    let targets = targets(spec);
    if targets.is_empty() {
        return vec![scope(inventory, spec)];
    }
    let of_service = |target: &Field<'_>| {
        if !target.get("kind").accept_if(&["Service"]) {
            target.reject("only the pods of a Service can get an AccessPolicy");
            return None;
        }
        target.get("group").accept_if(&["core"]);
        let service = ServiceRef::new(&spec.object.namespace, target.get("name").required_text()?);
        Some(PodScope::new(&service.namespace, inventory.selector(target, &service)?))
    };
    targets.iter().filter_map(of_service).collect()
}
