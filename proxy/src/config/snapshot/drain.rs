//! Moves the calls of a port away from drained clusters. [`PortDrain`] decides; this module keeps a view of the port for each outcome.
//!
//! The port's own candidates have the priorities of a call that every drain moves. So a call that draws no view goes to no drained
//! cluster.

use super::cluster_groups::ClusterGroups;
use super::{OutboundPort, UpstreamChoice};
use sealane_core::model::service::FailoverPriority;
use sealane_core::name::ClusterName;
use sealane_route::drain::PortDrain;
use std::sync::Arc;

/// The drains of one port.
#[derive(Debug)]
pub(crate) struct DrainViews {
    /// What the agent has decided.
    pub(crate) plan: PortDrain,
    /// The views for the calls that some drain keeps, each with the end of its range of percentiles.
    partial: Vec<(u8, Arc<OutboundPort>)>,
    /// The view without drains, for sessions that stay at their pod.
    pub(crate) undrained: Arc<OutboundPort>,
}

impl OutboundPort {
    /// Applies drains to a finished port. `group` groups candidates by the TrafficPolicy.
    pub(crate) fn apply_drain(
        &mut self,
        plan: &PortDrain,
        group: impl Fn(&[Arc<UpstreamChoice>]) -> Option<Box<ClusterGroups>>,
    ) {
        self.pinned_only_drains = plan.pinned_only.clone().into_iter().collect();
        if plan.clusters.is_empty() {
            return;
        }
        let choices_at = |percentile: u8| {
            let choices = self.choices.iter().map(|choice| {
                let priority = plan.priority(&choice.cluster, choice.priority, percentile);
                Arc::new(UpstreamChoice { priority, ..UpstreamChoice::clone(choice) })
            });
            let mut choices: Vec<_> = choices.collect();
            choices.sort_by_key(|choice| (choice.priority, choice.tier));
            choices
        };
        let view = |choices: Vec<_>| {
            Arc::new(OutboundPort {
                routing: self.routing.clone(),
                cluster_groups: group(&choices),
                ..self.new_view(choices)
            })
        };
        let ranges = plan.percentile_ranges().into_iter().filter(|range| range.end < 100);
        let partial = ranges.map(|range| (range.end, view(choices_at(range.start)))).collect();
        let views = DrainViews { plan: plan.clone(), partial, undrained: view(self.choices.clone()) };
        self.choices = choices_at(99);
        self.cluster_groups = group(&self.choices);
        self.drain = Some(Box::new(views));
    }

    /// The cluster that has this pod.
    pub(crate) fn cluster_of_pod(&self, pod: u64) -> Option<&ClusterName> {
        let target = self.balancer().targets.iter().find(|target| target.pod == pod)?;
        Some(&self.choices[target.choice].cluster)
    }

    /// Reorders an explicit failover order of clusters for the call with this percentile, so that drained ones come late.
    pub(crate) fn order_by_drains(&self, clusters: &[ClusterName], percentile: u8) -> Vec<ClusterName> {
        let mut ordered = clusters.to_vec();
        if let Some(drain) = &self.drain {
            ordered.sort_by_key(|cluster| drain.plan.priority(cluster, FailoverPriority::First, percentile));
        }
        ordered
    }
}

impl DrainViews {
    /// The view for the call with this percentile; `None` if every drain moves it.
    pub(super) fn pick(&self, percentile: u8) -> Option<&Arc<OutboundPort>> {
        self.partial.iter().find(|(end, _)| percentile < *end).map(|(_, view)| view)
    }
}
