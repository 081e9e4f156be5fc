//! The scenarios in two clusters on a flat network. `east` has two nodes, both IP families and the servers.
//!
//! After the MCS conformance rows, `west` has outages while `east` tests node mode. The last stage stops the agent of `east`, which
//! the outages need as a witness.

use crate::conformance::{self, beyond, families, names, nodes, run, scenarios_with_conformance_rows};
use crate::node_mode::{self, Shop, end_users, parity};
use crate::{power, silent_nodes};
use anyhow::Result;
use sealane_tests::clusters::layout::{Topology, with_workers};
use sealane_tests::clusters::scenario::ScenarioSkipped;
use sealane_tests::clusters::{
    ClusterLossFixture, Environment, EnvironmentDir, Product, fail_closed_injection, two_flat_clusters,
};
use serde_json::json;
use std::sync::OnceLock;

scenarios_with_conformance_rows! {
    fixture: FlatClusters = FlatClusters::start;
    more_rows {
        fn o7_headless_name_is_all_ready_pods(it) => run(it, names::o7_headless_name_is_all_ready_pods);
        fn x6_internal_traffic_policy_takes_effect(it) => run(it, nodes::x6_internal_traffic_policy_takes_effect);
        fn x12_traffic_distribution_takes_effect(it) => run(it, nodes::x12_traffic_distribution_takes_effect);
        fn x1_kubectl_waits_for_ready(it) => run(it, beyond::x1_kubectl_waits_for_ready);
        fn x2_an_export_without_a_service(it) => run(it, beyond::x2_an_export_without_a_service);
        fn x3_a_service_of_another_type(it) => run(it, beyond::x3_a_service_of_another_type);
        fn x4_a_conflict_changes_no_traffic(it) => run(it, beyond::x4_a_conflict_changes_no_traffic);
        fn x5_client_affinity_takes_effect(it) => run(it, beyond::x5_client_affinity_takes_effect);
        fn x7_udp_is_answered(it) => run(it, beyond::x7_udp_is_answered);
        fn x8_the_own_pods_come_first(it) => run(it, beyond::x8_the_own_pods_come_first);
        fn x9_an_address_stays(it) => run(it, beyond::x9_an_address_stays);
        fn x10_a_family_of_some_is_a_conflict(it) => run(it, families::x10_a_family_of_some_is_a_conflict);
        fn x11_a_family_that_is_not_supported(it) => run(it, families::x11_a_family_that_is_not_supported);
    }
    stage {
        fn west_exports_a_service_before_its_outages(it) => it.deploy_for_outages();
        fn a_cluster_that_loses_its_agent_is_not_withdrawn(it)
            needs(west_exports_a_service_before_its_outages)
            => power::stop_agent(it.outages());
        fn a_frozen_cluster_is_withdrawn_and_returns(it)
            needs(west_exports_a_service_before_its_outages)
            after(a_cluster_that_loses_its_agent_is_not_withdrawn)
            => power::freeze(it.outages());
        fn endpoints_survive_api_server_outage_longer_than_node_grace_period(it)
            needs(west_exports_a_service_before_its_outages)
            after(a_cluster_that_loses_its_agent_is_not_withdrawn, a_frozen_cluster_is_withdrawn_and_returns)
            => silent_nodes::scenario(it.outages());

        fn node_proxy_and_its_test_pods_start(it) => Shop::deploy(it.disposable()?);
        fn mesh_label_changes_nothing_that_kubernetes_promises(it)
            needs(node_proxy_and_its_test_pods_start)
            => parity::the_label_changes_nothing_that_kubernetes_promises(&it.environment);
        fn pods_join_upgrade_and_leave_without_a_failed_call(it)
            needs(node_proxy_and_its_test_pods_start)
            after(mesh_label_changes_nothing_that_kubernetes_promises)
            => node_mode::join_upgrade_and_leave(&it.shop());
        fn running_pods_enter_node_mode(it)
            needs(node_proxy_and_its_test_pods_start)
            after(pods_join_upgrade_and_leave_without_a_failed_call)
            => it.shop().label("node");
        fn a_worker_applies_deny_token_and_authorizer_to_plaintext_callers(it)
            needs(running_pods_enter_node_mode)
            => end_users::deny_token_and_authorizer_apply_to_plaintext_callers(&it.shop());
        fn a_strict_worker_refuses_plaintext_but_not_probes(it)
            needs(running_pods_enter_node_mode)
            after(a_worker_applies_deny_token_and_authorizer_to_plaintext_callers)
            => node_mode::strict_mode_refuses_plaintext_but_not_probes(&it.shop());
    }
    stage {
        fn a_cluster_that_loses_power_is_withdrawn(it)
            needs(west_exports_a_service_before_its_outages)
            => power::lose_power(it.outages());
        fn a_hung_worker_is_replaced(it)
            needs(running_pods_enter_node_mode)
            => node_mode::a_hung_worker_is_replaced(&it.shop());
        fn lost_rules_and_a_new_sandbox_are_captured_again(it)
            needs(running_pods_enter_node_mode)
            => node_mode::lost_rules_and_a_new_sandbox_are_captured_again(&it.shop());
    }
    stage {
        fn node_proxy_crashes_need_no_agent(it)
            needs(running_pods_enter_node_mode)
            => node_mode::crashes_need_no_agent(&it.shop());
        fn a_reboot_starts_no_new_pod_uncaptured(it)
            needs(running_pods_enter_node_mode)
            after(node_proxy_crashes_need_no_agent)
            => node_mode::a_reboot_starts_no_new_pod_uncaptured(&it.shop());
        fn uninstalling_the_node_proxy_leaves_no_rule(it)
            needs(a_reboot_starts_no_new_pod_uncaptured)
            => node_mode::uninstalling_leaves_no_rule(&it.shop());
    }
}

