//! Upgrades Sealane from the previous version's packaged charts and image to this build, and rolls it back. Meanwhile pods
//! of one cluster call a Service of the other and resolve it through Sealane's DNS, and no request may fail. The gateway of
//! `west` is a StatefulSet in the first release, and a Deployment in later ones.
//!
//! Terminating agents answer DNS queries until no more arrive, so no datagram is lost.

use crate::clusters::POD;
use crate::recording::Recording;
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::packages::Packages;
use sealane_tests::charts::{NAMESPACE, root};
use sealane_tests::clusters::{Environment, Product, export, in_clusters_alone, two};
use sealane_tests::former::{self, Former, Release};
use sealane_tests::oci::product::program;
use sealane_tests::traffic::{Count, failures};
use sealane_tests::{binary, skip};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tempfile::{NamedTempFile, TempDir};

/// The image of the test applications.
pub(crate) const IMAGE: &str = "docker.io/library/traffic:test";
const NAME: &str = "echo.shop.svc.clusterset.local.";
/// The client pods in `west`. Each sends fifty requests a second.
const CLIENTS: [&str; 2] = ["caller", "resolver"];
/// The minimum number of requests per client, however busy the machine is.
const REQUESTS: u64 = 2000;
/// How long a change may take to propagate while pods are replaced with new images.
const CHANGE: Duration = Duration::from_secs(60);
/// How long the other version's gateway may take to terminate. It waits for its replacements.
const SUCCESSION: Duration = Duration::from_secs(180);
/// The gateway workload of `west`, and its number of pods.
const FORMER_GATEWAY: (&str, usize) = ("statefulset.apps/sealane-gateway", 1);
const GATEWAYS: (&str, usize) = ("deployment.apps/sealane-gateway", 2);

#[test]
fn no_request_fails_while_sealane_is_upgraded_and_rolled_back() {
    upgrade_and_roll_back("no_request_fails_while_sealane_is_upgraded_and_rolled_back", Release::Latest);
}

#[test]
fn no_request_fails_in_an_upgrade_from_the_first_release() {
    upgrade_and_roll_back("no_request_fails_in_an_upgrade_from_the_first_release", Release::First);
}

fn upgrade_and_roll_back(name: &str, release: Release) {
    if let Some(reason) = former::missing(release) {
        return skip(name, &reason);
    }
    in_clusters_alone(name, async |place| {
        let versions = tokio::task::spawn_blocking(move || Versions::make(release)).await??;
        let (now, former) = (&versions.now, &versions.former);
        let environment = &Environment::up_with(place, &two(), former).await?;
        tokio::try_join!(furnish(environment, now), admit_former_gateway(environment, release))?;
        let mut traffic = Traffic::begin(environment).await?;
        let mut recordings =
            [Recording::begin(environment, "east").await?, Recording::begin(environment, "west").await?];

        environment.upgrade(now).await?;
        traffic.goes_on("after the upgrade").await?;
        scale(environment, 3).await?;
        runs(environment, now.version(), GATEWAYS).await?;
        traffic.goes_on("after a pod more").await?;

        environment.roll_back().await?;
        traffic.goes_on("after the rollback").await?;
        scale(environment, 2).await?;
        let gateways = if release == Release::First { FORMER_GATEWAY } else { GATEWAYS };
        runs(environment, former.version(), gateways).await?;
        admit_former_gateway(environment, release).await?;
        traffic.goes_on("after a pod less").await?;

        for recording in &mut recordings {
            let changes = recording.changes()?;
            let taken: Vec<_> = changes.iter().filter(|change| change.takes_away()).collect();
            ensure!(taken.is_empty(), "something was taken away: {taken:#?}");
            ensure!(!changes.is_empty(), "the pods that came and went are changes");
        }
        for count in traffic.counts().await? {
            ensure!(count.failed == 0 && count.answered >= REQUESTS, "{count:?}");
        }
        ensure!(traffic.again() == 0, "something needed a second attempt: {}", traffic.lost().await?);
        can_fail(environment, &traffic, &mut recordings).await
    });
}

/// The versions to upgrade from and to, packaged as users get them.
struct Versions {
    former: Product,
    now: Product,
    _packages: TempDir,
}

impl Versions {
    fn make(release: Release) -> Result<Self> {
        let folder = TempDir::new()?;
        let Former { version, binary, charts } = former::find(release)?;
        let former = product(&binary, &charts, folder.path(), &version)?;
        let now = sealane_tests::binary::path()?;
        let now = product(&now, &root().join("charts"), folder.path(), env!("CARGO_PKG_VERSION"))?;
        Ok(Versions { former, now, _packages: folder })
    }
}

