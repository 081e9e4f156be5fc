//! Upgrades Sealane from the previous version's packaged charts and image to this build, and rolls it back. Throughout, pods
//! of one cluster call a Service of the other and resolve it through Sealane's DNS, and no request may fail. The gateway of
//! `west` is a StatefulSet in the first release, and a Deployment in later ones.
//!
//! Terminating agents answer DNS queries until no more arrive, so no datagram is lost.
//!
//! The test has its own clusters, because they must never have had the CRDs of this build.

use crate::clusters::POD_START_TIMEOUT;
use crate::recording::ChangeRecorder;
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::packages::ChartPackages;
use sealane_tests::charts::{NAMESPACE, root};
use sealane_tests::clusters::{
    Environment, ObjectKind, Product, cpu_request, export, in_clusters, program_image, two_flat_clusters,
};
use sealane_tests::previous_release::{self, PreviousRelease, ReleaseChoice};
use sealane_tests::traffic::{RequestCounts, failures};
use sealane_tests::{benchmark, skip};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The image of the test applications.
pub(crate) const IMAGE: &str = "docker.io/library/traffic:test";
const NAME: &str = "echo.shop.svc.clusterset.local.";
/// The client pods in `west`. Each sends fifty requests a second.
const CLIENTS: [&str; 2] = ["caller", "resolver"];
/// The test continues until each client has this many responses.
const MIN_REQUESTS: u64 = 2000;
/// How long a change may take to propagate while pods are replaced with new images.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for the old gateway workload to terminate after an upgrade or rollback. It keeps running until its
/// replacements are ready.
const GATEWAY_REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(180);
/// The gateway workload of `west`, and its number of pods.
const LEGACY_GATEWAY: (&str, usize) = ("statefulset.apps/sealane-gateway", 1);
const GATEWAYS: (&str, usize) = ("deployment.apps/sealane-gateway", 2);

#[test]
fn no_request_fails_while_sealane_is_upgraded_and_rolled_back() {
    upgrade_and_roll_back(
        "no_request_fails_while_sealane_is_upgraded_and_rolled_back",
        ReleaseChoice::Latest,
    );
}

mod older_releases {
    use super::{ReleaseChoice, upgrade_and_roll_back};

    #[test]
    fn no_request_fails_in_an_upgrade_from_the_first_release() {
        upgrade_and_roll_back("no_request_fails_in_an_upgrade_from_the_first_release", ReleaseChoice::First);
    }

    #[test]
    fn no_request_fails_in_an_upgrade_from_the_second_release() {
        upgrade_and_roll_back(
            "no_request_fails_in_an_upgrade_from_the_second_release",
            ReleaseChoice::Second,
        );
    }

    #[test]
    fn no_request_fails_in_an_upgrade_from_the_third_release() {
        upgrade_and_roll_back("no_request_fails_in_an_upgrade_from_the_third_release", ReleaseChoice::Third);
    }
}