struct FlatClusters {
    environment: Environment,
    outages: OnceLock<ClusterLossFixture>,
}

impl FlatClusters {
    async fn start(env_dir: EnvironmentDir) -> Result<Self> {
        let environment = match conformance::existing_clusters(Topology::Flat)? {
            Some(environment) => environment,
            None => start_clusters(env_dir).await?,
        };
        Ok(FlatClusters { environment, outages: OnceLock::new() })
    }

    /// The clusters, for scenarios that destroy them.
    fn disposable(&self) -> Result<&Environment> {
        match std::env::var_os(conformance::EXISTING_CLUSTERS_ENV_VAR) {
            Some(_) => Err(ScenarioSkipped::because("it would destroy the clusters of SEALANE_CONFORMANCE")),
            None => Ok(&self.environment),
        }
    }

    async fn deploy_for_outages(&self) -> Result<()> {
        let fixture = ClusterLossFixture::deploy(self.disposable()?.clone()).await?;
        self.outages.get_or_init(|| fixture);
        Ok(())
    }

    fn outages(&self) -> &ClusterLossFixture {
        self.outages.get().expect("the scenario needs the one that deploys the fixture")
    }

    fn shop(&self) -> Shop<'_> {
        Shop(&self.environment)
    }
}

impl AsRef<Environment> for FlatClusters {
    fn as_ref(&self) -> &Environment {
        &self.environment
    }
}

/// Only `east` gets sidecar injection and the node proxy. `west` has the chart's defaults.
async fn start_clusters(env_dir: EnvironmentDir) -> Result<Environment> {
    let plans = with_workers(two_flat_clusters(), &["east".to_owned()]).map_err(anyhow::Error::msg)?;
    // The workers run from `sealane`, which has another allocator. In `networks` they run from `sealane-proxy`.
    let plain = Product { has_proxy_binary: false, ..Product::of_this_build().await? };
    let values = json!({"agent": {"lingerSeconds": 0}, "injection": fail_closed_injection(), "nodeProxy": {"enabled": true}});
    let folder = tempfile::tempdir()?;
    let meshed = plain.clone().with_values(folder.path(), "sealane-cluster", &values)?;
    let environment = Environment::prepared(env_dir, &plans, &plain).await?;
    environment.install_federation("east", &plain).await?;
    tokio::try_join!(
        environment.join("east", &plans[0], &meshed),
        environment.join("east", &plans[1], &plain)
    )?;
    Ok(environment)
}
