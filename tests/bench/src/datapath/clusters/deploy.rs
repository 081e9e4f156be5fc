//! Deploys the benchmark's pods, and finds the addresses and processes of each target.

use super::congestion::CongestionOverride;
use super::objects::{
    self, APPLICATION_PORT, BARE_POD, DIRECT_NODE_PORT, ENVOY, EnvoyPods, GATEWAY, NAMESPACE, SERVICE_PORT,
    SIDECAR_POD, SidecarTemplate,
};
use crate::datapath::backend::BenchBackend;
use crate::datapath::hop::HopProcesses;
use crate::datapath::load::LoadTarget;
use crate::datapath::{Contender, identities};
use anyhow::{Context, Result, ensure};
use sealane_core::labels::PROXY_CONTAINER;
use sealane_demo::harness::wait::{until, until_true};
use sealane_tests::clusters::layout::Plan;
use sealane_tests::clusters::{Environment, Pod};
use sealane_tests::oci::product::program;
use sealane_tests::{binary, charts};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;

/// The timeout for pods to start or terminate and for chains to respond, generous for a busy machine.
const POD_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for sidecar injection to start working after an installation.
const INJECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The label selector of Sealane's gateway pods, and their container name.
const GATEWAY_SELECTOR: &str = "app.kubernetes.io/component=gateway";
const CONTAINER: &str = "gateway";

/// The client cluster and the server cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct BenchClusters<'a> {
    pub(super) environment: &'a Environment,
    pub(super) caller: &'a Plan,
    pub(super) called: &'a Plan,
}

/// The benchmark's deployed proxy chains (load targets), kept for the whole run.
#[derive(Debug)]
pub(super) struct BenchDeployment {
    /// The load target of each compared product, on two routes: between pods with a sidecar, and between pods without a
    /// proxy.
    pub(super) routes: [BTreeMap<Contender, LoadTarget>; 2],
    /// The number of gateways of each kind in the calling cluster and in the called cluster.
    pub(super) gateways: [usize; 2],
    /// The number of worker threads of each Envoy.
    pub(super) workers: usize,
    /// Sealane's gateways in the called cluster.
    pub(super) called_gateways: Vec<Pod>,
    _congestion: Vec<CongestionOverride>,
}

/// The benchmark's pods in one cluster.
#[derive(Debug)]
struct ClusterPods {
    bare: Pod,
    with_sidecar: Pod,
    envoy: Pod,
    /// Sealane's gateway pods.
    gateways: Vec<Pod>,
    /// The Envoy gateways.
    envoys: Vec<Pod>,
}

