//! Deploys the benchmark's pods, and finds the addresses and processes of each target.

use super::alike::Alike;
use super::objects::{
    self, APPLICATION, BARE, DIRECT, ENVOY, Envoy, GATEWAY, Injected, NAMESPACE, PORT, SIDED,
};
use crate::datapath::backend::Backend;
use crate::datapath::hop::Hops;
use crate::datapath::load::Target;
use crate::datapath::{Who, identities};
use anyhow::{Context, Result, ensure};
use sealane_core::labels::PROXY;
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
const PATIENCE: Duration = Duration::from_secs(120);
/// The timeout for sidecar injection to start working after an installation.
const INJECTION: Duration = Duration::from_secs(30);
/// The label selector of Sealane's gateway pods, and their container name.
const GATEWAYS: &str = "app.kubernetes.io/component=gateway";
const CONTAINER: &str = "gateway";

/// The client cluster and the server cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sides<'a> {
    pub(super) environment: &'a Environment,
    pub(super) caller: &'a Plan,
    pub(super) called: &'a Plan,
}

/// The deployed targets, kept for the whole run.
#[derive(Debug)]
pub(super) struct Stage {
    /// The targets for pods with a sidecar, and for pods without a proxy.
    pub(super) ways: [BTreeMap<Who, Target>; 2],
    /// The number of gateways of each kind in the calling cluster and in the called cluster.
    pub(super) gateways: [usize; 2],
    /// The number of worker threads of each Envoy.
    pub(super) workers: usize,
    _alike: Vec<Alike>,
}

/// The benchmark's pods in one cluster.
#[derive(Debug)]
struct Cast {
    bare: Pod,
    sided: Pod,
    envoy: Pod,
    /// Sealane's gateway pods.
    gateways: Vec<Pod>,
    /// The Envoy gateways.
    envoys: Vec<Pod>,
}

