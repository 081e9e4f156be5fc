//! Ownership checks for our objects with fixed names.

use kube::core::ObjectMeta;
use sealane_agent_k8s::ownership::{bears, is_ours};
use sealane_core::labels::{MANAGED_BY, MANAGER};

/// The labels that the chart gives the agents and their pods.
pub(super) const AGENTS: &str = "app.kubernetes.io/name=sealane,app.kubernetes.io/component=agent";

/// What an object must have to count as ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    /// Our label, and our entry in `managedFields`.
    Written,
    /// The object has Sealane's label.
    Labelled,
    /// The object has the labels that the chart gives the agents.
    Chart,
}

impl Proof {
    pub(super) fn holds(self, meta: &ObjectMeta) -> bool {
        match self {
            Proof::Written => is_ours(meta, MANAGED_BY),
            Proof::Labelled => bears(meta, MANAGED_BY, MANAGER),
            Proof::Chart => AGENTS
                .split(',')
                .filter_map(|label| label.split_once('='))
                .all(|(label, value)| bears(meta, label, value)),
        }
    }

    pub(super) fn missing(self) -> &'static str {
        match self {
            Proof::Written => {
                "it has the name of a Sealane object, but lacks Sealane's label or was not written by \
                 Sealane's agents"
            }
            Proof::Labelled => "it has the name of a Sealane object, but lacks Sealane's label",
            Proof::Chart => "it has the name of a Sealane object, but lacks the chart's labels",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;

    #[test]
    fn each_proof_asks_for_what_it_says() {
        let meta = |label: &str, manager: &str| ObjectMeta {
            labels: Some([(MANAGED_BY.to_owned(), label.to_owned())].into()),
            managed_fields: Some(vec![ManagedFieldsEntry {
                manager: Some(manager.to_owned()),
                operation: Some("Apply".to_owned()),
                ..ManagedFieldsEntry::default()
            }]),
            ..ObjectMeta::default()
        };
        let holds =
            |meta: &ObjectMeta| [Proof::Written, Proof::Labelled, Proof::Chart].map(|p| p.holds(meta));
        assert_eq!(holds(&meta(MANAGER, MANAGER)), [true, true, false]);
        assert_eq!(holds(&meta(MANAGER, "another")), [false, true, false]);
        assert_eq!(holds(&meta("another", MANAGER)), [false, false, false]);
        let labels = [("app.kubernetes.io/name", "sealane"), ("app.kubernetes.io/component", "agent")];
        let chart = |count: usize| ObjectMeta {
            labels: Some(labels[..count].iter().map(|(l, v)| ((*l).to_owned(), (*v).to_owned())).collect()),
            ..ObjectMeta::default()
        };
        assert_eq!([chart(2), chart(1), chart(0)].map(|m| Proof::Chart.holds(&m)), [true, false, false]);
    }
}
