//! Installs every values file of the charts until it is ready, in a namespace that enforces the `restricted` Pod Security
//! Standard.

use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::charts::golden::GoldenRender;
use sealane_tests::charts::{NAMESPACE, path};
use sealane_tests::clusters::{Environment, ObjectKind};
use std::collections::BTreeSet;

const FEDERATION: &str = "sealane-federation";
const CLUSTER: &str = "sealane-cluster";
const AGENT: &str = "statefulset/sealane-agent";
const SERVERS: &str = "statefulset/sealane-federation";
/// Overrides pod anti-affinity, because the test has one node. A rule on a label that no node has is always satisfied.
const ONE_MACHINE: &str = "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=sealane.test/none";
/// No traffic is checked here, so terminating pods need not linger.
const NO_LINGER: &str = "--set=agent.lingerSeconds=0,gateway.lingerSeconds=0";

/// A chart and the values file to install it with.
#[derive(Debug, Clone, Copy)]
struct ValuesVariant {
    chart: &'static str,
    variant: Option<&'static str>,
}

const fn of(chart: &'static str, variant: Option<&'static str>) -> ValuesVariant {
    ValuesVariant { chart, variant }
}

/// The values files that are installed in `east`, in this order. The first one of each chart is an install, and later ones
/// are upgrades.
const SERVERS_EAST: ValuesVariant = of(FEDERATION, None);
const BACKED_UP: ValuesVariant = of(FEDERATION, Some("values-backup"));
const PLAIN: ValuesVariant = of(CLUSTER, None);
const GATEWAY: ValuesVariant = of(CLUSTER, Some("values-gateway"));
const TWO_AGENTS: ValuesVariant = of(CLUSTER, Some("values-ha"));
/// The values files that are installed in `west`, in this order.
const SINGLE: ValuesVariant = of(FEDERATION, Some("values-single"));
const EPHEMERAL: ValuesVariant = of(CLUSTER, Some("values-ephemeral"));
/// Further values files that are installed in `west`, together with the values that the federation prints.
const SERVICE_ACCOUNT: ValuesVariant = of(CLUSTER, Some("values-serviceaccount"));
const FIVE_SERVERS: ValuesVariant = of(FEDERATION, Some("values-ha"));

/// Installs and uninstalls every values file.
pub(crate) async fn install_every_values_file(environment: &Environment) -> Result<()> {
    let federations = [SERVERS_EAST, BACKED_UP, SINGLE, FIVE_SERVERS];
    let clusters = [PLAIN, GATEWAY, TWO_AGENTS, EPHEMERAL, SERVICE_ACCOUNT];
    let releases = federations.iter().chain(&clusters);
    let tried: BTreeSet<(&str, Option<String>)> =
        releases.map(|r| (r.chart, r.variant.map(str::to_owned))).collect();
    // Check that every values file is covered, except the CRD chart's: that chart has only one, and is already installed.
    let all: BTreeSet<_> = GoldenRender::all()?
        .into_iter()
        .map(|g| (g.chart, g.variant))
        .filter(|g| g.0 != "sealane-crds")
        .collect();
    ensure!(tried == all, "not every values file is installed: {tried:?}, {all:?}");
    tokio::try_join!(east(environment), west(environment)).map(drop)
}

async fn east(environment: &Environment) -> Result<()> {
    let at = HelmCluster { environment, cluster: "east" };
    at.helm("install", SERVERS_EAST, &[]).await?;
    environment.rolled_out("east", SERVERS).await?;
    at.helm("upgrade", BACKED_UP, &[]).await?;
    environment.rolled_out("east", SERVERS).await?;
    at.wait_for_backup_permission().await?;
    environment.provision_join_token("east", "east").await?;
    at.helm("install", PLAIN, &[]).await?;
    environment.rolled_out("east", AGENT).await?;
    at.helm("upgrade", GATEWAY, &["cluster.gatewayAddresses={10.87.0.11:31443}"]).await?;
    environment.rolled_out("east", AGENT).await?;
    environment.rolled_out("east", "deployment/sealane-gateway").await?;
    at.helm("upgrade", TWO_AGENTS, &[&format!("agent.{ONE_MACHINE}")]).await?;
    environment.rolled_out("east", AGENT).await?;
    at.uninstall(&[CLUSTER, FEDERATION]).await
}

