//! What an AccessPolicy applies to: pods, or a Gateway, a route or an exit in its own namespace.
//!
//! An invalid policy applies to everything that its author may have meant, so that it fails closed.

use super::{IndexedPolicy, PolicyKey};
use crate::index::ClusterIndex;
use sealane_core::name::{Namespace, ServiceKey};
use sealane_core::text::is_likely_typo;
use sealane_route::access::AccessTable;
use sealane_route::kind::ObjectKind;
use sealane_route::object::GATEWAY_GROUP;
use sealane_route::spec::{FieldPath, GATEWAY_CLIENT_FIELDS, TargetRef};
use sealane_route::validation::SpecError;
use serde_json::Value;

const MAX_NAME_BYTES: usize = 253;

/// What a policy applies to. Only an invalid policy has one of the last two.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum PolicyTarget {
    /// The pods that its selector matches.
    #[default]
    Pods,
    /// The Gateway with this name.
    Gateway(String),
    /// The requests that Gateways match to a route.
    Route {
        /// HTTPRoute or GRPCRoute.
        kind: ObjectKind,
        /// The route's name.
        name: String,
        /// The name of one rule.
        rule: Option<String>,
    },
    /// The ForeignService of the type `External` with this name.
    Exit(String),
    /// All Gateways, routes and exits of its namespace.
    AllGateways,
    /// The pods that its selector matches, and all Gateways, routes and exits of its namespace.
    PodsAndGateways,
}

impl PolicyTarget {
    /// The target of a `spec`, which may be invalid.
    #[must_use]
    pub fn of_spec(spec: &Value) -> Self {
        let reference = &spec["targetRef"];
        let kind = reference["kind"].as_str().unwrap_or_default().to_lowercase();
        let [is_gateway, is_exit] = ["gateway", "foreignservice"].map(|name| is_likely_typo(&kind, name));
        let route_kind = reference["kind"].as_str().and_then(ObjectKind::parse).filter(|kind| kind.is_http());
        match reference["name"].as_str().filter(|name| is_target_name(name)) {
            _ if !has_gateway_key(spec) => PolicyTarget::Pods,
            _ if !(is_gateway || is_exit || route_kind.is_some()) || spec.get("podSelector").is_some() => {
                PolicyTarget::PodsAndGateways
            }
            Some(name) if let Some(kind) = route_kind => {
                let rule = reference["sectionName"].as_str().map(str::to_owned);
                PolicyTarget::Route { kind, name: name.to_owned(), rule }
            }
            Some(name) if is_exit => PolicyTarget::Exit(name.to_owned()),
            Some(name) => PolicyTarget::Gateway(name.to_owned()),
            None => PolicyTarget::AllGateways,
        }
    }

    /// Whether only a policy for a Gateway has this key, perhaps misspelled.
    #[must_use]
    pub fn is_gateway_key(key: &str) -> bool {
        GATEWAY_CLIENT_FIELDS.contains(&key) || is_likely_typo(&key.to_lowercase(), "targetref")
    }

    /// Whether the policy applies to the pods that its selector matches.
    #[must_use]
    pub fn has_pods(&self) -> bool {
        matches!(self, PolicyTarget::Pods | PolicyTarget::PodsAndGateways)
    }

    /// The Gateway's name, if the policy applies to exactly one.
    #[must_use]
    pub fn gateway(&self) -> Option<&str> {
        if let PolicyTarget::Gateway(name) = self { Some(name) } else { None }
    }

    /// The exit, if the policy applies to exactly one. `namespace` is the policy's.
    #[must_use]
    pub fn exit(&self, namespace: &Namespace) -> Option<ServiceKey> {
        let PolicyTarget::Exit(name) = self else { return None };
        Some(ServiceKey { namespace: namespace.clone(), name: name.parse().ok()? })
    }

    /// Whether the policy applies to this Gateway or exit.
    fn includes(&self, named: &PolicyTarget) -> bool {
        self == named || matches!(self, PolicyTarget::AllGateways | PolicyTarget::PodsAndGateways)
    }