impl BenchClusters<'_> {
    /// Deletes the benchmark's objects from the clusters.
    pub(super) async fn clear(&self) -> Result<()> {
        let delete = ["delete", "namespace", NAMESPACE, "--ignore-not-found", "--timeout=50s"];
        for cluster in self.names() {
            until_true(&format!("{cluster} has no namespace {NAMESPACE}"), POD_TIMEOUT, async || {
                self.environment.kubectl(cluster, &delete).await.map(|_| true)
            })
            .await?;
        }
        Ok(())
    }

    /// Deploys everything and waits until every route works.
    pub(super) async fn deploy(&self, sealane: &Path, envoy: &Path) -> Result<BenchDeployment> {
        let [caller, called] = self.names();
        let (out, into) = (self.gateways(caller, sealane).await?, self.gateways(called, sealane).await?);
        self.load_envoy_image(envoy.to_owned()).await?;
        self.create_namespaces().await?;
        tokio::try_join!(
            self.apply_and_wait(caller, objects::callers()),
            self.apply_and_wait(called, objects::called())
        )?;
        let workers = std::thread::available_parallelism().map_or(1, usize::from).min(2);
        let envoy = EnvoyPods {
            injected: SidecarTemplate::of(self.pod(caller, SIDECAR_POD).await?.object())
                .context("a pod has no sidecar")?,
            gateway_requests: requests(&into),
            workers,
        };
        self.apply_and_wait(called, vec![envoy.called()]).await?;
        let (sided, bare) =
            (self.pod(called, ENVOY).await?.address()?, self.pod(called, BARE_POD).await?.address()?);
        let node = IpAddr::from(self.called.first().address());
        let (ingress, mut egress) =
            (envoy.ingress_gateways(into.len(), sided, bare), envoy.egress_gateways(out.len(), node));
        egress.push(envoy.caller(node));
        tokio::try_join!(self.apply_and_wait(called, ingress), self.apply_and_wait(caller, egress))?;

        let gateways = [out.len(), into.len()];
        let (client_pods, server_pods) =
            (self.find_pods(caller, out).await?, self.find_pods(called, into).await?);
        let alike = client_pods
            .all()
            .chain(server_pods.all())
            .map(CongestionOverride::begin)
            .collect::<Result<Vec<_>>>()?;
        let routes = self.start_routes(&client_pods, &server_pods).await?;
        for (who, target) in routes.iter().flatten() {
            wait_until_reachable(*who, target).await?;
        }
        Ok(BenchDeployment {
            routes,
            gateways,
            workers,
            called_gateways: server_pods.gateways,
            _congestion: alike,
        })
    }

    fn names(&self) -> [&str; 2] {
        [&self.caller.name, &self.called.name]
    }

    /// Creates the namespaces with Envoy's certificates. Fails if sidecar injection is off.
    async fn create_namespaces(&self) -> Result<()> {
        let files = tempfile::tempdir().context("no temporary folder")?;
        identities::write(files.path())?;
        let files = format!("--from-file={}", files.path().display());
        let secret =
            ["create", "secret", "generic", objects::CERTIFICATES_SECRET, "--namespace", NAMESPACE, &files];
        for cluster in self.names() {
            self.environment.apply(cluster, &objects::namespace().to_string()).await?;
            self.environment.kubectl(cluster, &secret).await?;
            self.wait_for_injection(cluster).await.context(
                "the benchmark needs sidecars: start the clusters with `injection.enabled: true` among the values of the chart \
                 sealane-cluster",
            )?;
        }
        Ok(())
    }

    async fn wait_for_injection(&self, cluster: &str) -> Result<()> {
        until_true(&format!("a new pod of {cluster} gets a sidecar"), INJECTION_TIMEOUT, async || {
            let status = self.environment.injection(cluster, NAMESPACE).await?;
            ensure!(status == "injected", "its status is {status:?}");
            Ok(true)
        })
        .await
        .map(drop)
    }

    /// Loads the Envoy image into every node.
    async fn load_envoy_image(&self, envoy: PathBuf) -> Result<()> {
        let pack = move || -> Result<NamedTempFile> {
            let archive = NamedTempFile::new().context("no temporary file")?;
            program("envoy", &envoy, vec![objects::ENVOY_IMAGE.to_owned()])?.write(archive.path())?;
            Ok(archive)
        };
        let archive = tokio::task::spawn_blocking(pack).await??;
        self.environment.load(archive.path()).await.map(drop)
    }

    /// Applies objects, and waits until every pod of the run is ready.
    async fn apply_and_wait(&self, cluster: &str, objects: Vec<Value>) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.environment.apply(cluster, &list.to_string()).await?;
        let wait =
            ["wait", "pods", "--all", "--namespace", NAMESPACE, "--for=condition=Ready", "--timeout=50s"];
        until_true(&format!("the benchmark's pods of {cluster} are ready"), POD_TIMEOUT, async || {
            self.environment.kubectl(cluster, &wait).await.map(|_| true)
        })
        .await
        .map(drop)
    }

    /// Sealane's gateway pods in a cluster. They must run the binary under test.
    async fn gateways(&self, cluster: &str, program: &Path) -> Result<Vec<Pod>> {
        let gateways = self.environment.pods(cluster, charts::NAMESPACE, GATEWAY_SELECTOR).await?;
        let read =
            |path: &Path| std::fs::read(path).with_context(|| format!("can not read {}", path.display()));
        // The image contains the stripped binary, so strip the binary under test before comparing it with the one that the
        // gateways run.
        let folder = tempfile::tempdir().context("no temporary folder")?;
        let proxy = binary::proxy_of(program)?;
        let program = proxy.as_deref().unwrap_or(program);
        let expected = read(&binary::stripped(program, folder.path()))?;
        for gateway in &gateways {
            let running = PathBuf::from(format!("/proc/{}/exe", gateway.process(CONTAINER)?));
            ensure!(
                read(&running)? == expected,
                "the gateways of {cluster} run another program than {}: start the clusters with `clusters` from the same \
                 folder, or name their program in SEALANE_BIN",
                program.display()
            );
        }
        Ok(gateways)
    }

    async fn pod(&self, cluster: &str, name: &str) -> Result<Pod> {
        let found = self.environment.pods(cluster, NAMESPACE, &format!("app={name}")).await?;
        found.into_iter().next().with_context(|| format!("{cluster} has no pod {name}"))
    }

    async fn find_pods(&self, cluster: &str, gateways: Vec<Pod>) -> Result<ClusterPods> {
        Ok(ClusterPods {
            bare: self.pod(cluster, BARE_POD).await?,
            with_sidecar: self.pod(cluster, SIDECAR_POD).await?,
            envoy: self.pod(cluster, ENVOY).await?,
            gateways,
            envoys: self.environment.pods(cluster, NAMESPACE, &format!("app={GATEWAY}")).await?,
        })
    }

    /// Starts the backends and returns the targets of each route.
    async fn start_routes(
        &self,
        client_pods: &ClusterPods,
        server_pods: &ClusterPods,
    ) -> Result<[BTreeMap<Contender, LoadTarget>; 2]> {
        let import = "{.spec.ips[0]}";
        let to_sided = self.entry(&format!("serviceimport/{SIDECAR_POD}"), import).await?;
        let to_bare = self.entry(&format!("serviceimport/{BARE_POD}"), import).await?;
        // In the Envoy pod, traffic capture redirects connections to this Service to the Envoy sidecar, like all traffic to
        // Services.
        let to_envoy = self.entry(&format!("service/{GATEWAY}"), "{.spec.clusterIP}").await?;
        let direct = SocketAddr::new(self.called.first().address().into(), DIRECT_NODE_PORT);
        let (bare, sided, envoy) = (
            application(&server_pods.bare)?,
            application(&server_pods.with_sidecar)?,
            application(&server_pods.envoy)?,
        );

        let sealane = vec![
            processes(from_ref(&client_pods.with_sidecar), PROXY_CONTAINER)?,
            processes(&server_pods.gateways, CONTAINER)?,
            processes(from_ref(&server_pods.with_sidecar), PROXY_CONTAINER)?,
        ];
        let peer = vec![
            processes(from_ref(&client_pods.envoy), ENVOY)?,
            processes(&server_pods.envoys, ENVOY)?,
            processes(from_ref(&server_pods.envoy), ENVOY)?,
        ];
        let with_sidecars = BTreeMap::from([
            (Contender::Direct, target(&client_pods.bare, direct, Vec::new(), &bare)?),
            (Contender::Envoy, target(&client_pods.envoy, to_envoy, peer, &envoy)?),
            (Contender::Sealane, target(&client_pods.with_sidecar, to_sided, sealane, &sided)?),
        ]);

        let sealane =
            vec![processes(&client_pods.gateways, CONTAINER)?, processes(&server_pods.gateways, CONTAINER)?];
        let peer = vec![processes(&client_pods.envoys, ENVOY)?, processes(&server_pods.envoys, ENVOY)?];
        let without = BTreeMap::from([
            (Contender::Direct, target(&client_pods.bare, direct, Vec::new(), &bare)?),
            (Contender::Envoy, target(&client_pods.bare, to_envoy, peer, &bare)?),
            (Contender::Sealane, target(&client_pods.bare, to_bare, sealane, &bare)?),
        ]);
        Ok([with_sidecars, without])
    }

    /// Waits until an object in the client cluster has an address, and returns it.
    async fn entry(&self, object: &str, path: &str) -> Result<SocketAddr> {
        let (cluster, path) = (&self.caller.name, format!("--output=jsonpath={path}"));
        let get = ["get", object, "--namespace", NAMESPACE, &path];
        let (address, _) =
            until(&format!("{cluster} has an address for {object}"), POD_TIMEOUT, async || {
                let output = self.environment.kubectl(cluster, &get).await?;
                Ok(output.trim().parse::<IpAddr>().ok())
            })
            .await?;
        Ok(SocketAddr::new(address, SERVICE_PORT))
    }
}

