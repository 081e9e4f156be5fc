//! A fixture of three clusters in separate networks, with sidecars and gateways of both versions.
//!
//! `east` calls `north` and `west`, and `west` calls `north`. Only west's certificates are short-lived. A session ends when
//! either side's certificate does, so only sessions from `east` to `north` live long enough to reach their maximum age.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, http, inspect, wait,
};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::previous_release::{self, ReleaseChoice};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The lifetime of the certificates in `west`. They are renewed at half their lifetime.
const CERTIFICATE_TTL: &str = "20s";

/// The services of a called cluster, each with its pods. A pod's name begins with the version of its sidecar.
pub(super) const SERVICES: [(&str, &[&str]); 3] = [
    ("new", &["new-1", "new-2"]),
    ("released", &["released-1", "released-2"]),
    ("mixed", &["new-1", "released-1"]),
];

/// The version that a proxy runs: this build or a released one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProxyVersion {
    New,
    Released,
}

impl ProxyVersion {
    pub(super) const BOTH: [ProxyVersion; 2] = [ProxyVersion::New, ProxyVersion::Released];

    pub(super) fn name(self) -> &'static str {
        match self {
            ProxyVersion::New => "new",
            ProxyVersion::Released => "released",
        }
    }

    pub(super) fn other(self) -> Self {
        match self {
            ProxyVersion::New => ProxyVersion::Released,
            ProxyVersion::Released => ProxyVersion::New,
        }
    }
}

/// One of a cluster's two gateways. Its replacements use the same addresses.
pub(super) struct TestGateway {
    pub(super) address: SocketAddr,
    pub(super) admin: SocketAddr,
    pub(super) version: ProxyVersion,
    pub(super) process: ChildProcess,
}

/// The gateways of `north` and `west`. They are separate from the [`SessionFixture`], because gateways are replaced while
/// other tasks borrow the fixture.
pub(super) struct TestGateways {
    /// North's gateways, initially of the new version.
    pub(super) north: [TestGateway; 2],
    /// West's gateways, initially of the released version.
    pub(super) west: [TestGateway; 2],
}

/// The route from one calling pod to one service.
pub(super) struct CallRoute {
    /// The calling pod, as `CLUSTER/POD`.
    pub(super) caller: String,
    /// The admin address of the caller's sidecar.
    pub(super) admin: SocketAddr,
    /// The sidecar's listen address for the service.
    pub(super) entry: SocketAddr,
    /// The called service, as `NAMESPACE/NAME`.
    pub(super) service: String,
    /// The service's pods, as `CLUSTER/POD`.
    pub(super) pods: Vec<String>,
}

pub(super) struct SessionFixture {
    _federation: LocalFederation,
    release: ReleaseChoice,
    released: PathBuf,
    pub(super) east: LabCluster,
    pub(super) north: LabCluster,
    pub(super) west: LabCluster,
}