fn upgrade_and_roll_back(name: &str, release: ReleaseChoice) {
    if let Some(reason) = previous_release::missing(release) {
        return skip(name, &reason);
    }
    in_clusters(name, async |env_dir| {
        let versions = tokio::task::spawn_blocking(move || UpgradeVersions::make(release)).await??;
        let (now, previous) = (&versions.current, &versions.previous);
        let environment = &Environment::up_with(env_dir, &two_flat_clusters(), previous).await?;
        tokio::try_join!(
            deploy_workloads(environment, now),
            wait_for_released_gateways(environment, release)
        )?;
        let mut traffic = ClientTraffic::begin(environment).await?;
        let mut recordings = [
            ChangeRecorder::begin(environment, "east").await?,
            ChangeRecorder::begin(environment, "west").await?,
        ];

        environment.upgrade(now).await?;
        traffic.check_progress("after the upgrade").await?;
        scale(environment, 3).await?;
        wait_for_version(environment, now.version(), GATEWAYS).await?;
        traffic.check_progress("after a pod more").await?;

        environment.roll_back().await?;
        traffic.check_progress("after the rollback").await?;
        scale(environment, 2).await?;
        let gateways = if release == ReleaseChoice::First { LEGACY_GATEWAY } else { GATEWAYS };
        wait_for_version(environment, previous.version(), gateways).await?;
        wait_for_released_gateways(environment, release).await?;
        traffic.check_progress("after a pod less").await?;

        for recording in &mut recordings {
            let changes = recording.changes().await?;
            let removals: Vec<_> = changes.iter().filter(|change| change.is_removal()).collect();
            ensure!(removals.is_empty(), "something was taken away: {removals:#?}");
            ensure!(!changes.is_empty(), "the pods that came and went are changes");
        }
        traffic.wait_for_responses(MIN_REQUESTS, PROPAGATION_TIMEOUT).await?;
        traffic.check_progress("at the end").await?;
        // A DNS query needs a retry if kube-proxy deletes its conntrack entry later than the agent lingers: a wall-clock limit.
        ensure!(
            traffic.retries() == 0 || !benchmark::is_enabled(),
            "something needed a second attempt: {}",
            traffic.failure_log().await?
        );
        check_failures_are_detected(environment, &traffic, &mut recordings).await
    });
}

/// The versions to upgrade from and to, packaged as users get them.
struct UpgradeVersions {
    previous: Product,
    current: Product,
    _packages: TempDir,
}

impl UpgradeVersions {
    fn make(release: ReleaseChoice) -> Result<Self> {
        let folder = TempDir::new()?;
        let PreviousRelease { version, binary, charts } = previous_release::find(release)?;
        let previous = product(&binary, &charts, folder.path(), &version)?;
        let current = sealane_tests::binary::path()?;
        let current = product(&current, &root().join("charts"), folder.path(), env!("CARGO_PKG_VERSION"))?;
        Ok(UpgradeVersions { previous, current, _packages: folder })
    }
}

/// The installation under test: three servers, two agents in each cluster, and gateways in `west`.
fn product(binary: &Path, charts: &Path, folder: &Path, version: &str) -> Result<Product> {
    let values = folder.join("agents.json");
    std::fs::write(&values, json!({"agent": {"replicas": 2}}).to_string())?;
    Ok(Product {
        binary: binary.to_owned(),
        has_proxy_binary: true,
        servers: 3,
        gateways: &["west"],
        values: vec![("sealane-cluster".to_owned(), values)],
        packages: Some(ChartPackages::make(charts, folder, version)?),
    })
}

/// Waits until the released version's gateways are ready. The first release's gateway needs a token, after an install and
/// after a rollback.
async fn wait_for_released_gateways(environment: &Environment, release: ReleaseChoice) -> Result<()> {
    if release != ReleaseChoice::First {
        return environment.rolled_out("west", GATEWAYS.0).await;
    }
    let exec = ["exec", "sealane-agent-0", "--namespace", NAMESPACE, "--", "/sealane", "agent"];
    let make = ["workload-token", "--dir", "/var/lib/sealane", "--gateway", "--out", "-"];
    let token = environment.kubectl("west", &[&exec[..], &make[..]].concat()).await?;
    let used = ["delete", "secret/sealane-gateway-token", "--namespace", NAMESPACE, "--ignore-not-found"];
    environment.kubectl("west", &used).await?;
    environment.secret("west", "sealane-gateway-token", &token).await?;
    // Delete the gateway's pod, or it would see the new token Secret only after a minute.
    let pod = ["delete", "pod/sealane-gateway-0", "--namespace", NAMESPACE, "--grace-period=1"];
    environment.kubectl("west", &pod).await?;
    environment.rolled_out("west", LEGACY_GATEWAY.0).await
}

/// Loads this build's image, and deploys and exports the application.
async fn deploy_workloads(environment: &Environment, now: &Product) -> Result<()> {
    environment.load(&now.image().await?).await?;
    load_application_image(environment).await?;
    for cluster in ["east", "west"] {
        environment.create_namespace(cluster, "shop").await?;
    }
    environment.apply("east", &application().to_string()).await?;
    wait_for_endpoints(environment, 2).await
}

