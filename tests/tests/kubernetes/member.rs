//! A member cluster fixture: a Kubernetes API server on loopback, and the replicas of its agent.

use super::sink::{crds, object};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{ChildProcess, LocalFederation, LocalLab, inspect};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::export;
use sealane_tests::control_plane::{PooledControlPlane, Shape};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A cluster: its API server and the replicas of its agent, by name.
pub(crate) struct MemberCluster {
    // Drop order matters: the agents stop before the API server.
    pub(crate) agents: BTreeMap<&'static str, ChildProcess>,
    pub(crate) plane: PooledControlPlane,
    lab: LocalLab,
    place: u8,
    token: PathBuf,
}

impl MemberCluster {
    /// Creates a cluster with a join token, but no agent yet. `place` selects its lab addresses, and must differ by at least
    /// two between members.
    pub(crate) async fn enrol(
        federation: &LocalFederation,
        lab: &LocalLab,
        shape: Shape,
        place: u8,
    ) -> Result<Self> {
        let plane = PooledControlPlane::acquire(lab, shape).await?;
        crds(&plane).await?;
        for namespace in ["sealane-system", "shop"] {
            plane.kubectl(&["create", "namespace", namespace]).await?;
        }
        let token = lab.directory(plane.name())?.join("join.token");
        let out = token.to_string_lossy().into_owned();
        federation.sealane(&["token", "create", "--cluster", plane.name(), "--out", &out]).await?;
        Ok(MemberCluster { agents: BTreeMap::new(), plane, lab: lab.clone(), place, token })
    }

    /// Starts a stopped replica, as cluster admin or as the user of `kubeconfig`.
    pub(crate) async fn start(&mut self, replica: &'static str, kubeconfig: Option<&Path>) -> Result<()> {
        self.start_with(replica, kubeconfig, &[]).await
    }

    /// Like `start`, with extra agent arguments.
    pub(crate) async fn start_with(
        &mut self,
        replica: &'static str,
        kubeconfig: Option<&Path>,
        extra_args: &[&str],
    ) -> Result<()> {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let name = self.plane.name();
        let state = text(&self.state_directory(replica)?);
        let kubeconfig = text(kubeconfig.unwrap_or_else(|| self.plane.kubeconfig()));
        let (listen, admin) = (self.proxy_api_address(replica), self.admin(replica).to_string());
        let mut args = vec!["agent", "run", "--source", "kubernetes", "--namespace", "sealane-system"];
        args.extend(["--network", "flat", "--replica", replica, "--dir", &state]);
        args.extend(["--kubeconfig", &kubeconfig, "--listen", &listen, "--admin-listen", &admin]);
        let token = text(&self.token);
        args.extend(["--join-token-file", &token]);
        args.extend(extra_args);
        let process = self.lab.launcher().start(&format!("{name}-{replica}"), &args)?;
        self.agents.insert(replica, process);
        self.agents.get_mut(replica).context("it was just started")?.ready().await
    }

    /// The process of a running replica.
    pub(crate) fn agent(&self, replica: &str) -> Result<&ChildProcess> {
        self.agents.get(replica).with_context(|| format!("no replica {replica} runs"))
    }

    /// The state directory of a replica.
    pub(crate) fn state_directory(&self, replica: &str) -> Result<PathBuf> {
        Ok(self.lab.directory(self.plane.name())?.join(replica))
    }

    /// The address on which a replica serves proxies.
    pub(crate) fn proxy_api_address(&self, replica: &str) -> String {
        self.address(replica, 15_000).to_string()
    }

    fn address(&self, replica: &str, port: u16) -> SocketAddr {
        let host = replica.bytes().next().map_or(1, |letter| letter - b'a' + 1);
        self.lab.socket(self.place, host, port)
    }

    fn admin(&self, replica: &str) -> SocketAddr {
        self.address(replica, 15_100)
    }

    /// The status that a replica reports.
    pub(crate) async fn status(&self, replica: &str) -> Result<Value> {
        inspect::agent(self.admin(replica)).await
    }

    /// Waits until a replica's status satisfies the predicate.
    pub(crate) async fn wait_for_status(
        &self,
        what: &str,
        replica: &str,
        predicate: impl Fn(&Value) -> bool,
    ) -> Result<()> {
        until_true(what, WAIT_TIMEOUT, async || {
            let status = self.status(replica).await?;
            let brief = json!({"source": status["source"], "lease": status["lease"], "output": status["output"],
                "session": status["session"]});
            ensure!(predicate(&status), "it says {brief}");
            Ok(true)
        })
        .await?;
        Ok(())
    }

    /// Waits until a metric of replica `a`, summed over these labels, has the expected value.
    pub(crate) async fn wait_for_metric(
        &self,
        metric: &str,
        labels: &[(&str, &str)],
        expected: u64,
    ) -> Result<()> {
        let name = format!("sealane_agent_{metric}");
        let what = format!("{name}{labels:?} of {} is {expected}", self.plane.name());
        until_true(&what, WAIT_TIMEOUT, async || {
            let found = inspect::metric(self.admin("a"), &name, labels).await?;
            ensure!(found == expected, "it is {found}");
            Ok(true)
        })
        .await?;
        Ok(())
    }

