//! Installs Sealane in two clusters with its charts, as documented. Checks that it starts, that pods of one cluster
//! reach a Service of the other, and that an uninstall leaves the clusters unchanged. Then installs it with each values file,
//! with the CLI, and from rendered charts.

use crate::clusters::{POD_START_TIMEOUT, answers, deploy_apps, exec};
use crate::first_call::four_commands;
use crate::history::WatchChange;
use crate::lost_volume::lost_volume;
use crate::port_forward::get_via_port_forward;
use crate::recording::ChangeRecorder;
use crate::snapshot::ClusterSnapshot;
use crate::values::{HelmCluster, install_every_values_file};
use crate::{dns, rendered};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::{until, until_true};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::{Environment, EnvironmentDir, ObjectKind, Product, export, two_flat_clusters};
use sealane_tests::scenarios;
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;

/// The timeout for clusterset names to resolve. CoreDNS discovers new resource kinds only periodically.
const DNS_TIMEOUT: Duration = Duration::from_secs(60);

/// The objects that remain after `helm uninstall`, as docs/operate/uninstall.md says: user-created objects and the
/// federation's state.
const KEPT: [&str; 3] = [
    "Secret sealane-system sealane-join-token",
    "Secret sealane-system sealane-federation",
    "PersistentVolume",
];

/// The Helm releases of `east`. `west` has only the first.
const RELEASES: [&str; 2] = ["sealane-cluster", "sealane-federation"];

scenarios! {
    fixture: InstallClusters = InstallClusters::start;
    stage {
        fn charts_install_and_both_clusters_are_live(it) => it.install();
        fn an_export_is_reached_from_the_other_cluster(it)
            needs(charts_install_and_both_clusters_are_live)
            => reached(&it.environment);
        fn agent_status_is_local_only(it)
            needs(charts_install_and_both_clusters_are_live)
            => status_is_local_only(&it.environment);
    }
    stage {
        fn federation_recovers_from_lost_volumes(it)
            needs(an_export_is_reached_from_the_other_cluster)
            => lost_volume(&it.environment);
    }
    stage {
        fn an_uninstall_leaves_nothing(it) needs(an_export_is_reached_from_the_other_cluster) => it.uninstall();
    }
    stage {
        fn every_values_file_installs_and_leaves_nothing(it) => it.install_values_files();
    }
    stage {
        fn four_commands_lead_to_the_first_call(it) => it.install_with_the_cli();
    }
    // These change CoreDNS and the release of the CRDs, so they come last.
    stage {
        fn coredns_works_with_its_standard_role(it) => rendered::standard_dns(it.without_sealane().await?);
        fn rendered_installation_works_and_one_command_removes_leftovers(it)
            needs(coredns_works_with_its_standard_role)
            => rendered::install_and_remove(&it.environment);
        fn dns_apply_and_undo_change_what_coredns_resolves(it)
            needs(coredns_works_with_its_standard_role)
            after(rendered_installation_works_and_one_command_removes_leftovers)
            => dns::names_resolve(&it.environment);
    }
}

/// Two flat clusters with a user's workload, and their snapshots from before the first installation.
struct InstallClusters {
    environment: Environment,
    product: Product,
    east: ClusterSnapshot,
    west: ClusterSnapshot,
    _values: TempDir,
}

impl InstallClusters {
    async fn start(env_dir: EnvironmentDir) -> Result<Self> {
        let folder = TempDir::new()?;
        let product = Product { servers: 3, ..Product::of_this_build().await? }.with_values(
            folder.path(),
            "sealane-cluster",
            &json!({"agent": {"lingerSeconds": 0}}),
        )?;
        let environment = Environment::prepared(env_dir, &two_flat_clusters(), &product).await?;
        deploy_workloads(&environment).await?;
        let (east, west) = tokio::try_join!(
            ClusterSnapshot::when_stable(&environment, "east"),
            ClusterSnapshot::when_stable(&environment, "west")
        )?;
        Ok(InstallClusters { environment, product, east, west, _values: folder })
    }

    async fn install(&self) -> Result<()> {
        self.environment.install(&self.product).await?;
        alive(&self.environment).await
    }