/// Loads the application image on every node.
pub(crate) async fn load_application_image(environment: &Environment) -> Result<()> {
    let pack = || program_image(Path::new(env!("CARGO_BIN_EXE_traffic")), IMAGE);
    environment.load(&tokio::task::spawn_blocking(pack).await??).await.map(drop)
}

fn application() -> Value {
    let labels = json!({"app": "echo"});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "echo", "namespace": "shop"},
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {
                // The terminating pod keeps serving for this grace period, because its clients learn of the termination
                // later than it does.
                "terminationGracePeriodSeconds": 25,
                "containers": [{
                    "name": "echo", "image": IMAGE, "imagePullPolicy": "IfNotPresent", "resources": cpu_request(),
                    "args": ["serve", "--listen=[::]:8080", "--text=here is east"],
                    "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
                }],
            },
        }},
    });
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "echo", "namespace": "shop"},
        "spec": {"selector": labels, "ports": [{"port": 80, "targetPort": 8080}]},
    });
    json!({"apiVersion": "v1", "kind": "List", "items": [deployment, service, export("echo")]})
}

/// Scales the application in `east`, and waits until `west` sees it.
async fn scale(environment: &Environment, pods: usize) -> Result<()> {
    let replicas = format!("--replicas={pods}");
    environment.kubectl("east", &["scale", "--namespace=shop", "deployment/echo", &replicas]).await?;
    wait_for_endpoints(environment, pods).await
}