/// Three servers, two agents in each cluster, and gateways in `west`.
fn product(binary: &Path, charts: &Path, folder: &Path, version: &str) -> Result<Product> {
    let values = folder.join("agents.json");
    std::fs::write(&values, json!({"agent": {"replicas": 2}}).to_string())?;
    Ok(Product {
        binary: binary.to_owned(),
        servers: 3,
        gateways: &["west"],
        values: vec![("sealane-cluster".to_owned(), values)],
        packages: Some(Packages::make(charts, folder, version)?),
    })
}

/// Waits until the released version's gateways are ready. The first release's gateway needs a token, after an install and
/// after a rollback.
async fn admit_former_gateway(environment: &Environment, release: Release) -> Result<()> {
    if release != Release::First {
        return environment.rolled_out("west", GATEWAYS.0).await;
    }
    let exec = ["exec", "sealane-agent-0", "--namespace", NAMESPACE, "--", "/sealane", "agent"];
    let make = ["workload-token", "--dir", "/var/lib/sealane", "--gateway", "--out", "-"];
    let token = environment.kubectl("west", &[&exec[..], &make[..]].concat()).await?;
    let used = ["delete", "secret/sealane-gateway-token", "--namespace", NAMESPACE, "--ignore-not-found"];
    environment.kubectl("west", &used).await?;
    environment.secret("west", "sealane-gateway-token", &token).await?;
    // Otherwise its pod would see the Secret only after a minute.
    let pod = ["delete", "pod/sealane-gateway-0", "--namespace", NAMESPACE, "--grace-period=1"];
    environment.kubectl("west", &pod).await?;
    environment.rolled_out("west", FORMER_GATEWAY.0).await
}

/// Loads this build's image, and deploys and exports the application.
async fn furnish(environment: &Environment, now: &Product) -> Result<()> {
    environment.load(now.image().await?.path()).await?;
    applications(environment).await?;
    for cluster in ["east", "west"] {
        environment.kubectl(cluster, &["create", "namespace", "shop"]).await?;
    }
    environment.apply("east", &application().to_string()).await?;
    imported(environment, 2).await
}

/// Loads the application image on every node.
pub(crate) async fn applications(environment: &Environment) -> Result<()> {
    let (archive, folder) = (NamedTempFile::new()?, TempDir::new()?);
    let traffic = binary::stripped(Path::new(env!("CARGO_BIN_EXE_traffic")), folder.path());
    program("traffic", &traffic, vec![IMAGE.to_owned()])?.write(archive.path())?;
    environment.load(archive.path()).await.map(drop)
}

