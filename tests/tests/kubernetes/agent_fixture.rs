//! A fixture: one API server with agent replicas, and the one-server federation that it joins.

use anyhow::{Context, Result};
use sealane_demo::harness::{ChildProcess, LocalFederation, LocalLab, inspect, wait};
use sealane_runtime::file::{self, FileAccess};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::control_plane::{ControlPlane, PooledControlPlane, Shape};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The lab network in which the agent replicas listen.
const NETWORK: u8 = 14;

/// The test cluster with its agent replicas. Dropping it stops them.
pub(crate) struct AgentFixture {
    // These fields are dropped in declaration order, so that the agents stop before the API server and the federation.
    pub(crate) replicas: BTreeMap<&'static str, ChildProcess>,
    pub(crate) plane: PooledControlPlane,
    pub(crate) federation: LocalFederation,
    /// The agent's command-line arguments for joining the federation.
    join_args: Vec<String>,
    /// The arguments of `sealane cluster add` with which the cluster was added.
    added: Vec<String>,
    pub(crate) token: PathBuf,
    lab: LocalLab,
}

/// Where the federation gets the keys of the cluster's issuer.
pub(crate) enum IssuerKeySource {
    /// The issuer's keys come from a file.
    File,
    /// The issuer's keys are fetched from the API server.
    Discovery,
}

impl AgentFixture {
    /// Creates a cluster with a join token, but without a running agent.
    pub(crate) async fn new(lab: &LocalLab) -> Result<Self> {
        let mut east = AgentFixture::bare(lab, Shape::new("east", 1)).await?;
        let out = east.token.to_string_lossy().into_owned();
        east.federation.sealane(&["token", "create", "--cluster", "east", "--out", &out]).await?;
        east.join_args = vec!["--join-token-file".to_owned(), out];
        Ok(east)
    }

    /// Creates the fixture's cluster and federation, without an agent or any join credential.
    async fn bare(lab: &LocalLab, shape: Shape) -> Result<Self> {
        let federation = LocalFederation::create(lab, &[]).await?;
        let plane = PooledControlPlane::acquire(lab, shape).await?;
        for namespace in ["sealane-system", "shop"] {
            plane.kubectl(&["create", "namespace", namespace]).await?;
        }
        let (token, lab) = (lab.path().join("east.token"), lab.clone());
        let (replicas, join_args, added) = (BTreeMap::new(), Vec::new(), Vec::new());
        Ok(AgentFixture { replicas, plane, federation, join_args, added, token, lab })
    }

    /// Creates a cluster that may join with tokens of its ServiceAccount `sealane-agent`. The token file has no token yet.
    pub(crate) async fn added(lab: &LocalLab, issuer: IssuerKeySource) -> Result<Self> {
        let shape = match issuer {
            IssuerKeySource::File => Shape::new("east", 1),
            IssuerKeySource::Discovery => Shape::new("east", 1).issuing_under_its_address(),
        };
        let mut east = AgentFixture::bare(lab, shape).await?;
        east.plane
            .kubectl(&["create", "serviceaccount", "sealane-agent", "--namespace=sealane-system"])
            .await?;
        east.install_export_crd(&["v1beta1", "v1alpha1"]).await?;
        let file = |path: &Path| path.display().to_string();
        east.added = match issuer {
            IssuerKeySource::File => {
                let jwks = lab.path().join("east.jwks");
                std::fs::write(&jwks, east.plane.kubectl(&["get", "--raw", "/openid/v1/jwks"]).await?)?;
                vec!["--jwks".to_owned(), file(&jwks)]
            }
            IssuerKeySource::Discovery => {
                let url = format!("https://{}", east.plane.address());
                vec!["--oidc-issuer".to_owned(), url, "--oidc-ca".to_owned(), file(&east.plane.authority())]
            }
        };
        east.add().await?;
        Ok(east)
    }

