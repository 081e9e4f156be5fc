//! The pods that a policy selects. A pod that no policy selects admits everybody, so a selector must still match once the other
//! mesh is gone.

use crate::field::Field;
use crate::labels::{Labels, is_mesh_label, selects};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The labels of a node that Istio also matches against the selectors of policies.
const ISTIO_NODE_LABELS: [&str; 3] =
    ["topology.kubernetes.io/region", "topology.kubernetes.io/zone", "kubernetes.io/hostname"];

/// The pods that a policy applies to.
#[derive(Debug, Clone, Default)]
pub(crate) struct PodScope {
    /// `None` for all namespaces.
    pub(crate) namespace: Option<String>,
    pub(crate) labels: Labels,
    pub(crate) expressions: Vec<Value>,
    /// Set if the policy applies to a Gateway instead of pods.
    pub(crate) gateway: Option<GatewayScope>,
}

/// A Gateway that takes over the policies of Istio's gateway pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GatewayScope {
    pub(crate) name: String,
    pub(crate) http_ports: Vec<u16>,
    pub(crate) tcp_ports: Vec<u16>,
    /// The ports of the pods of Istio's gateway, each with the port of its Service. Empty if the input lacks that Service.
    pub(crate) service_ports: BTreeSet<(u16, u16)>,
}

impl PodScope {
    pub(crate) fn new(namespace: &str, labels: Labels) -> Self {
        PodScope { namespace: Some(namespace.to_owned()), labels, ..PodScope::default() }
    }

    /// The value of `spec.podSelector`.
    pub(crate) fn selector(&self) -> Value {
        json!({"matchLabels": self.labels, "matchExpressions": self.expressions})
    }

    pub(crate) fn may_overlap(&self, other: &PodScope) -> bool {
        #[cfg(test)]
        crate::tests::scale::count_comparison();
        self.gateway == other.gateway
            && self.namespace.as_ref().zip(other.namespace.as_ref()).is_none_or(|(own, others)| own == others)
            && self
                .labels
                .iter()
                .all(|(name, value)| other.labels.get(name).is_none_or(|others| others == value))
    }

    /// Whether this scope is known to have every pod of `other`.
    pub(crate) fn covers(&self, other: &PodScope) -> bool {
        self.gateway == other.gateway
            && (self.namespace.is_none() || self.namespace == other.namespace)
            && selects(&self.labels, &other.labels)
            && self.expressions.iter().all(|expression| other.expressions.contains(expression))
    }

    /// The pods of both scopes; `None` if there can be none.
    pub(crate) fn intersection(&self, other: &PodScope) -> Option<PodScope> {
        let labels: Labels = self.labels.clone().into_iter().chain(other.labels.clone()).collect();
        let is_decided =
            |expression: &Value| expression["key"].as_str().is_some_and(|key| labels.contains_key(key));
        let (decided, expressions): (Vec<_>, Vec<_>) =
            self.expressions.iter().chain(&other.expressions).cloned().partition(is_decided);
        let namespace = self.namespace.clone().or_else(|| other.namespace.clone());
        (self.may_overlap(other) && decided.iter().all(|expression| expression_matches(expression, &labels)))
            .then_some(PodScope { namespace, labels, expressions, gateway: self.gateway.clone() })
    }

    /// Scopes that together have the pods outside `other`, which must have no expressions. `None` if they would have to leave out a
    /// namespace.
    pub(crate) fn without(&self, other: &PodScope) -> Option<Vec<PodScope>> {
        if self.intersection(other).is_none() {
            return Some(vec![self.clone()]);
        }
        let undecided = other.labels.iter().filter(|(name, _)| !self.labels.contains_key(*name));
        let parts = undecided.map(|(name, value)| {
            let mut part = self.clone();
            part.expressions.push(json!({"key": name, "operator": "NotIn", "values": [value]}));
            part
        });
        (self.namespace.is_some() || other.namespace.is_none()).then(|| parts.collect())
    }

    /// Whether the scope has a pod with this namespace and exactly these labels.
    pub(crate) fn selects(&self, pod: &PodScope) -> bool {
        self.gateway.is_none()
            && (self.namespace.is_none() || self.namespace == pod.namespace)
            && selects(&self.labels, &pod.labels)
            && self.expressions.iter().all(|it| expression_matches(it, &pod.labels))
    }

    /// Removes the conditions on labels of the other mesh, and reports each as an error. The policy then admits nobody, at all pods
    /// that it may have selected.
    pub(crate) fn reject_mesh_labels(&mut self, field: &Field<'_>) {
        let keep = |name: &str| {
            let is_rejected = is_mesh_label(name)
                || field.object.group == "security.istio.io" && ISTIO_NODE_LABELS.contains(&name);
            if is_rejected {
                field.fail(format!(
                    "selects pods by the label {name}, which they lose when they leave the other mesh: use a label of the \
                     application. The printed selector omits this label, so it may match more pods"
                ));
            }
            !is_rejected
        };
        self.labels.retain(|name, _| keep(name));
        self.expressions.retain(|expression| expression["key"].as_str().is_none_or(keep));
    }
}

/// Evaluates one item of `matchExpressions`.
fn expression_matches(expression: &Value, labels: &Labels) -> bool {
    let value = expression["key"].as_str().and_then(|name| labels.get(name));
    let is_listed = value.is_some_and(|value| {
        expression["values"].as_array().into_iter().flatten().any(|listed| listed == value)
    });
    match expression["operator"].as_str() {
        Some("In") => is_listed,
        Some("NotIn") => !is_listed,
        Some("Exists") => value.is_some(),
        Some("DoesNotExist") => value.is_none(),
        _ => false,
    }
}