fn application() -> Value {
    let labels = json!({"app": "echo"});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "echo", "namespace": "shop"},
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {
                // The pod keeps serving for this long, because its clients learn of the termination later than it does.
                "terminationGracePeriodSeconds": 25,
                "containers": [{
                    "name": "echo", "image": IMAGE, "imagePullPolicy": "IfNotPresent",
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
    imported(environment, pods).await
}

/// Waits until the EndpointSlices of `west` have this many endpoints from `east`.
async fn imported(environment: &Environment, pods: usize) -> Result<()> {
    until_true(&format!("west has {pods} endpoints"), CHANGE, async || {
        let words = [
            "get",
            "endpointslices",
            "--namespace=shop",
            "--selector=multicluster.kubernetes.io/service-name=echo",
            "--output=jsonpath={.items[*].endpoints[*].addresses[0]}",
        ];
        let addresses = environment.kubectl("west", &words).await?;
        ensure!(addresses.split_whitespace().count() == pods, "it has {addresses:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

/// Waits until every Sealane pod runs this version, and `west` has only these gateways.
async fn runs(environment: &Environment, version: &str, gateways: (&str, usize)) -> Result<()> {
    until_true(&format!("all is of {version}"), SUCCESSION, async || {
        let named = "--field-selector=metadata.name=sealane-gateway";
        let words =
            ["get", "deployments.apps,statefulsets.apps", "--namespace", NAMESPACE, named, "--output=name"];
        let found = environment.kubectl("west", &words).await?;
        ensure!(found.trim() == gateways.0, "the gateways of west are {found:?}, not {}", gateways.0);
        for (cluster, pods) in [("east", 5), ("west", 2 + gateways.1)] {
            let images = "--output=jsonpath={.items[*].spec.containers[0].image}";
            let said =
                environment.kubectl(cluster, &["get", "pods", "--namespace", NAMESPACE, images]).await?;
            let expected = vec![format!("sealane:{version}"); pods];
            ensure!(said.split_whitespace().eq(&expected), "{cluster} runs {said}, not {expected:?}");
        }
        Ok(true)
    })
    .await
    .map(drop)
}

/// The client pods, and their counts at the last check.
struct Traffic<'a> {
    environment: &'a Environment,
    seen: [Count; 2],
}

impl<'a> Traffic<'a> {
    async fn begin(environment: &'a Environment) -> Result<Self> {
        let dns = ["get", "service/sealane-dns", "--namespace", NAMESPACE];
        let dns = [&dns[..], &["--output=jsonpath={.spec.clusterIP}"]].concat();
        let server = format!("--server={}:53", environment.kubectl("west", &dns).await?);
        let (target, name) = (format!("--target={NAME}:80"), format!("--name={NAME}"));
        let caller = client(CLIENTS[0], &["call", &target, "--expected=here is east", "--every-ms=20"]);
        let resolver = client(CLIENTS[1], &["resolve", &server, &name, "--every-ms=20"]);
        let clients = json!({"apiVersion": "v1", "kind": "List", "items": [caller, resolver]});
        environment.apply("west", &clients.to_string()).await?;
        let mut traffic = Traffic { environment, seen: [Count::default(); 2] };
        until_true("there is traffic", POD, async || {
            Ok(traffic.counts().await?.iter().all(|count| count.answered > 100))
        })
        .await?;
        traffic.goes_on("at the beginning").await?;
        Ok(traffic)
    }

    /// Checks that no request has failed, and that more succeeded since the last check.
    async fn goes_on(&mut self, when: &str) -> Result<()> {
        until_true(&format!("more is answered {when}"), CHANGE, async || {
            let counts = self.counts().await?;
            Ok(counts.iter().zip(&self.seen).all(|(now, then)| now.answered >= then.answered + 100))
        })
        .await?;
        self.seen = self.counts().await?;
        eprintln!("{when}: {:?}", self.seen);
        let lost = self.lost().await?;
        ensure!(self.seen.iter().all(|count| count.failed == 0), "{when}: {:?}\n{lost}", self.seen);
        eprint!("{lost}");
        Ok(())
    }

    /// The number of DNS queries that needed a retry, as of the last check.
    fn again(&self) -> u64 {
        self.seen.iter().map(|count| count.again).sum()
    }

    /// The timestamped log lines of failed requests and failed first attempts.
    async fn lost(&self) -> Result<String> {
        let mut text = String::new();
        for client in CLIENTS {
            let log = self.log(client, &["--timestamps"]).await?;
            text.extend(failures(&log).iter().map(|line| format!("{client}: {line}\n")));
        }
        Ok(text)
    }

    async fn counts(&self) -> Result<[Count; 2]> {
        let count = async |client: &str| Count::last_of(&self.log(client, &["--tail=300"]).await?);
        Ok([count(CLIENTS[0]).await?, count(CLIENTS[1]).await?])
    }

    /// A client's log. A restarted client would have lost its counts.
    async fn log(&self, client: &str, how: &[&str]) -> Result<String> {
        let restarts = "--output=jsonpath={.status.containerStatuses[0].restartCount}";
        let restarts =
            self.environment.kubectl("west", &["get", "pod", client, "--namespace=shop", restarts]).await?;
        ensure!(restarts == "0", "{client} was restarted: {restarts}");
        self.environment.kubectl("west", &[&["logs", "--namespace=shop", client], how].concat()).await
    }
}

/// A pod that sends requests or DNS queries in a loop.
pub(crate) fn client(name: &str, args: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            // The resolver makes one attempt, with a timeout longer than the client's own.
            "dnsConfig": {"options": [{"name": "attempts", "value": "1"}, {"name": "timeout", "value": "10"}]},
            "containers": [{"name": name, "image": IMAGE, "imagePullPolicy": "IfNotPresent", "args": args}],
        },
    })
}

/// Control: the clients do count failures, and the recorders do record deletions.
async fn can_fail(
    environment: &Environment,
    traffic: &Traffic<'_>,
    recordings: &mut [Recording],
) -> Result<()> {
    environment.kubectl("east", &["delete", "serviceexport/echo", "--namespace=shop"]).await?;
    until_true("requests fail without the export", CHANGE, async || {
        Ok(traffic.counts().await?.iter().all(|count| count.failed > 0))
    })
    .await?;
    for recording in recordings {
        let taken = recording.changes()?.iter().any(crate::history::Change::takes_away);
        ensure!(taken, "the import's end is not recorded");
    }
    Ok(())
}