    /// `west` leaves the federation as documented. `east` is uninstalled in the worst case: while its agent is crash-looping.
    async fn uninstall(&self) -> Result<()> {
        let environment = &self.environment;
        let mut recording = ChangeRecorder::begin(environment, "west").await?;
        environment.sealane("east", &["cluster", "remove", "west"]).await?;
        recording.wait_for_change("what is taken away", WatchChange::is_removal).await?;
        drop(recording);
        crash(environment, "east").await?;
        let remove = async |cluster: &str, before: &ClusterSnapshot, releases: &[&str], kept: &[&str]| {
            let helm = HelmCluster { environment, cluster };
            helm.helm_uninstall(releases).await?;
            before.wait_until_restored_except(environment, cluster, kept).await?;
            helm.delete_leftovers(releases).await?;
            before.wait_until_restored(environment, cluster).await
        };
        tokio::try_join!(
            remove("east", &self.east, &RELEASES, &KEPT),
            remove("west", &self.west, &RELEASES[..1], &KEPT[..1])
        )
        .map(drop)
    }

    async fn install_values_files(&self) -> Result<()> {
        let environment = self.without_sealane().await?;
        install_every_values_file(environment).await?;
        tokio::try_join!(
            self.east.wait_until_restored(environment, "east"),
            self.west.wait_until_restored(environment, "west")
        )
        .map(drop)
    }

    async fn install_with_the_cli(&self) -> Result<()> {
        let environment = self.without_sealane().await?;
        // With its own export, east's pods would answer before west's.
        environment.kubectl("east", &["delete", "serviceexport/echo", "--namespace=shop"]).await?;
        four_commands(environment, &self.product).await?;
        let helm = |cluster| HelmCluster { environment, cluster };
        tokio::try_join!(helm("east").uninstall(&RELEASES), helm("west").uninstall(&RELEASES[..1])).map(drop)
    }

    /// Removes the releases that remain if an earlier scenario failed, or its uninstall was not selected.
    async fn without_sealane(&self) -> Result<&Environment> {
        let environment = &self.environment;
        let remove = async |cluster: &str| {
            let installed = environment
                .namespace(cluster, NAMESPACE)
                .fields(ObjectKind::Secret, "owner=helm", "/metadata/labels/name")
                .await?;
            let remaining: Vec<&str> =
                RELEASES.into_iter().filter(|release| installed.iter().any(|name| name == release)).collect();
            let helm = HelmCluster { environment, cluster };
            helm.helm_uninstall(&remaining).await?;
            helm.delete_leftovers(&RELEASES).await
        };
        tokio::try_join!(remove("east"), remove("west")).map(|_| environment)
    }
}

impl AsRef<Environment> for InstallClusters {
    fn as_ref(&self) -> &Environment {
        &self.environment
    }
}

/// Deploys a user's workload: an application, its export and a client.
async fn deploy_workloads(environment: &Environment) -> Result<()> {
    deploy_apps(environment, ["east", "west"]).await?;
    environment.apply("east", &export("echo").to_string()).await?;
    for cluster in ["east", "west"] {
        // A foreign pod labelled like an agent must not block the uninstall.
        let label = ["label", "--namespace=shop", "pod/client", "app.kubernetes.io/name=sealane"];
        let label = [&label[..], &["app.kubernetes.io/component=agent"]].concat();
        environment.kubectl(cluster, &label).await?;
    }
    Ok(())
}