    /// The smallest target that includes both.
    #[must_use]
    pub fn union(&self, other: &PolicyTarget) -> PolicyTarget {
        match self == other {
            true => self.clone(),
            false
                if let (
                    Self::Route { kind, name, .. },
                    Self::Route { kind: other_kind, name: other_name, .. },
                ) = (self, other)
                    && (kind, name) == (other_kind, other_name) =>
            {
                PolicyTarget::Route { kind: *kind, name: name.clone(), rule: None }
            }
            false if self.has_pods() || other.has_pods() => PolicyTarget::PodsAndGateways,
            false => PolicyTarget::AllGateways,
        }
    }
}

fn is_target_name(name: &str) -> bool {
    let fits = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(fits)
}

fn has_gateway_key(value: &Value) -> bool {
    match value {
        // Labels and claims may have any name.
        Value::Object(fields) => fields
            .iter()
            .filter(|(key, _)| !["matchLabels", "claims", "claimHeaders"].contains(&key.as_str()))
            .any(|(key, value)| PolicyTarget::is_gateway_key(key) || has_gateway_key(value)),
        Value::Array(items) => items.iter().any(has_gateway_key),
        _ => false,
    }
}

/// Checks the `targetRef` of a `spec`, and the fields beside it.
pub(super) fn check_target_ref(
    reference: &TargetRef,
    spec: &Value,
    namespace: &Namespace,
) -> Result<(), SpecError> {
    let path = FieldPath::spec().field("targetRef");
    let (kind, group) = match reference.kind.as_deref() {
        Some(kind @ ("Gateway" | "HTTPRoute" | "GRPCRoute")) => (kind, GATEWAY_GROUP),
        Some(kind @ "ForeignService") => (kind, "sealane.dev"),
        _ => {
            return Err(path.field("kind").error(
                "must be Gateway, HTTPRoute, GRPCRoute or ForeignService; to protect pods, use podSelector",
            ));
        }
    };
    if reference.group.as_deref().is_some_and(|written| written != group) {
        return Err(path.field("group").error(format!("must be {group}, or be omitted")));
    }
    // The CRD refuses this field. Released agents accept the policy's own namespace in manifests, so `validate` only warns about that.
    if reference.namespace.as_deref().is_some_and(|written| written != namespace.as_str()) {
        return Err(path
            .field("namespace")
            .error("must be omitted, because the target is always in the policy's namespace"));
    }
    if !reference.name.as_deref().is_some_and(is_target_name) {
        return Err(path.field("name").error(format!("must be the name of a {kind}")));
    }
    let for_pods = ["podSelector", "mtls"].map(|name| (name, spec.get(name).is_some()));
    FieldPath::spec().forbid(&for_pods, "is for pods; move it to a policy without targetRef")?;
    match spec.get("rules") {
        None => Err(FieldPath::spec().missing("rules", &format!("a policy for a {kind} needs rules"))),
        Some(_) => Ok(()),
    }
}

impl ClusterIndex {
    /// The policies that apply to a Gateway's listeners. Those of the system namespace do not.
    #[must_use]
    pub fn policies_of_gateway(
        &self,
        namespace: &Namespace,
        name: &str,
    ) -> Vec<(&PolicyKey, &IndexedPolicy)> {
        let gateway = PolicyTarget::Gateway(name.to_owned());
        self.policies_in(namespace).filter(|(_, policy)| policy.target.includes(&gateway)).collect()
    }

    /// The policies that restrict an exit's callers: those that name it, and those of any endpoint without a pod.
    #[must_use]
    pub fn access_to_exit(&self, key: &ServiceKey) -> AccessTable {
        let exit = PolicyTarget::Exit(key.name.to_string());
        self.policies_in(&key.namespace)
            .filter(|(_, policy)| policy.target.includes(&exit) && !policy.selects(None))
            .chain(self.policies_of(&key.namespace, None))
            .filter_map(|(_, policy)| policy.access.clone())
            .collect()
    }

    /// The policies that restrict a Gateway's clients.
    #[must_use]
    pub fn access_to_gateway(&self, namespace: &Namespace, name: &str) -> AccessTable {
        self.policies_of_gateway(namespace, name)
            .into_iter()
            .filter_map(|(_, policy)| policy.access.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests;