impl Sides<'_> {
    /// Deletes the benchmark's objects from the clusters.
    pub(super) async fn clear(&self) -> Result<()> {
        let delete = ["delete", "namespace", NAMESPACE, "--ignore-not-found", "--timeout=50s"];
        for cluster in self.names() {
            until_true(&format!("{cluster} has no namespace {NAMESPACE}"), PATIENCE, async || {
                self.environment.kubectl(cluster, &delete).await.map(|_| true)
            })
            .await?;
        }
        Ok(())
    }

    /// Deploys everything and waits until every route works.
    pub(super) async fn set(&self, sealane: &Path, envoy: &Path) -> Result<Stage> {
        let [caller, called] = self.names();
        let (out, into) = (self.gateways(caller, sealane).await?, self.gateways(called, sealane).await?);
        self.load(envoy.to_owned()).await?;
        self.open().await?;
        tokio::try_join!(self.stand(caller, objects::callers()), self.stand(called, objects::called()))?;
        let workers = std::thread::available_parallelism().map_or(1, usize::from).min(2);
        let envoy = Envoy {
            injected: Injected::of(self.pod(caller, SIDED).await?.object())
                .context("a pod has no sidecar")?,
            gateway_requests: requests(&into),
            workers,
        };
        self.stand(called, vec![envoy.called()]).await?;
        let (sided, bare) =
            (self.pod(called, ENVOY).await?.address()?, self.pod(called, BARE).await?.address()?);
        let node = IpAddr::from(self.called.first().address());
        let (ways_in, mut ways_out) =
            (envoy.ways_in(into.len(), sided, bare), envoy.ways_out(out.len(), node));
        ways_out.push(envoy.caller(node));
        tokio::try_join!(self.stand(called, ways_in), self.stand(caller, ways_out))?;

        let gateways = [out.len(), into.len()];
        let (here, there) = (self.cast(caller, out).await?, self.cast(called, into).await?);
        let alike = here.all().chain(there.all()).map(Alike::begin).collect::<Result<Vec<_>>>()?;
        let ways = self.ways(&here, &there).await?;
        for (who, target) in ways.iter().flatten() {
            answers(*who, target).await?;
        }
        Ok(Stage { ways, gateways, workers, _alike: alike })
    }

    fn names(&self) -> [&str; 2] {
        [&self.caller.name, &self.called.name]
    }

    /// Creates the namespaces with Envoy's certificates. Fails if sidecar injection is off.
    async fn open(&self) -> Result<()> {
        let files = tempfile::tempdir().context("no temporary folder")?;
        identities::write(files.path())?;
        let files = format!("--from-file={}", files.path().display());
        let secret = ["create", "secret", "generic", objects::IDENTITIES, "--namespace", NAMESPACE, &files];
        for cluster in self.names() {
            self.environment.apply(cluster, &objects::namespace().to_string()).await?;
            self.environment.kubectl(cluster, &secret).await?;
            self.injects(cluster).await.context(
                "the benchmark needs sidecars: start the clusters with `injection.enabled: true` among the values of the chart \
                 sealane-cluster",
            )?;
        }
        Ok(())
    }

    async fn injects(&self, cluster: &str) -> Result<()> {
        until_true(&format!("a new pod of {cluster} gets a sidecar"), INJECTION, async || {
            let status = self.environment.injection(cluster, NAMESPACE).await?;
            ensure!(status == "injected", "its status is {status:?}");
            Ok(true)
        })
        .await
        .map(drop)
    }

    /// Loads the Envoy image into every node.
    async fn load(&self, envoy: PathBuf) -> Result<()> {
        let pack = move || -> Result<NamedTempFile> {
            let archive = NamedTempFile::new().context("no temporary file")?;
            program("envoy", &envoy, vec![objects::IMAGE.to_owned()])?.write(archive.path())?;
            Ok(archive)
        };
        let archive = tokio::task::spawn_blocking(pack).await??;
        self.environment.load(archive.path()).await.map(drop)
    }

    /// Applies objects, and waits until every pod of the run is ready.
    async fn stand(&self, cluster: &str, objects: Vec<Value>) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.environment.apply(cluster, &list.to_string()).await?;
        let wait =
            ["wait", "pods", "--all", "--namespace", NAMESPACE, "--for=condition=Ready", "--timeout=50s"];
        until_true(&format!("the benchmark's pods of {cluster} are ready"), PATIENCE, async || {
            self.environment.kubectl(cluster, &wait).await.map(|_| true)
        })
        .await
        .map(drop)
    }

    /// Sealane's gateway pods in a cluster. They must run the binary under test.
    async fn gateways(&self, cluster: &str, program: &Path) -> Result<Vec<Pod>> {
        let gateways = self.environment.pods(cluster, charts::NAMESPACE, GATEWAYS).await?;
        let read =
            |path: &Path| std::fs::read(path).with_context(|| format!("can not read {}", path.display()));
        // The image contains the stripped binary.
        let folder = tempfile::tempdir().context("no temporary folder")?;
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

    async fn cast(&self, cluster: &str, gateways: Vec<Pod>) -> Result<Cast> {
        Ok(Cast {
            bare: self.pod(cluster, BARE).await?,
            sided: self.pod(cluster, SIDED).await?,
            envoy: self.pod(cluster, ENVOY).await?,
            gateways,
            envoys: self.environment.pods(cluster, NAMESPACE, &format!("app={GATEWAY}")).await?,
        })
    }

    /// Starts the backends and returns the targets of each route.
    async fn ways(&self, here: &Cast, there: &Cast) -> Result<[BTreeMap<Who, Target>; 2]> {
        let import = "{.spec.ips[0]}";
        let to_sided = self.entry(&format!("serviceimport/{SIDED}"), import).await?;
        let to_bare = self.entry(&format!("serviceimport/{BARE}"), import).await?;
        // In the Envoy pod, capture redirects this to the Envoy sidecar, like all traffic to Services.
        let to_envoy = self.entry(&format!("service/{GATEWAY}"), "{.spec.clusterIP}").await?;
        let direct = SocketAddr::new(self.called.first().address().into(), DIRECT);
        let (bare, sided, envoy) =
            (application(&there.bare)?, application(&there.sided)?, application(&there.envoy)?);

        let sealane = vec![
            processes(from_ref(&here.sided), PROXY)?,
            processes(&there.gateways, CONTAINER)?,
            processes(from_ref(&there.sided), PROXY)?,
        ];
        let peer = vec![
            processes(from_ref(&here.envoy), ENVOY)?,
            processes(&there.envoys, ENVOY)?,
            processes(from_ref(&there.envoy), ENVOY)?,
        ];
        let with_sidecars = BTreeMap::from([
            (Who::Direct, target(&here.bare, direct, Vec::new(), &bare)?),
            (Who::Envoy, target(&here.envoy, to_envoy, peer, &envoy)?),
            (Who::Sealane, target(&here.sided, to_sided, sealane, &sided)?),
        ]);

        let sealane = vec![processes(&here.gateways, CONTAINER)?, processes(&there.gateways, CONTAINER)?];
        let peer = vec![processes(&here.envoys, ENVOY)?, processes(&there.envoys, ENVOY)?];
        let without = BTreeMap::from([
            (Who::Direct, target(&here.bare, direct, Vec::new(), &bare)?),
            (Who::Envoy, target(&here.bare, to_envoy, peer, &bare)?),
            (Who::Sealane, target(&here.bare, to_bare, sealane, &bare)?),
        ]);
        Ok([with_sidecars, without])
    }

    /// Waits until an object in the client cluster has an address, and returns it.
    async fn entry(&self, object: &str, path: &str) -> Result<SocketAddr> {
        let (cluster, path) = (&self.caller.name, format!("--output=jsonpath={path}"));
        let get = ["get", object, "--namespace", NAMESPACE, &path];
        let (address, _) = until(&format!("{cluster} has an address for {object}"), PATIENCE, async || {
            let said = self.environment.kubectl(cluster, &get).await?;
            Ok(said.trim().parse::<IpAddr>().ok())
        })
        .await?;
        Ok(SocketAddr::new(address, PORT))
    }
}

impl Cast {
    fn all(&self) -> impl Iterator<Item = &Pod> {
        [&self.bare, &self.sided, &self.envoy].into_iter().chain(&self.gateways).chain(&self.envoys)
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
fn application(pod: &Pod) -> Result<Arc<Backend>> {
    let at = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), APPLICATION);
    pod.network()?.within(|| Backend::start(at)).map(Arc::new)
}

fn target(client: &Pod, entry: SocketAddr, hops: Vec<Vec<u32>>, backend: &Arc<Backend>) -> Result<Target> {
    let network = client.network()?;
    // Widen the ephemeral port range: each new connection holds a port for a minute.
    network.set("ip_local_port_range", "10000 65535")?;
    Ok(Target { entry, hops: Hops::of(hops), backend: Arc::clone(backend), client: Some(network) })
}

/// Waits until a chain responds.
async fn answers(who: Who, target: &Target) -> Result<()> {
    until_true(&format!("{who:?} answers at {}", target.entry), PATIENCE, async || {
        let target = target.clone();
        tokio::task::spawn_blocking(move || target.answers()).await?.map(|()| true)
    })
    .await
    .map(drop)
}