impl SessionFixture {
    /// Starts everything and waits until every proxy is configured. Sends no traffic.
    pub(super) async fn start(lab: &LocalLab, release: ReleaseChoice) -> Result<(Self, TestGateways)> {
        let released = tokio::task::spawn_blocking(move || previous_release::find(release)).await??.binary;
        let federation = LocalFederation::of(lab, 1).await?;
        let mut west = called(lab, "west", 5);
        west.agent.extend(["--svid-ttl", CERTIFICATE_TTL].map(str::to_owned));
        let (mut east, mut north, mut west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1).without_gateway()),
            LabCluster::enrol(&federation, lab, called(lab, "north", 3)),
            LabCluster::enrol(&federation, lab, west),
        )?;
        let binary = |version| (version == ProxyVersion::Released).then(|| released.clone());
        tokio::try_join!(serve(lab, &mut north, binary), serve(lab, &mut west, binary))?;
        tokio::try_join!(
            call(lab, &mut east, &["north", "west"], binary),
            call(lab, &mut west, &["north"], binary)
        )?;
        let world = SessionFixture { _federation: federation, release, released, east, north, west };
        let two = async |site: &LabCluster, version| {
            let [first, second] = addresses(lab, site.spec().block);
            tokio::try_join!(world.gateway(site, first, version), world.gateway(site, second, version))
        };
        let (north, west) =
            tokio::try_join!(two(&world.north, ProxyVersion::New), two(&world.west, ProxyVersion::Released))?;
        let gateways = TestGateways { north: north.into(), west: west.into() };
        world.settle(&gateways).await?;
        Ok((world, gateways))
    }

    /// Starts a gateway with a new identity and an empty directory, like a new pod.
    pub(super) async fn gateway(
        &self,
        site: &LabCluster,
        address: SocketAddr,
        version: ProxyVersion,
    ) -> Result<TestGateway> {
        let token = site.workload_token("gateway", &["--gateway"]).await?;
        let (state, admin) = (token.with_extension("state"), SocketAddr::new(address.ip(), 15_100));
        let (token, state) = (token.to_string_lossy(), state.to_string_lossy());
        let (inbound, admin_text) = (address.to_string(), admin.to_string());
        let files = ["proxy", "--role", "gateway", "--dir", &state, "--token-file", &token];
        let arguments = [&files[..], &["--inbound", &inbound, "--admin", &admin_text]].concat();
        let launcher = match version {
            ProxyVersion::New => site.launcher(),
            ProxyVersion::Released => site.launcher().of(&self.released),
        };
        let name = format!("{}-gateway-{}-{}", site.name(), address.ip(), version.name());
        let mut process = launcher.start(&name, &arguments)?;
        process.ready().await?;
        let is_ready = async || Ok(http::get(admin, "/readyz").await?.status == 200);
        wait::until_true(&format!("{name} is ready"), WAIT_TIMEOUT, is_ready).await?;
        ensure!(shows_sessions(admin).await? == self.has_sessions(version), "{name} is another program");
        Ok(TestGateway { address, admin, version, process })
    }

    /// Whether the proxies of a version have sessions and slots. Those of the first release have neither.
    pub(super) fn has_sessions(&self, version: ProxyVersion) -> bool {
        version == ProxyVersion::New || self.release != ReleaseChoice::First
    }

    /// All pairs of a caller and a service that it calls.
    pub(super) fn routes(&self) -> Result<Vec<CallRoute>> {
        let mut routes = Vec::new();
        for (from, to) in [(&self.east, &self.north), (&self.east, &self.west), (&self.west, &self.north)] {
            for version in ProxyVersion::BOTH {
                for (kind, _) in SERVICES {
                    routes.push(CallRoute::of(from, version, to, kind)?);
                }
            }
        }
        Ok(routes)
    }

    /// Waits until every caller of the cluster `site` is configured with both of that cluster's gateways, and with all
    /// endpoints behind them.
    pub(super) async fn wait_for_both_gateways(&self, site: &LabCluster) -> Result<()> {
        let prefix = format!("{}/", site.name());
        for route in self.routes()?.iter().filter(|route| route.pods[0].starts_with(&prefix)) {
            eventually(&format!("{route} has two gateways with all endpoints"), async || {
                let config = inspect::config(route.admin).await?;
                let weights: Vec<_> = config.candidates(&route.service).map(|c| c.weight as usize).collect();
                // The gateways' weights add up to the number of endpoints behind them.
                let is_whole = weights.iter().sum::<usize>() >= route.pods.len();
                ensure!(weights.len() == 2 && is_whole, "{weights:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn settle(&self, gateways: &TestGateways) -> Result<()> {
        for site in [&self.east, &self.north, &self.west] {
            for (name, pod) in &site.pods {
                let version = ProxyVersion::BOTH.into_iter().find(|version| name.starts_with(version.name()));
                let expected =
                    self.has_sessions(version.with_context(|| format!("{name} names no version"))?);
                ensure!(
                    shows_sessions(pod.admin).await? == expected,
                    "the sidecar of {name} is another program"
                );
            }
        }
        for (site, gateways) in [(&self.north, &gateways.north), (&self.west, &gateways.west)] {
            self.wait_for_both_gateways(site).await?;
            for (kind, pods) in SERVICES {
                let service = service(site, kind);
                for gateway in gateways {
                    serves(gateway.admin, &service, pods.len()).await?;
                }
                for pod in pods {
                    serves(site.pod(pod)?.admin, &service, 1).await?;
                }
            }
        }
        Ok(())
    }
}

impl CallRoute {
    /// The route from the calling pod in `from` whose sidecar has this version, to one of the [`SERVICES`] of `to`.
    pub(super) fn of(from: &LabCluster, version: ProxyVersion, to: &LabCluster, kind: &str) -> Result<Self> {
        let pod = from.pod(&format!("{}-caller", version.name()))?;
        let (_, pods) = SERVICES.iter().find(|(name, _)| *name == kind).context("no such service")?;
        let service = service(to, kind);
        Ok(CallRoute {
            caller: format!("{}/{}", from.name(), pod.spec.name),
            admin: pod.admin,
            entry: pod.calls(&format!("{service}:80"))?,
            service,
            pods: pods.iter().map(|pod| format!("{}/{pod}", to.name())).collect(),
        })
    }

    /// The route's candidate gateways, from the caller's `/config`.
    pub(super) async fn candidates(&self) -> Result<Vec<Value>> {
        let config = config(self.admin).await?;
        let imports = each(&config["outbound"]).filter(|import| import["service"] == *self.service);
        let ports = imports.flat_map(|import| each(&import["ports"])).filter(|port| port["port"] == 80);
        Ok(ports.flat_map(|port| each(&port["candidates"])).cloned().collect())
    }

    /// The caller's open sessions through one gateway.
    pub(super) async fn sessions(&self, gateway: SocketAddr) -> Result<Vec<Value>> {
        let (candidates, address) = (self.candidates().await?, gateway.to_string());
        let through = candidates.iter().filter(|candidate| candidate["address"] == *address);
        Ok(through.flat_map(|candidate| each(&candidate["sessions"])).cloned().collect())
    }
}

impl std::fmt::Display for CallRoute {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} to {}", self.caller, self.service)
    }
}

fn service(site: &LabCluster, kind: &str) -> String {
    format!("shop/{}-{kind}", site.name())
}

fn addresses(lab: &LocalLab, block: u8) -> [SocketAddr; 2] {
    [10, 11].map(|host| lab.socket(block, host, 15_443))
}

/// The spec of a called cluster whose gateways the test starts itself.
fn called(lab: &LocalLab, name: &str, block: u8) -> LabClusterSpec {
    let gateways = addresses(lab, block).map(|address| format!("--gateway={address}"));
    LabClusterSpec { agent: gateways.to_vec(), ..LabClusterSpec::new(name, block).without_gateway() }
}

async fn serve(
    lab: &LocalLab,
    site: &mut LabCluster,
    binary: impl Fn(ProxyVersion) -> Option<PathBuf>,
) -> Result<()> {
    let pods = ProxyVersion::BOTH.into_iter().flat_map(|version| [(version, 1), (version, 2)]);
    for (host, (version, number)) in (100..).zip(pods) {
        let name = format!("{}-{number}", version.name());
        let mut pod =
            LocalPodSpec::server(&name, "server", lab.address(site.spec().block, host), 8080, 15_008);
        for (kind, _) in SERVICES.iter().filter(|(_, pods)| pods.contains(&name.as_str())) {
            pod = pod.of(&format!("{}-{kind}", site.name()));
        }
        site.start_pod(LocalPodSpec { binary: binary(version), ..pod }).await?;
    }
    for (kind, _) in SERVICES {
        let name = format!("{}-{kind}", site.name());
        site.serve("shop", &name, 80)?;
        site.export("shop", &name)?;
    }
    Ok(())
}

async fn call(
    lab: &LocalLab,
    site: &mut LabCluster,
    clusters: &[&str],
    binary: impl Fn(ProxyVersion) -> Option<PathBuf>,
) -> Result<()> {
    for (host, version) in (110..).zip(ProxyVersion::BOTH) {
        let name = format!("{}-caller", version.name());
        let mut pod = LocalPodSpec::client(&name, "caller", lab.address(site.spec().block, host), 15_008);
        let services =
            clusters.iter().flat_map(|cluster| SERVICES.map(|(kind, _)| format!("{cluster}-{kind}")));
        for (listen, service) in (18_001..).zip(services) {
            pod = pod.calling(&service, 80, listen);
        }
        site.start_pod(LocalPodSpec { binary: binary(version), ..pod }).await?;
    }
    Ok(())
}

/// Waits until a proxy has this many inbound endpoints for a service.
async fn serves(admin: SocketAddr, service: &str, endpoints: usize) -> Result<()> {
    eventually(&format!("the proxy at {admin} serves {service}"), async || {
        let config = config(admin).await?;
        let export = each(&config["inbound"]).find(|export| export["service"] == service);
        let export = export.context("it is not exported")?;
        let is_ready = |endpoint: &&Value| endpoint["ready"] == true && endpoint["inbound_proxy"].is_string();
        let ready = each(&export["ports"][0]["places"]).filter(is_ready).count();
        let admits = |cluster| each(&export["importers"]).any(|importer| importer == cluster);
        ensure!(ready == endpoints && admits("east") && admits("west"), "{export}");
        Ok(())
    })
    .await
}

/// Whether a proxy has `sessions` in its `/config`.
async fn shows_sessions(admin: SocketAddr) -> Result<bool> {
    Ok(!config(admin).await?["sessions"].is_null())
}

/// A proxy's `/config` as raw JSON, including fields that only one version has.
pub(super) async fn config(admin: SocketAddr) -> Result<Value> {
    http::get(admin, "/config").await?.json()
}

/// The items of a JSON array, or none for any other value.
pub(super) fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Polls at a slow rate until a check passes, because serving `/config` costs a proxy more CPU than a call.
pub(super) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut interval = tokio::time::interval(Duration::from_millis(300));
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let looked = wait::until(what, WAIT_TIMEOUT, async || {
        interval.tick().await;
        check().await.map(Some)
    });
    Ok(looked.await?.0)
}

/// Polls until a condition holds, and returns how long that took. Fails on the first error, because each poll is a call that
/// must succeed.
pub(super) async fn without_failure(
    what: &str,
    mut holds: impl AsyncFnMut() -> Result<bool>,
) -> Result<Duration> {
    let poll = async || Ok(holds().await.map(|holds| holds.then_some(())).transpose());
    let (outcome, took) = wait::until(what, WAIT_TIMEOUT, poll).await?;
    outcome.map(|()| took).with_context(|| format!("while waiting until {what}"))
}
