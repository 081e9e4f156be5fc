//! Sealane is upgraded from the packaged charts and the image of the former version to those of this build, and taken
//! back, while pods of one cluster call a Service of the other and ask Sealane's DNS for it: no request fails. The gateway of
//! `west` is a StatefulSet in the first release, and a Deployment in later ones.
//!
//! Agents that go answer until nobody asks them any more, so that not one datagram is lost.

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

/// The image of the applications.
pub(crate) const IMAGE: &str = "docker.io/library/traffic:test";
const NAME: &str = "echo.shop.svc.clusterset.local.";
/// The pods of `west` that ask, fifty times a second each.
const CLIENTS: [&str; 2] = ["caller", "resolver"];
/// How many requests of each there are at least, whatever else the machine has to do.
const REQUESTS: u64 = 2000;
/// How long a change may take while pods are replaced and their images are new.
const CHANGE: Duration = Duration::from_secs(60);
/// How long it may take until the gateway of the other version has gone, which waits for its successors.
const SUCCESSION: Duration = Duration::from_secs(180);
/// The gateways of `west`, and how many pods they are.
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

/// What is upgraded from, and to; in packages, as people get it.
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

/// Waits until the released version's gateways are ready. That of the first release needs a token, after an install and after a
/// rollback.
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
    // Its pod would hear of the Secret only after a minute.
    let pod = ["delete", "pod/sealane-gateway-0", "--namespace", NAMESPACE, "--grace-period=1"];
    environment.kubectl("west", &pod).await?;
    environment.rolled_out("west", FORMER_GATEWAY.0).await
}

/// The image of this build, and the application with its export.
async fn furnish(environment: &Environment, now: &Product) -> Result<()> {
    environment.load(now.image().await?.path()).await?;
    applications(environment).await?;
    for cluster in ["east", "west"] {
        environment.kubectl(cluster, &["create", "namespace", "shop"]).await?;
    }
    environment.apply("east", &application().to_string()).await?;
    imported(environment, 2).await
}

/// Gives every node the image of the applications.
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
                // It answers until then: its clients hear later than itself that it goes.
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

/// Another number of pods in `east`, and `west` knows it.
async fn scale(environment: &Environment, pods: usize) -> Result<()> {
    let replicas = format!("--replicas={pods}");
    environment.kubectl("east", &["scale", "--namespace=shop", "deployment/echo", &replicas]).await?;
    imported(environment, pods).await
}

/// As many endpoints of `east` are in the slices of `west`.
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

/// Every pod of Sealane is of this version, and `west` has these gateways alone, as soon as the others have gone.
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

/// The clients, and how far they were when somebody looked.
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

    /// Nothing failed until now, and more was answered since somebody looked last.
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

    /// How many questions had a second attempt, when somebody looked last.
    fn again(&self) -> u64 {
        self.seen.iter().map(|count| count.again).sum()
    }

    /// What failed, or did at the first attempt, and when.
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

    /// What a client printed; one that was restarted would have forgotten what it counted.
    async fn log(&self, client: &str, how: &[&str]) -> Result<String> {
        let restarts = "--output=jsonpath={.status.containerStatuses[0].restartCount}";
        let restarts =
            self.environment.kubectl("west", &["get", "pod", client, "--namespace=shop", restarts]).await?;
        ensure!(restarts == "0", "{client} was restarted: {restarts}");
        self.environment.kubectl("west", &[&["logs", "--namespace=shop", client], how].concat()).await
    }
}

/// A pod that calls, or asks, again and again.
pub(crate) fn client(name: &str, args: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            // The name has one attempt, whose limit is longer than the client's own.
            "dnsConfig": {"options": [{"name": "attempts", "value": "1"}, {"name": "timeout", "value": "10"}]},
            "containers": [{"name": name, "image": IMAGE, "imagePullPolicy": "IfNotPresent", "args": args}],
        },
    })
}

/// What counted no failure does count them, and what recorded nothing that was taken away does record it.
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