async fn west(environment: &Environment) -> Result<()> {
    let at = HelmCluster { environment, cluster: "west" };
    let node = "10.87.0.12";
    let dialled = [
        &*format!("servers.addresses[0].grpc={node}:30443"),
        &*format!("servers.addresses[0].status={node}:30444"),
    ];
    at.helm("install", SINGLE, &dialled).await?;
    environment.rolled_out("west", SERVERS).await?;
    environment.provision_join_token("west", "west").await?;
    at.helm("install", EPHEMERAL, &[]).await?;
    environment.rolled_out("west", AGENT).await?;
    at.uninstall(&[CLUSTER]).await?;
    at.rejoin_with_service_account().await?;
    at.uninstall(&[CLUSTER, FEDERATION]).await?;
    at.helm("install", FIVE_SERVERS, &[&format!("servers.{ONE_MACHINE}")]).await?;
    environment.rolled_out("west", SERVERS).await?;
    at.uninstall(&[FEDERATION]).await
}

/// A cluster in which the test installs the charts.
#[derive(Clone, Copy)]
pub(crate) struct HelmCluster<'a> {
    pub(crate) environment: &'a Environment,
    pub(crate) cluster: &'a str,
}

impl HelmCluster<'_> {
    async fn helm(self, verb: &str, release: ValuesVariant, set: &[&str]) -> Result<()> {
        let chart = path(release.chart);
        let directory = chart.display().to_string();
        let mut args = vec![verb.to_owned(), release.chart.to_owned(), directory];
        if let Some(variant) = release.variant {
            args.push(format!("--values={}", chart.join(variant).with_extension("yaml").display()));
        }
        args.extend((release.chart == CLUSTER).then(|| NO_LINGER.to_owned()));
        args.extend(set.iter().map(|value| format!("--set={value}")));
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        self.environment.helm(self.cluster, &args).await.map(drop)
    }

    /// Waits until the leader's pod has written the identity for backups into the Secret `sealane-backup`.
    pub(crate) async fn wait_for_backup_permission(self) -> Result<()> {
        let system = self.environment.namespace(self.cluster, NAMESPACE);
        until_true("there is an identity for backups", WAIT_TIMEOUT, async || {
            let written = system.field(ObjectKind::Secret, "sealane-backup", "/data/identity.pem").await?;
            Ok(!written.trim().is_empty())
        })
        .await?;
        Ok(())
    }

    /// Removes the cluster from the federation, and rejoins it with projected ServiceAccount tokens.
    async fn rejoin_with_service_account(self) -> Result<()> {
        let HelmCluster { environment, cluster } = self;
        environment.sealane(cluster, &["cluster", "remove", cluster]).await?;
        let jwks = environment.kubectl(cluster, &["get", "--raw", "/openid/v1/jwks"]).await?;
        let add = ["cluster", "add", cluster, "--jwks", "-"];
        let printed = environment.sealane_with_stdin(cluster, &add, &jwks).await?;
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), printed)?;
        let chart = path(CLUSTER);
        let example = chart.join("values-serviceaccount.yaml");
        let values = [example.as_path(), file.path()].map(|file| format!("--values={}", file.display()));
        let directory = chart.display().to_string();
        environment
            .helm(cluster, &["install", CLUSTER, &directory, &values[0], &values[1], NO_LINGER])
            .await?;
        environment.rolled_out(cluster, AGENT).await
    }

    /// Uninstalls Helm releases, and deletes the objects that they leave behind.
    pub(crate) async fn uninstall(self, releases: &[&str]) -> Result<()> {
        self.helm_uninstall(releases).await?;
        self.delete_leftovers(releases).await
    }

    /// Uninstalls these Helm releases.
    pub(crate) async fn helm_uninstall(self, releases: &[&str]) -> Result<()> {
        for release in releases {
            self.environment.helm(self.cluster, &["uninstall", release]).await?;
        }
        Ok(())
    }

    /// Deletes the leftovers that docs/operate/uninstall.md lists, including objects that users created.
    pub(crate) async fn delete_leftovers(self, releases: &[&str]) -> Result<()> {
        if releases.contains(&CLUSTER) {
            self.delete(&["secrets/sealane-join-token"]).await?;
        }
        if releases.contains(&FEDERATION) {
            self.delete(&["secrets/sealane-federation"]).await?;
            self.delete(&["pvc", "--selector=app.kubernetes.io/component=federation"]).await?;
            self.delete(&["admissions", "--selector=app.kubernetes.io/managed-by=sealane"]).await?;
        }
        Ok(())
    }

    async fn delete(self, what: &[&str]) -> Result<()> {
        let delete = ["delete", "--namespace", NAMESPACE, "--ignore-not-found"];
        let args: Vec<&str> = delete.iter().chain(what).copied().collect();
        self.environment.kubectl(self.cluster, &args).await.map(drop)
    }
}