/// Checks that the federation reports both clusters, and that one of them exports.
async fn alive(environment: &Environment) -> Result<()> {
    until_true("both clusters are alive", WAIT_TIMEOUT, async || {
        let status = environment.sealane("east", &["clusters", "--output=json"]).await?;
        let status: Value = serde_json::from_str(&status)?;
        let rows = status["clusters"].as_array().context("no clusters")?;
        let found: Vec<Value> =
            rows.iter().map(|row| json!([row["name"], row["standing"], row["exports"]])).collect();
        ensure!(found == [json!(["east", "live", 1]), json!(["west", "live", 0])], "{found:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

/// A real pod of west calls a real pod of east by its clusterset name, without a proxy.
async fn reached(environment: &Environment) -> Result<()> {
    let ready = ["wait", "--namespace=shop", "--for=condition=Ready", "serviceimport/echo", "--timeout=10s"];
    until_true("west imports", WAIT_TIMEOUT, async || {
        environment.kubectl("west", &ready).await.map(|_| true)
    })
    .await?;
    let ready = ["wait", "--namespace=shop", "--for=condition=Ready", "serviceexport/echo", "--timeout=55s"];
    environment.kubectl("east", &ready).await?;
    let name = "echo.shop.svc.clusterset.local";
    until_true("its name is known", DNS_TIMEOUT, async || {
        let output = exec(environment, "west", &["nslookup", name]).await?;
        ensure!(output.contains("Name:"), "{output}");
        Ok(true)
    })
    .await?;
    // The `cluster.local` name still resolves to the local pod.
    answers(environment, "west", "echo.shop.svc.cluster.local", "west").await?;
    answers(environment, "west", name, "east").await?;
    for cluster in ["east", "west"] {
        check_dns(environment, cluster, name).await?;
    }
    Ok(())
}

/// Sealane's DNS server returns the import's addresses, at each address of its Service.
async fn check_dns(environment: &Environment, cluster: &str, name: &str) -> Result<()> {
    let get =
        ["get", "--namespace", NAMESPACE, "service/sealane-dns", "--output=jsonpath={.spec.clusterIPs[*]}"];
    let servers = environment.kubectl(cluster, &get).await?;
    let (import, _) = until("the import has an address", WAIT_TIMEOUT, async || {
        let address = environment
            .namespace(cluster, "shop")
            .field(ObjectKind::ServiceImport, "echo", "/spec/ips/0")
            .await?;
        Ok((!address.is_empty()).then_some(address))
    })
    .await?;
    let families = if cluster == "east" { 2 } else { 1 };
    ensure!(servers.split(' ').count() == families, "sealane-dns of {cluster} has {servers}");
    for server in servers.split(' ') {
        let at = format!("@{server}");
        for transport in ["+notcp", "+tcp"] {
            until_true("Sealane's DNS server has the import", WAIT_TIMEOUT, async || {
                let output =
                    exec(environment, cluster, &["dig", "+short", transport, &at, name, "A"]).await?;
                ensure!(
                    output.trim() == import,
                    "{server} of {cluster} says {output:?}, the import {import}"
                );
                Ok(true)
            })
            .await?;
        }
    }
    Ok(())
}

/// An agent's status can be read as documented, and not from outside its pod.
async fn status_is_local_only(environment: &Environment) -> Result<()> {
    until_true("the agent has synced", WAIT_TIMEOUT, async || {
        let status =
            get_via_port_forward(environment, ("west", NAMESPACE, "sealane-agent-0", 7451), "/status")
                .await?;
        ensure!(status["cluster"] == "west" && status["session"]["synced"] == true, "{status}");
        Ok(true)
    })
    .await?;
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/sealane-agent-0:7451/proxy/status");
    let refused = environment.kubectl("west", &["get", "--raw", &path]).await;
    let refused = format!("{:#}", refused.err().context("the status is told through the API server")?);
    ensure!(refused.contains("only from this host"), "{refused}");
    Ok(())
}

/// Puts a cluster's agent into a crash loop.
async fn crash(environment: &Environment, cluster: &str) -> Result<()> {
    let chart = sealane_tests::charts::path("sealane-cluster").display().to_string();
    let args = [
        "upgrade",
        "sealane-cluster",
        &chart,
        "--reuse-values",
        "--set=agent.extraArgs={--no-such-argument}",
    ];
    environment.helm(cluster, &args).await?;
    let restarts = "/status/containerStatuses/0/restartCount";
    until_true("the agent crashes", POD_START_TIMEOUT, async || {
        let count = environment
            .namespace(cluster, NAMESPACE)
            .field(ObjectKind::Pod, "sealane-agent-0", restarts)
            .await?;
        Ok(count.parse::<u32>().context("no number")? > 0)
    })
    .await
    .map(drop)
}