    /// The EndpointSlice `NAME-1` of `shop/NAME`, with these addresses.
    pub(crate) fn slice(name: &str, addresses: &[&str]) -> Value {
        let endpoints: Vec<Value> =
            addresses.iter().map(|a| json!({"addresses": [a], "conditions": {"ready": true}})).collect();
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": format!("{name}-1"), "namespace": "shop",
                "labels": {"kubernetes.io/service-name": name}},
            "endpoints": endpoints, "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}]})
    }

    /// Creates the Service `shop/NAME` and an EndpointSlice with one address.
    pub(crate) async fn serve(&self, name: &str, port: u16, address: &str) -> Result<()> {
        let service = json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": name, "namespace": "shop"},
            "spec": {"ports": [{"name": "http", "port": port}]}});
        let items = [service, MemberCluster::slice(name, &[address])];
        self.plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).await
    }

    /// Creates the ServiceExport `shop/NAME`.
    pub(crate) async fn export(&self, name: &str) -> Result<()> {
        self.plane.apply(&export(name).to_string()).await
    }

    /// Waits until the import is ready and its EndpointSlices for kube-proxy have exactly these addresses.
    pub(crate) async fn wait_for_import(&self, name: &str, addresses: &[&str]) -> Result<()> {
        let what = format!("{} imports shop/{name} at {addresses:?}", self.plane.name());
        until_true(&what, WAIT_TIMEOUT, async || {
            let import = object(&self.plane, &format!("serviceimport/{name}")).await?;
            let ready = &import["status"]["conditions"][0];
            ensure!(ready["status"] == "True", "{ready}");
            let found = self.imported_addresses(name).await?;
            ensure!(found == addresses, "found {found:?}");
            Ok(true)
        })
        .await?;
        Ok(())
    }

    /// The addresses in the import's EndpointSlices for kube-proxy.
    pub(crate) async fn imported_addresses(&self, name: &str) -> Result<Vec<String>> {
        let import = object(&self.plane, &format!("serviceimport/{name}")).await?;
        let derived = &import["metadata"]["annotations"]["multicluster.kubernetes.io/derived-service"];
        let selector =
            format!("kubernetes.io/service-name={}", derived.as_str().context("no derived Service")?);
        let list = ["get", "endpointslices", "--namespace=shop", "--output=json", "--selector", &selector];
        let list: Value = serde_json::from_str(&self.plane.kubectl(&list).await?)?;
        let slices = list["items"].as_array().context("items")?.iter();
        let endpoints = slices.flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());
        let addresses = endpoints.filter_map(|e| Some(e["addresses"][0].as_str()?.to_owned()));
        let mut addresses: Vec<String> = addresses.collect();
        addresses.sort();
        Ok(addresses)
    }

    /// Waits until a condition of a ServiceExport has this reason.
    pub(crate) async fn wait_for_condition(&self, name: &str, condition: &str, reason: &str) -> Result<()> {
        let what = format!("{condition} of the export shop/{name} in {} is {reason}", self.plane.name());
        until_true(&what, WAIT_TIMEOUT, async || {
            let export = object(&self.plane, &format!("serviceexport/{name}")).await?;
            let conditions = export["status"]["conditions"].as_array().context("no conditions")?;
            let found = conditions.iter().find(|c| c["type"] == condition).context("no such condition")?;
            ensure!(found["reason"] == reason, "{found}");
            Ok(true)
        })
        .await?;
        Ok(())
    }

    /// The objects that Sealane manages in the namespace.
    pub(crate) async fn managed_objects(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for (kind, label) in [
            ("serviceimports", "app.kubernetes.io/managed-by=sealane-agent"),
            ("services", "app.kubernetes.io/managed-by=sealane-agent"),
            ("endpointslices", "endpointslice.kubernetes.io/managed-by=sealane-agent"),
        ] {
            let list = ["get", kind, "--namespace=shop", "--selector", label, "--output=name"];
            names.extend(self.plane.kubectl(&list).await?.lines().map(str::to_owned));
        }
        Ok(names)
    }
}

/// Starts two member clusters, each with one agent replica.
pub(crate) async fn pair(lab: &LocalLab) -> Result<(LocalFederation, MemberCluster, MemberCluster)> {
    pair_of(lab, &[]).await
}

/// Like `pair`, with extra API server arguments.
pub(crate) async fn pair_of(
    lab: &LocalLab,
    arguments: &[&str],
) -> Result<(LocalFederation, MemberCluster, MemberCluster)> {
    let federation = LocalFederation::of(lab, 1).await?;
    let shape = |name, index| arguments.iter().fold(Shape::new(name, index), |shape, arg| shape.with(arg));
    let (mut east, mut west) = tokio::try_join!(
        MemberCluster::enrol(&federation, lab, shape("east", 1), 1),
        MemberCluster::enrol(&federation, lab, shape("west", 3), 3),
    )?;
    tokio::try_join!(east.start("a", None), west.start("a", None))?;
    Ok((federation, east, west))
}
