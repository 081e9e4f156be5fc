//! Three clusters in separate networks. Each has a meshed caller, and one pod that serves all its exports.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::http::{self, Greeting};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, TrafficGenerator, inspect,
    manifests, wait,
};
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::fixtures::http_mesh::{server_pod, start_caller};
use sealane_lab::tiered_app::{HttpTier, serve_database};
use serde_json::Value;
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// The only path that `cart` serves. Callers ask for `/`, so they get 404 without a route.
pub(super) const CART_PATH: &str = "/v2/items";
/// After this many equal outcomes in a row, no other cluster gets a share of the calls.
pub(super) const CONSECUTIVE_CALLS: usize = 20;

const POD: &str = "app-1";
const HTTP_PORT: u16 = 8080;
const CART_PORT: u16 = 8081;
const DATABASE_PORT: u16 = 5432;

/// Each service with its pod's port and its exporters. West exports first, so it owns them all.
const SERVICES: [(&str, u16, &[&str]); 5] = [
    ("stock", HTTP_PORT, &["east", "north", "west"]),
    ("orders", HTTP_PORT, &["north", "west"]),
    ("search", HTTP_PORT, &["west"]),
    ("cart", CART_PORT, &["north", "west"]),
    ("db", DATABASE_PORT, &["east", "west"]),
];

pub(super) struct ThreeClusters {
    pub(super) east: LabCluster,
    pub(super) west: LabCluster,
    /// Its identity grant has only the namespace `shop`.
    pub(super) north: LabCluster,
    pub(super) federation: LocalFederation,
    pub(super) lab: LocalLab,
    _applications: [JoinSet<Result<()>>; 3],
}

impl ThreeClusters {
    pub(super) async fn start(lab: &LocalLab) -> Result<Self> {
        let federation = LocalFederation::of(lab, 1).await?;
        let start = async |spec| {
            let mut cluster = LabCluster::enrol(&federation, lab, spec).await?;
            let applications = start_pods(lab, &mut cluster).await?;
            anyhow::Ok((cluster, applications))
        };
        let grants = vec!["--identities=shop".to_owned()];
        let ((east, of_east), (west, of_west), (north, of_north)) = tokio::try_join!(
            start(LabClusterSpec::new("east", 1)),
            start(LabClusterSpec::new("west", 3)),
            start(LabClusterSpec { grants, ..LabClusterSpec::new("north", 5) }),
        )?;
        export_services(&west)?;
        for (service, ..) in SERVICES {
            wait_for_candidates(&east, service, &["west"]).await?;
        }
        export_services(&east)?;
        export_services(&north)?;
        for cluster in [&east, &west, &north] {
            for (service, _, exporters) in SERVICES {
                wait_for_candidates(cluster, service, exporters).await?;
            }
            wait_until_served_by(cluster, "stock", cluster.name()).await?;
        }
        let _applications = [of_east, of_west, of_north];
        Ok(ThreeClusters { east, west, north, federation, lab: lab.clone(), _applications })
    }

    /// Runs a command line that must succeed.
    pub(super) async fn sealane(&self, line: &str) -> Result<String> {
        self.federation.sealane(&Vec::from_iter(line.split(' '))).await
    }

    pub(super) async fn json(&self, line: &str) -> Result<Value> {
        let output = self.sealane(&format!("{line} -o json")).await?;
        serde_json::from_str(&output).with_context(|| format!("`{line}` printed {output}"))
    }

    /// A cluster's row in `sealane clusters`.
    pub(super) async fn member(&self, name: &str) -> Result<Value> {
        let output = self.json("clusters --consistent").await?;
        let mut rows = output["clusters"].as_array().into_iter().flatten();
        rows.find(|row| row["name"] == name).cloned().with_context(|| format!("no {name} in {output}"))
    }

    /// The problems in `sealane status` that mention a text in any field.
    pub(super) async fn problems_with(&self, text: &str) -> Result<Vec<Value>> {
        let status = self.json("status").await?;
        let problems = status["problems"].as_array().with_context(|| format!("no problems in {status}"))?;
        Ok(problems.iter().filter(|problem| problem.to_string().contains(text)).cloned().collect())
    }

    pub(super) async fn wait_for_problem(&self, text: &str) -> Result<()> {
        let is_reported = async || Ok(!self.problems_with(text).await?.is_empty());
        wait::until_true(&format!("a problem mentions `{text}`"), WAIT_TIMEOUT, is_reported).await.map(drop)
    }
}

