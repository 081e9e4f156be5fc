//! The scenarios in two clusters whose networks are separate and have the same addresses. `west` exports, and `east` calls.
//!
//! Those of `any_pod` come first, under background traffic and with short-lived certificates. The guides about routes follow.

use crate::any_pod::load::BackgroundTraffic;
use crate::any_pod::{
    self, end_users, foreign, maintenance, mesh, no_proxy, overlap, pod_names, policies, probes, sidecars,
};
use crate::first_call::CliUser;
use crate::routes::guides::{self, gateway, roles};
use crate::upgrade::load_application_image;
use anyhow::Result;
use sealane_tests::clusters::layout::{Topology, plan};
use sealane_tests::clusters::{Environment, EnvironmentDir, Product};
use sealane_tests::{charts, scenarios};
use serde_json::json;

scenarios! {
    fixture: NetworkClusters = NetworkClusters::start;
    stage {
        fn background_traffic_starts(it) => it.start_traffic();
    }
    stage {
        fn local_calls_are_encrypted_and_authorized(it)
            => mesh::local_calls_are_encrypted_and_authorized(&it.environment, "west", "sidecar");
        fn the_called_side_knows_who_calls(it)
            needs(background_traffic_starts)
            => sidecars::the_called_side_knows_who_calls(&it.environment);
        fn probes_detect_a_dead_application(it)
            needs(background_traffic_starts)
            => probes::probes_detect_a_dead_application(&it.environment);
        fn roots_rotate(it)
            needs(background_traffic_starts)
            => maintenance::roots_rotate(&it.environment);
        fn pods_call_a_foreign_service(it)
            needs(background_traffic_starts)
            => foreign::pods_call_a_foreign_service(&it.environment, &it.product);
        fn a_policy_is_tried_and_then_holds(it)
            needs(background_traffic_starts)
            after(the_called_side_knows_who_calls)
            => policies::a_policy_is_tried_and_then_holds(&it.environment);
        fn no_sandbox_is_ready_without_capture(it)
            needs(background_traffic_starts)
            => sidecars::no_sandbox_is_ready_without_capture(&it.environment);
        fn a_pod_without_a_proxy_reaches_all_exported_pods(it)
            needs(background_traffic_starts)
            => no_proxy::a_pod_without_a_proxy_reaches_all_exported_pods(&it.environment);
        fn a_headless_name_leads_to_each_remote_pod(it)
            needs(background_traffic_starts)
            => no_proxy::a_headless_name_leads_to_each_remote_pod(&it.environment);
        fn a_pods_name_means_the_same_in_both_clusters(it)
            needs(background_traffic_starts)
            => pod_names::a_pods_name_means_the_same_in_both_clusters(&it.environment);
        fn a_host_network_pod_is_refused(it)
            needs(background_traffic_starts)
            => no_proxy::a_host_network_pod_is_refused(&it.environment);
        fn traffic_between_clusters_is_encrypted(it)
            needs(background_traffic_starts)
            => no_proxy::traffic_between_clusters_is_encrypted(&it.environment);
        fn a_port_of_the_pod_leads_to_an_import(it)
            needs(background_traffic_starts)
            => sidecars::a_port_of_the_pod_leads_to_an_import(&it.environment);
        fn a_meshed_pod_with_ndots_2_starts_and_calls(it)
            needs(background_traffic_starts)
            => sidecars::a_meshed_pod_with_ndots_2_starts_and_calls(&it.environment);
        fn deny_and_token_apply_to_plaintext_callers(it)
            needs(background_traffic_starts)
            => end_users::deny_and_token_apply_to_plaintext_callers(&it.environment);
        fn injected_sidecar_serves_the_workload_api(it)
            needs(background_traffic_starts)
            => foreign::injected_sidecar_serves_the_workload_api(&it.environment);
    }
    // No other scenario may create a pod meanwhile, because it would get no sidecar.
    stage {
        fn pods_start_without_a_sidecar_while_the_webhook_is_down(it)
            => maintenance::pods_start_without_a_sidecar_while_nobody_answers_the_webhook(&it.environment);
    }
    stage {
        fn no_call_fails_while_certificates_roots_and_the_webhook_change(it)
            needs(roots_rotate, pods_start_without_a_sidecar_while_the_webhook_is_down)
            => it.traffic.assert_no_failures("certificates were renewed, roots rotated and the webhook was down");
    }
    stage {
        fn no_call_fails_while_the_servers_are_down(it)
            needs(background_traffic_starts)
            => maintenance::without_the_store(&it.environment, &it.traffic);
    }
    stage {
        fn no_call_fails_while_agents_and_gateways_roll(it)
            needs(background_traffic_starts)
            => maintenance::upgrade_both(&it.environment, &it.traffic);
    }
    stage {
        fn calls_recover_from_a_killed_gateway(it)
            needs(background_traffic_starts)
            => maintenance::kill_gateways(&it.environment, &it.traffic);
    }
    stage {
        fn pods_of_the_guides_start(it) => it.prepare_guides();
        fn canary_guide_shifts_requests(it)
            needs(pods_of_the_guides_start)
            => guides::canary(&it.environment);
        fn rollouts_guide_applies_the_routes_of_controllers(it)
            needs(canary_guide_shifts_requests)
            => guides::rollout_controllers(&it.environment);
        fn spill_over_guide_moves_a_share_to_west(it)
            needs(pods_of_the_guides_start)
            => guides::spill_over(&it.environment);
    }
    stage {
        fn ingress_guide_gateway_survives_changes(it)
            needs(pods_of_the_guides_start)
            => gateway::survives_changes(&it.environment);
        fn ingress_guide_nginx_follows_the_route(it)
            needs(rollouts_guide_applies_the_routes_of_controllers)
            => guides::other_ingress(&it.environment);
        fn check_reaches_an_import_from_a_worker(it)
            needs(pods_of_the_guides_start)
            => roles::check_reaches_an_import_from_a_worker(&it.environment);
    }
    stage {
        fn access_rules_and_rate_limits_hold_between_all_roles(it)
            needs(canary_guide_shifts_requests)
            => roles::access_rules_and_rate_limits_hold_between_all_roles(&it.environment);
    }
    stage {
        fn a_worker_calls_a_new_import_without_an_agent(it)
            needs(pods_of_the_guides_start)
            => roles::a_worker_calls_a_new_import_without_an_agent(&it.environment);
        fn an_export_during_an_agent_outage_is_not_called_in_plaintext(it)
            needs(pods_of_the_guides_start)
            after(a_worker_calls_a_new_import_without_an_agent)
            => roles::an_export_during_the_outage_is_not_called_in_plaintext(&it.environment);
    }
    stage {
        fn one_network_is_refused_before_calls_fail(it)
            needs(background_traffic_starts)
            => overlap::one_network_is_refused_before_calls_fail(&CliUser::new(&it.environment, &it.product), &it.traffic);
    }
}

