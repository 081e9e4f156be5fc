//! Ownership checks for our objects with fixed names.

use kube::core::ObjectMeta;
use sealane_agent_k8s::ownership::{has_label, is_managed};
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};

/// The labels that the chart gives the agents and their pods.
pub(super) const AGENT_SELECTOR: &str = "app.kubernetes.io/name=sealane,app.kubernetes.io/component=agent";
const NODE_PROXY_SELECTOR: &str = "app.kubernetes.io/name=sealane,app.kubernetes.io/component=node-proxy";

/// The evidence required to treat an object as managed by Sealane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnershipCheck {
    /// The object has Sealane's label, and the agents' entry in `managedFields`.
    Written,
    /// The object has Sealane's label.
    Labelled,
    /// The object has the labels that the chart gives the agents.
    Chart,
    /// The object has the labels that the chart gives the node proxy.
    NodeProxyChart,
}

impl OwnershipCheck {
    pub(super) fn holds(self, meta: &ObjectMeta) -> bool {
        let has_labels = |selector: &str| {
            selector
                .split(',')
                .filter_map(|label| label.split_once('='))
                .all(|(label, value)| has_label(meta, label, value))
        };
        match self {
            OwnershipCheck::Written => is_managed(meta, MANAGED_BY),
            OwnershipCheck::Labelled => has_label(meta, MANAGED_BY, MANAGER_NAME),
            OwnershipCheck::Chart => has_labels(AGENT_SELECTOR),
            OwnershipCheck::NodeProxyChart => has_labels(NODE_PROXY_SELECTOR),
        }
    }

    pub(super) fn failure_message(self) -> &'static str {
        match self {
            OwnershipCheck::Written => {
                "it has the name of a Sealane object, but lacks Sealane's label or was not written by \
                 Sealane's agents"
            }
            OwnershipCheck::Labelled => "it has the name of a Sealane object, but lacks Sealane's label",
            OwnershipCheck::Chart | OwnershipCheck::NodeProxyChart => {
                "it has the name of a Sealane object, but lacks the chart's labels"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;

    #[test]
    fn each_ownership_check_requires_its_labels() {
        let meta = |label: &str, manager: &str| ObjectMeta {
            labels: Some([(MANAGED_BY.to_owned(), label.to_owned())].into()),
            managed_fields: Some(vec![ManagedFieldsEntry {
                manager: Some(manager.to_owned()),
                operation: Some("Apply".to_owned()),
                ..ManagedFieldsEntry::default()
            }]),
            ..ObjectMeta::default()
        };
        let holds = |meta: &ObjectMeta| {
            [OwnershipCheck::Written, OwnershipCheck::Labelled, OwnershipCheck::Chart].map(|p| p.holds(meta))
        };
        assert_eq!(holds(&meta(MANAGER_NAME, MANAGER_NAME)), [true, true, false]);
        assert_eq!(holds(&meta(MANAGER_NAME, "another")), [false, true, false]);
        assert_eq!(holds(&meta("another", MANAGER_NAME)), [false, false, false]);
        let labels = [("app.kubernetes.io/name", "sealane"), ("app.kubernetes.io/component", "agent")];
        let chart = |count: usize| ObjectMeta {
            labels: Some(labels[..count].iter().map(|(l, v)| ((*l).to_owned(), (*v).to_owned())).collect()),
            ..ObjectMeta::default()
        };
        assert_eq!(
            [chart(2), chart(1), chart(0)].map(|m| OwnershipCheck::Chart.holds(&m)),
            [true, false, false]
        );
    }
}