    /// Adds the cluster to the federation, or updates it, and configures its agents with the printed arguments.
    pub(crate) async fn add(&mut self) -> Result<()> {
        let mut args = vec!["-o", "json", "cluster", "add", "east"];
        args.extend(self.added.iter().map(String::as_str));
        let printed: Value = serde_json::from_str(&self.federation.sealane(&args).await?)?;
        let text = |field: &str| printed[field].as_str().unwrap_or_default().to_owned();
        self.join_args = vec![format!("--join-token-projected={}", self.token.display())];
        self.join_args.push(format!("--join-cluster={}", text("cluster")));
        self.join_args.push(format!("--join-federation={}", text("federation")));
        self.join_args.push(format!("--join-root={}", text("root")));
        for server in printed["servers"].as_array().context("servers")? {
            self.join_args.push(format!("--join-server={}", server.as_str().unwrap_or_default()));
        }
        Ok(())
    }

    /// The audience that a ServiceAccount token needs in order to join the federation.
    pub(crate) fn audience(&self) -> String {
        let stated = self.join_args.iter().find_map(|arg| arg.strip_prefix("--join-federation="));
        stated.unwrap_or_default().to_owned()
    }

    /// Writes a new token for a ServiceAccount of `sealane-system` to the agent's token file, as the kubelet does.
    pub(crate) async fn project(&self, account: &str, audience: &str) -> Result<()> {
        self.project_of(&self.plane, account, audience).await
    }

    /// Writes a ServiceAccount token that another cluster's API server issued to the agent's token file.
    pub(crate) async fn project_of(&self, plane: &ControlPlane, account: &str, audience: &str) -> Result<()> {
        let audience = format!("--audience={audience}");
        let args = ["create", "token", account, "--namespace=sealane-system", "--duration=10m", &audience];
        let token = plane.kubectl(&args).await?;
        Ok(file::write(&self.token, token.as_bytes(), FileAccess::Private)?)
    }

    /// Creates the fixture, and installs the ServiceExport CRD in its cluster.
    pub(crate) async fn with_crds(lab: &LocalLab) -> Result<Self> {
        let east = AgentFixture::new(lab).await?;
        east.install_export_crd(&["v1beta1", "v1alpha1"]).await?;
        Ok(east)
    }