/// Starts the caller and the serving pod. The applications run in this process.
async fn start_pods(lab: &LocalLab, cluster: &mut LabCluster) -> Result<JoinSet<Result<()>>> {
    let (pod, mut applications) = (server_pod(lab, cluster, "app", 1), JoinSet::new());
    let name = format!("{}/app", cluster.name());
    for (port, path) in [(HTTP_PORT, "/"), (CART_PORT, CART_PATH)] {
        let tier = HttpTier { name: name.clone(), path: path.to_owned(), next: None };
        applications.spawn(tier.serve(TcpListener::bind((pod.address, port)).await?));
    }
    let listener = TcpListener::bind((pod.address, DATABASE_PORT)).await?;
    applications.spawn(serve_database(cluster.name().to_owned(), listener));
    cluster.start_pod(pod).await?;
    start_caller(lab, cluster, &SERVICES.map(|(service, ..)| service)).await?;
    Ok(applications)
}

fn export_services(cluster: &LabCluster) -> Result<()> {
    let address = cluster.pod(POD)?.spec.address;
    for (service, port, _) in SERVICES.iter().filter(|(.., exporters)| exporters.contains(&cluster.name())) {
        let slice = manifests::slice(cluster.name(), "shop", service, POD, address, *port);
        let objects = [manifests::service("shop", service, 80), slice].join("---\n");
        let port_name = if *port == DATABASE_PORT { "name: sql" } else { "name: http" };
        cluster.apply(service, &objects.replace("name: http", port_name))?;
        cluster.export("shop", service)?;
    }
    Ok(())
}

/// Replaces an export by one with this annotation, given as `KEY: VALUE`.
pub(super) fn annotate_export(cluster: &LabCluster, service: &str, annotation: &str) -> Result<()> {
    let export = format!("{}  annotations: {{{annotation}}}\n", manifests::export("shop", service));
    cluster.apply(&format!("shop.{service}.export"), &export)
}

/// Starts one more calling pod, with a ServiceAccount of its own name. Returns its address for `shop/SERVICE`.
pub(super) async fn start_other_caller(
    lab: &LocalLab,
    cluster: &mut LabCluster,
    (namespace, name): (&str, &str),
    service: &str,
) -> Result<SocketAddr> {
    let address = lab.address(cluster.spec().block, 120 + u8::try_from(cluster.pods.len())?);
    let pod = LocalPodSpec::client(name, name, address, 15_008).calling(service, 80, 18_001);
    cluster.apply(&format!("{namespace}.namespace"), &manifests::namespace(namespace))?;
    cluster.start_pod(LocalPodSpec { namespace: namespace.to_owned(), ..pod }).await?;
    let (pod, key) = (cluster.pod(name)?, format!("shop/{service}"));
    let has_import = async || Ok(!inspect::config(pod.admin).await?.clusters(&key).is_empty());
    wait::until_true(&format!("{name} has {key}"), WAIT_TIMEOUT, has_import).await?;
    pod.calls(&format!("{key}:80"))
}

/// The address at which a cluster's caller calls a service.
pub(super) fn address(from: &LabCluster, service: &str) -> Result<SocketAddr> {
    from.pod("caller")?.calls(&format!("shop/{service}:80"))
}

/// Waits until a cluster's caller has candidates of a service in exactly these clusters, given in alphabetical order.
pub(super) async fn wait_for_candidates(from: &LabCluster, service: &str, expected: &[&str]) -> Result<()> {
    wait::until_ok(&format!("{} has {service} in {expected:?}", from.name()), WAIT_TIMEOUT, async || {
        let clusters = inspect::config(from.pod("caller")?.admin).await?.clusters(&format!("shop/{service}"));
        ensure!(clusters.iter().eq(expected), "it has {clusters:?}");
        Ok(())
    })
    .await
}

/// Waits until one cluster serves all requests of a cluster's caller to a service.
pub(super) async fn wait_until_served_by(from: &LabCluster, service: &str, cluster: &str) -> Result<()> {
    wait::until_ok(&format!("{cluster} serves {service} for {}", from.name()), WAIT_TIMEOUT, async || {
        for _ in 0..CONSECUTIVE_CALLS {
            let greeting: Greeting = http::get(address(from, service)?, "/").await?.json()?;
            ensure!(greeting.cluster == cluster, "{} responded", greeting.name);
        }
        Ok(())
    })
    .await
}

/// Stops a load, of which no request may have failed. With `only`, that cluster must have served them all.
pub(super) async fn check_load(load: TrafficGenerator, only: Option<&str>) -> Result<()> {
    let tally = load.stop_when_conclusive().await;
    let has_stayed = only.is_none_or(|cluster| tally.answered_by(cluster) == tally.answered());
    ensure!(tally.failed == 0 && has_stayed, "expected no failure, and responses of {only:?}: {tally:?}");
    Ok(())
}