struct NetworkClusters {
    environment: Environment,
    product: Product,
    traffic: BackgroundTraffic,
}

impl NetworkClusters {
    async fn start(env_dir: EnvironmentDir) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let plans = plan(2, Topology::Networks, &[]).map_err(anyhow::Error::msg)?;
        let ingress = json!({"ingress": {"namespaces": ["shop"], "lingerSeconds": 5}});
        let product =
            any_pod::product(folder.path()).await?.with_values(folder.path(), "sealane-cluster", &ingress)?;
        let environment = Environment::prepared(env_dir, &plans, &product).await?;
        for plan in &plans {
            environment.create_namespace(&plan.name, "shop").await?;
        }
        tokio::try_join!(environment.install(&product), load_application_image(&environment))?;
        Ok(NetworkClusters { traffic: BackgroundTraffic::new(environment.clone()), environment, product })
    }

    async fn start_traffic(&self) -> Result<()> {
        any_pod::deploy_workloads(&self.environment).await?;
        self.traffic.start().await
    }

    /// The guides stop the only agent, so certificates need their default lifetime. The second agent stays until the first one has
    /// restarted, so that no short-lived certificate expires.
    async fn prepare_guides(&self) -> Result<()> {
        let chart = charts::path("sealane-cluster").display().to_string();
        let configure = async |cluster: &str| {
            for values in ["--set-json=agent.extraArgs=[],agent.lingerSeconds=0", "--set=agent.replicas=1"] {
                self.environment
                    .helm(cluster, &["upgrade", "sealane-cluster", &chart, "--reuse-values", values])
                    .await?;
                self.environment.rolled_out(cluster, any_pod::AGENTS).await?;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(configure("east"), configure("west"))?;
        guides::deploy(&self.environment).await
    }
}

impl AsRef<Environment> for NetworkClusters {
    fn as_ref(&self) -> &Environment {
        &self.environment
    }
}