/// Waits until the EndpointSlices of `west` have this many endpoints from `east`.
async fn wait_for_endpoints(environment: &Environment, pods: usize) -> Result<()> {
    until_true(&format!("west has {pods} endpoints"), PROPAGATION_TIMEOUT, async || {
        let labels = "multicluster.kubernetes.io/service-name=echo";
        let addresses = environment.namespace("west", "shop").endpoint_fields(labels, "/addresses/0").await?;
        ensure!(addresses.len() == pods, "it has {addresses:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

/// Waits until every Sealane pod runs this version, and `west` has only these gateways.
async fn wait_for_version(environment: &Environment, version: &str, gateways: (&str, usize)) -> Result<()> {
    until_true(&format!("all is of {version}"), GATEWAY_REPLACEMENT_TIMEOUT, async || {
        for (cluster, pods) in [("east", 5), ("west", 2 + gateways.1)] {
            let images = environment
                .namespace(cluster, NAMESPACE)
                .fields(ObjectKind::Pod, "", "/spec/containers/0/image")
                .await?;
            let expected = vec![format!("sealane:{version}"); pods];
            ensure!(images == expected, "{cluster} runs {images:?}, not {expected:?}");
        }
        let named = "--field-selector=metadata.name=sealane-gateway";
        let args =
            ["get", "deployments.apps,statefulsets.apps", "--namespace", NAMESPACE, named, "--output=name"];
        let found = environment.kubectl("west", &args).await?;
        ensure!(found.trim() == gateways.0, "the gateways of west are {found:?}, not {}", gateways.0);
        Ok(true)
    })
    .await
    .map(drop)
}

/// The client pods, and their request counts at the last check.
struct ClientTraffic<'a> {
    environment: &'a Environment,
    seen: [RequestCounts; 2],
}

impl<'a> ClientTraffic<'a> {
    async fn begin(environment: &'a Environment) -> Result<Self> {
        let dns = ["get", "service/sealane-dns", "--namespace", NAMESPACE];
        let dns = [&dns[..], &["--output=jsonpath={.spec.clusterIP}"]].concat();
        let server = format!("--server={}:53", environment.kubectl("west", &dns).await?);
        let (target, name) = (format!("--target={NAME}:80"), format!("--name={NAME}"));
        let caller = client(CLIENTS[0], &["call", &target, "--expected=here is east", "--every-ms=20"]);
        let resolver = client(CLIENTS[1], &["resolve", &server, &name, "--every-ms=20"]);
        let clients = json!({"apiVersion": "v1", "kind": "List", "items": [caller, resolver]});
        environment.apply("west", &clients.to_string()).await?;
        let mut traffic = ClientTraffic { environment, seen: [RequestCounts::default(); 2] };
        traffic.wait_for_responses(100, POD_START_TIMEOUT).await?;
        traffic.check_progress("at the beginning").await?;
        Ok(traffic)
    }

    async fn wait_for_responses(&self, minimum: u64, timeout: Duration) -> Result<()> {
        until_true(&format!("each client has {minimum} responses"), timeout, async || {
            Ok(self.counts().await?.iter().all(|count| count.answered >= minimum))
        })
        .await?;
        Ok(())
    }

    /// Checks that no request has failed, and that more succeeded since the last check.
    async fn check_progress(&mut self, when: &str) -> Result<()> {
        until_true(&format!("more is answered {when}"), PROPAGATION_TIMEOUT, async || {
            let counts = self.counts().await?;
            Ok(counts.iter().zip(&self.seen).all(|(now, then)| now.answered >= then.answered + 100))
        })
        .await?;
        self.seen = self.counts().await?;
        eprintln!("{when}: {:?}", self.seen);
        let lost = self.failure_log().await?;
        ensure!(self.seen.iter().all(|count| count.failed == 0), "{when}: {:?}\n{lost}", self.seen);
        eprint!("{lost}");
        Ok(())
    }

    /// The number of DNS queries that needed a retry, as of the last check.
    fn retries(&self) -> u64 {
        self.seen.iter().map(|count| count.again).sum()
    }

    /// The timestamped log lines of failed requests and failed first attempts.
    async fn failure_log(&self) -> Result<String> {
        let mut text = String::new();
        for client in CLIENTS {
            let log = self.log(client, "timestamps=true").await?;
            text.extend(failures(&log).iter().map(|line| format!("{client}: {line}\n")));
        }
        Ok(text)
    }

    async fn counts(&self) -> Result<[RequestCounts; 2]> {
        let count = async |client: &str| RequestCounts::last_of(&self.log(client, "tailLines=300").await?);
        Ok([count(CLIENTS[0]).await?, count(CLIENTS[1]).await?])
    }

    /// Reads a client pod's log. Fails if the client has restarted, because it would have lost its request counts.
    async fn log(&self, client: &str, options: &str) -> Result<String> {
        let shop = self.environment.namespace("west", "shop");
        let restarts =
            shop.field(ObjectKind::Pod, client, "/status/containerStatuses/0/restartCount").await?;
        ensure!(restarts == "0", "{client} was restarted: {restarts}");
        shop.log(client, client, options).await
    }
}

/// A pod that sends requests or DNS queries in a loop.
pub(crate) fn client(name: &str, args: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            // The pod's DNS resolver makes one attempt, with a timeout longer than the client's request timeout.
            "dnsConfig": {"options": [{"name": "attempts", "value": "1"}, {"name": "timeout", "value": "10"}]},
            "containers": [{"name": name, "image": IMAGE, "imagePullPolicy": "IfNotPresent", "args": args, "resources": cpu_request()}],
        },
    })
}

/// Control: the clients do count failures, and the recorders do record deletions.
async fn check_failures_are_detected(
    environment: &Environment,
    traffic: &ClientTraffic<'_>,
    recordings: &mut [ChangeRecorder<'_>],
) -> Result<()> {
    environment.kubectl("east", &["delete", "serviceexport/echo", "--namespace=shop"]).await?;
    until_true("requests fail without the export", PROPAGATION_TIMEOUT, async || {
        Ok(traffic.counts().await?.iter().all(|count| count.failed > 0))
    })
    .await?;
    for recording in recordings {
        recording.wait_for_change("the import's end", crate::history::WatchChange::is_removal).await?;
    }
    Ok(())
}
