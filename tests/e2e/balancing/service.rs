//! The service of one scenario on one path: primary pods in the first priority, and two standby pods in another cluster.

use super::records::{PRIMARY, STANDBY, failed, primary_pod, served_by, wait_for_window};
use super::scenario::Scenario;
use anyhow::Result;
use sealane_demo::harness::LabCluster;
use sealane_lab::faults::application::{Behavior, FaultyServer};
use sealane_lab::faults::client::RecordingClient;
use sealane_lab::fixtures::balancing::{PodGroup, apply_policy, apply_route};
use std::collections::BTreeSet;

/// One way in which callers reach pods.
#[derive(Clone, Copy)]
pub(super) struct NetworkPath<'a> {
    pub(super) name: &'static str,
    /// The calling pods. Only scenarios that compare two callers use the second.
    pub(super) callers: [&'static str; 2],
    pub(super) primary: &'a PodGroup,
    pub(super) standby: &'a PodGroup,
}

pub(super) struct TestService<'a> {
    pub(super) name: String,
    pub(super) scenario: Scenario,
    pub(super) path: NetworkPath<'a>,
    /// Six servers. The first [`Scenario::primary_pods`] are endpoints at the start.
    pub(super) primary: Vec<FaultyServer>,
    pub(super) standby: Vec<FaultyServer>,
}

impl<'a> TestService<'a> {
    /// Writes the route and the policy before the exports, so that a caller who knows the endpoints has both.
    pub(super) async fn deploy(
        east: &LabCluster,
        name: String,
        scenario: Scenario,
        path: NetworkPath<'a>,
        port: u16,
    ) -> Result<Self> {
        let (first, second) = (path.primary.cluster(), path.standby.cluster());
        let weight = if scenario == Scenario::StandbyWithZeroWeight { ", weight: 0" } else { "" };
        let mut fields = Vec::from_iter(scenario.policy().map(str::to_owned));
        // The caller's own cluster comes first without a policy.
        if first != east.name() || !weight.is_empty() {
            fields.push(format!(
                "clusters: [{{name: {first}, priority: 0}}, {{name: {second}, priority: 1{weight}}}]"
            ));
        }
        if !fields.is_empty() {
            apply_policy(east, &name, &fields.join(", "))?;
        }
        if let Some(rule) = scenario.route_rule() {
            apply_route(east, &name, &rule)?;
        }
        let primary = path.primary.start_servers(PRIMARY, port).await?;
        let standby = path.standby.start_servers(STANDBY, port).await?;
        path.primary.export(&name, &primary[..scenario.primary_pods()])?;
        path.standby.export(&name, &standby)?;
        Ok(TestService { name, scenario, path, primary, standby })
    }

    /// The name of a second service, if the scenario needs one to see that a change has reached the proxies.
    pub(super) fn marker(&self) -> Option<String> {
        matches!(self.scenario, Scenario::SelectorChange(_)).then(|| format!("{}-marker", self.name))
    }

    pub(super) fn set_primary(&self, behavior: Behavior) {
        self.primary.iter().for_each(|server| server.set(behavior));
    }

    /// Sends requests until each primary pod has answered, and only they do.
    pub(super) async fn warm_up(&self, client: &RecordingClient) -> Result<()> {
        let mut unseen: BTreeSet<String> = (0..self.scenario.primary_pods()).map(primary_pod).collect();
        wait_for_window("each primary pod has answered in the warm-up", &mut client.load(), 5, |window| {
            unseen.retain(|pod| served_by(window, pod) == 0);
            unseen.is_empty() && failed(window) == 0 && served_by(window, STANDBY) == 0
        })
        .await
    }
}