    /// Installs the ServiceExport CRD with these versions. The first is the storage version.
    pub(crate) async fn install_export_crd(&self, versions: &[&str]) -> Result<()> {
        let schema = json!({"openAPIV3Schema": {
            "type": "object", "x-kubernetes-preserve-unknown-fields": true,
        }});
        let version = |(at, name): (usize, &&str)| json!({"name": name, "served": true, "storage": at == 0, "subresources": {"status": {}}, "schema": schema});
        let versions: Vec<Value> = versions.iter().enumerate().map(version).collect();
        let approved = "https://github.com/kubernetes-sigs/mcs-api";
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "serviceexports.multicluster.x-k8s.io",
                "annotations": {"api-approved.kubernetes.io": approved}},
            "spec": {"group": "multicluster.x-k8s.io", "scope": "Namespaced", "versions": versions,
                "names": {"plural": "serviceexports", "singular": "serviceexport", "kind": "ServiceExport",
                    "listKind": "ServiceExportList"}},
        });
        self.plane.apply(&crd.to_string()).await?;
        self.plane.wait_for_crds().await
    }

    /// Exports `shop/cart`, whose endpoints are in two slices.
    pub(crate) async fn export(&self, version: &str) -> Result<()> {
        let service = json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": "cart", "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}});
        let export = json!({"apiVersion": format!("multicluster.x-k8s.io/{version}"), "kind": "ServiceExport",
            "metadata": {"name": "cart", "namespace": "shop"}});
        self.plane
            .apply(&list(&[service, slice("cart-1", "10.0.0.1"), slice("cart-2", "10.0.0.2"), export]))
            .await
    }

    /// Applies these EndpointSlices of `shop/cart`.
    pub(crate) async fn slices(&self, slices: &[(&str, &str)]) -> Result<()> {
        let slices: Vec<Value> = slices.iter().map(|(name, address)| slice(name, address)).collect();
        self.plane.apply(&list(&slices)).await
    }

    /// Starts a replica with this kubeconfig, or as the cluster's admin.
    pub(crate) fn start(&mut self, replica: &'static str, kubeconfig: Option<&Path>) -> Result<()> {
        let binary = self.lab.launcher().binary().to_owned();
        self.start_binary(&binary, replica, kubeconfig)
    }

    /// Starts a replica of this `sealane` binary.
    pub(crate) fn start_binary(
        &mut self,
        binary: &Path,
        replica: &'static str,
        kubeconfig: Option<&Path>,
    ) -> Result<()> {
        let kubeconfig = kubeconfig.unwrap_or_else(|| self.plane.kubeconfig()).display().to_string();
        let directory = self.lab.path().join(format!("east-{replica}")).display().to_string();
        let listen = self.address(replica, 7450).to_string();
        let admin = self.admin(replica).to_string();
        let arguments = [
            "agent",
            "run",
            "--source",
            "kubernetes",
            "--dir",
            &directory,
            "--kubeconfig",
            &kubeconfig,
            "--namespace",
            "sealane-system",
            "--replica",
            replica,
            "--listen",
            &listen,
            "--admin-listen",
            &admin,
        ];
        let arguments: Vec<&str> =
            arguments.into_iter().chain(self.join_args.iter().map(String::as_str)).collect();
        let process = self.lab.launcher().of(binary).start(&format!("east-{replica}"), &arguments)?;
        self.replicas.insert(replica, process);
        Ok(())
    }

    /// Starts a replica, and waits until it serves.
    pub(crate) async fn started(&mut self, replica: &'static str) -> Result<()> {
        self.start(replica, None)?;
        self.replica(replica)?;
        self.replicas.get_mut(replica).context("it was just started")?.ready().await
    }

    pub(crate) fn replica(&self, replica: &str) -> Result<&ChildProcess> {
        self.replicas.get(replica).with_context(|| format!("no replica {replica} runs"))
    }

    fn address(&self, replica: &str, port: u16) -> SocketAddr {
        let host = replica.bytes().next().map_or(1, |letter| letter - b'a' + 1);
        self.lab.socket(NETWORK, host, port)
    }

    fn admin(&self, replica: &str) -> SocketAddr {
        self.address(replica, 7451)
    }

    /// The status that an agent replica reports at its admin port.
    pub(crate) async fn status(&self, replica: &str) -> Result<Value> {
        inspect::agent(self.admin(replica)).await
    }

    /// Waits until a replica's status passes the check.
    pub(crate) async fn until(
        &self,
        what: &str,
        replica: &str,
        expected: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let looked = wait::until(what, WAIT_TIMEOUT, async || {
            let status = self.status(replica).await?;
            anyhow::ensure!(expected(&status), "it says {}", brief(&status));
            Ok(Some(status))
        });
        Ok(looked.await?.0)
    }
}

fn brief(status: &Value) -> Value {
    json!({"source": status["source"], "session": status["session"], "lease": status["lease"],
        "exports": status["exports"], "not_ready": status["not_ready"]})
}

/// The number of `shop/cart` endpoints in an agent's status.
pub(crate) fn endpoints(status: &Value) -> Option<u64> {
    status["exports"]["shop/cart"]["endpoints"].as_u64()
}

/// The status text about resources that the agent cannot read.
pub(crate) fn unavailable(status: &Value) -> &str {
    status["source"]["unavailable"].as_str().unwrap_or_default()
}

fn slice(name: &str, address: &str) -> Value {
    json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": name, "namespace": "shop", "labels": {"kubernetes.io/service-name": "cart"}},
        "endpoints": [{"addresses": [address], "conditions": {"ready": true}}],
        "ports": [{"name": "", "port": 8080, "protocol": "TCP"}]})
}

fn list(items: &[Value]) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()
}

/// The holder of the agents' Lease, or empty if there is none.
pub(crate) async fn lease_holder(plane: &ControlPlane) -> Result<String> {
    let holder = "--output=jsonpath={.spec.holderIdentity}";
    plane.kubectl(&["get", "lease/sealane-agent", "--namespace=sealane-system", holder]).await
}