impl ClusterPods {
    fn all(&self) -> impl Iterator<Item = &Pod> {
        [&self.bare, &self.with_sidecar, &self.envoy].into_iter().chain(&self.gateways).chain(&self.envoys)
    }
}

/// The resource requests of a gateway pod.
fn requests(gateways: &[Pod]) -> Value {
    gateways
        .first()
        .map_or(Value::Null, |pod| pod.object()["spec"]["containers"][0]["resources"]["requests"].clone())
}

/// The process ID of `container` in each pod.
fn processes(pods: &[Pod], container: &str) -> Result<Vec<u32>> {
    pods.iter().map(|pod| pod.process(container)).collect()
}

/// Starts a backend in a pod's network namespace.
fn application(pod: &Pod) -> Result<Arc<BenchBackend>> {
    let at = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), APPLICATION_PORT);
    pod.network()?.within(|| BenchBackend::start(at)).map(Arc::new)
}

fn target(
    client: &Pod,
    entry: SocketAddr,
    hops: Vec<Vec<u32>>,
    backend: &Arc<BenchBackend>,
) -> Result<LoadTarget> {
    let network = client.network()?;
    // Widen the ephemeral port range: each new connection holds a port for a minute.
    network.set_sysctl("ip_local_port_range", "10000 65535")?;
    Ok(LoadTarget {
        entry,
        hops: HopProcesses::of(hops),
        backend: Arc::clone(backend),
        client: Some(network),
    })
}

/// Waits until a chain responds.
async fn wait_until_reachable(who: Contender, target: &LoadTarget) -> Result<()> {
    until_true(&format!("{who:?} answers at {}", target.entry), POD_TIMEOUT, async || {
        let target = target.clone();
        tokio::task::spawn_blocking(move || target.check_reachable()).await?.map(|()| true)
    })
    .await
    .map(drop)
}
