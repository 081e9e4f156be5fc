//! The Kubernetes sink's metrics. Label values come from fixed lists and never name an object.

use super::cache::condition_counts::{ConditionCounts, ConditionLabels};
use super::cache::object::SinkKind;
use super::effect::WriteTarget;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

/// The Kubernetes sink's metrics.
#[derive(Debug, Default)]
pub struct SinkMetrics {
    conditions: Family<ConditionLabels, Gauge>,
    contested: Family<KindLabel, Gauge>,
    repairs: Family<KindLabel, Counter>,
    refused: Family<RefusedWriteLabels, Counter>,
    gauges: Mutex<SinkGauges>,
}

/// The current values of the Kubernetes sink's gauge metrics.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SinkGauges {
    pub(super) conditions: ConditionCounts,
    pub(super) contested: BTreeMap<SinkKind, usize>,
    pub(super) unreadable: BTreeSet<SinkKind>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabel {
    kind: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RefusedWriteLabels {
    kind: &'static str,
    reason: &'static str,
}

impl SinkMetrics {
    /// Registers the metrics.
    pub fn register(&self, registry: &mut Registry) {
        let conditions = "Conditions of managed imports and of exports, by their current state";
        registry.register("conditions", conditions, self.conditions.clone());
        let contested = "Managed objects that other writers or admission keep changing";
        registry.register("contested_objects", contested, self.contested.clone());
        let repairs = "Writes that reverted a change or deletion by another writer";
        registry.register("repairs", repairs, self.repairs.clone());
        let refused = "Writes that the API server rejected or did not respond to";
        registry.register("writes_refused", refused, self.refused.clone());
    }

    /// Counts a failed write.
    pub(super) fn count_refusal(&self, kind: SinkKind, reason: &'static str) {
        self.refused.get_or_create(&RefusedWriteLabels { kind: kind.as_str(), reason }).inc();
    }

    /// Counts a write that reverted another writer's change.
    pub(super) fn count_repair(&self, (key, _): &WriteTarget) {
        self.repairs.get_or_create(&KindLabel { kind: key.kind.as_str() }).inc();
    }

    /// Stores the current gauge values.
    pub(super) fn set_gauges(&self, gauges: SinkGauges) {
        *self.gauges.lock().unwrap_or_else(PoisonError::into_inner) = gauges;
    }

    /// Updates the gauges. Returns the kinds that cannot be read.
    pub fn refresh(&self) -> BTreeSet<&'static str> {
        let gauges = self.gauges.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.conditions.clear();
        for (standing, count) in &gauges.conditions {
            self.conditions.get_or_create(standing).set(number(*count));
        }
        self.contested.clear();
        for (kind, count) in &gauges.contested {
            self.contested.get_or_create(&KindLabel { kind: kind.as_str() }).set(number(*count));
        }
        gauges.unreadable.iter().map(|kind| kind.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::{ObjectKey, ObjectPart};
    use prometheus_client::encoding::text::encode;

    #[test]
    fn metrics_show_current_gauges_and_counters() {
        let (metrics, mut registry) = (SinkMetrics::default(), Registry::default());
        metrics.register(&mut registry);
        let render = || {
            let unreadable = metrics.refresh();
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            let samples = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned);
            (samples.collect::<Vec<String>>(), unreadable)
        };
        assert_eq!(render(), (vec![], [].into()));
        let condition = sealane_agent_model::desired::Condition {
            kind: "Ready".to_owned(),
            status: "False".to_owned(),
            observed_generation: None,
            last_transition_time: String::new(),
            reason: "Failed".to_owned(),
            message: String::new(),
        };
        metrics.set_gauges(SinkGauges {
            conditions: ConditionLabels::of(SinkKind::Import, &condition)
                .map(|standing| (standing, 7))
                .collect(),
            contested: [(SinkKind::Slice, 1)].into(),
            unreadable: [SinkKind::Export].into(),
        });
        metrics.count_refusal(SinkKind::Slice, "Forbidden");
        let key =
            ObjectKey { kind: SinkKind::Slice, namespace: "shop".parse().unwrap(), name: "a".to_owned() };
        metrics.count_repair(&(key, ObjectPart::Main));
        let counted = [
            "repairs_total{kind=\"EndpointSlice\"} 1",
            "writes_refused_total{kind=\"EndpointSlice\",reason=\"Forbidden\"} 1",
        ];
        let gauges = [
            "conditions{kind=\"ServiceImport\",type=\"Ready\",status=\"False\",reason=\"Failed\"} 7",
            "contested_objects{kind=\"EndpointSlice\"} 1",
        ];
        assert_eq!(
            render(),
            ([gauges, counted].concat().iter().map(|s| (*s).to_owned()).collect(), ["ServiceExport"].into())
        );
        metrics.set_gauges(SinkGauges::default());
        assert_eq!(render(), (counted.map(str::to_owned).to_vec(), [].into()));
    }
}
