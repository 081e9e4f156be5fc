//! `sealane federation install`, `cluster add` and `check --pre` against an API server that imitates EKS and AKS.
//!
//! No pod runs here, so each command is stopped when it starts to wait for pods. No agent joins, so the issuer is never
//! contacted.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{ChildProcess, LocalFederation, LocalLab, ProcessLauncher};
use sealane_tests::charts::{NAMESPACE, helm};
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use sealane_tests::{skip, tools};
use serde_json::{Value, json};
use std::time::Duration;

const ISSUER: &str = "https://oidc.eks.test-1.amazonaws.com/id/0A";
const ANNOTATION: &str = "service.beta.kubernetes.io/aws-load-balancer-";
const WEBHOOK: &str = "mutatingwebhookconfiguration/sealane-injection";
const INSTALL: [&str; 5] = ["federation", "install", "--kube-context", "eks", "--servers=1"];
/// The timeout for a command on a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(240);

#[test]
fn the_install_commands_adapt_to_the_platform() {
    let name = "the_install_commands_adapt_to_the_platform";
    if let Some(reason) = tools::missing(&[&tools::HELM]) {
        return skip(name, &reason);
    }
    with_plane(name, async |lab| {
        let cluster = EksCluster::start(lab).await?;
        cluster.refuses_fargate().await?;
        cluster.installs_servers_without_nodes().await?;
        cluster.adds_and_upgrades_the_cluster(lab).await
    });
}

/// A cluster with the AWS Load Balancer Controller and without nodes.
struct EksCluster {
    plane: ControlPlane,
    launcher: ProcessLauncher,
}

impl EksCluster {
    async fn start(lab: &LocalLab) -> Result<Self> {
        let plane = ControlPlane::start(lab, Shape::new("eks", 1).with_issuer(ISSUER)).await?;
        // This stand-in for the AWS Load Balancer Controller's webhook has no rules, so the API server never calls it.
        let webhook = json!({
            "name": "mpod.elbv2.k8s.aws", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"service": {"name": "aws-load-balancer-webhook-service", "namespace": "kube-system"}},
        });
        let configuration = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
            "metadata": {"name": "aws-load-balancer-webhook"}, "webhooks": [webhook],
        });
        plane.apply(&configuration.to_string()).await?;
        let bin = lab.directory("bin")?;
        for tool in [&tools::KUBECTL, &tools::HELM] {
            std::os::unix::fs::symlink(tool.ready().await?, bin.join(tool.name()))?;
        }
        let variables = [("PATH", bin.as_path()), ("KUBECONFIG", plane.kubeconfig()), ("HOME", lab.path())];
        let variables = variables.map(|(name, path)| (name.to_owned(), path.display().to_string()));
        Ok(EksCluster { launcher: lab.launcher().with(&variables), plane })
    }

    async fn get(&self, object: &str) -> Result<Value> {
        let args = ["get", object, "--namespace", NAMESPACE, "--output=json"];
        Ok(serde_json::from_str(&self.plane.kubectl(&args).await?)?)
    }

    /// The scheme and the target type of a Service's load balancer.
    async fn load_balancer(&self, service: &str) -> Result<Value> {
        let service = self.get(&format!("service/{service}")).await?;
        let annotation = |name| service["metadata"]["annotations"][format!("{ANNOTATION}{name}")].clone();
        Ok(json!([annotation("scheme"), annotation("nlb-target-type")]))
    }

    async fn refuses_fargate(&self) -> Result<()> {
        let metadata = json!({"name": "fargate-1", "labels": {"eks.amazonaws.com/compute-type": "fargate"}});
        self.plane
            .apply(&json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}).to_string())
            .await?;
        for args in [&INSTALL[..], &["check", "--pre", "--kube-context", "eks"]] {
            let output = self.launcher.output(args).await?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(!output.status.success() && text.contains("EKS Fargate is not supported"), "{text}");
        }
        ensure!(self.get(&format!("namespace/{NAMESPACE}")).await.is_err(), "something was installed");
        self.plane.kubectl(&["delete", "node/fargate-1"]).await.map(drop)
    }

    async fn installs_servers_without_nodes(&self) -> Result<()> {
        self.install_servers("first.invalid").await?;
        assert_eq!(self.load_balancer("sealane-federation-0").await?, json!(["internet-facing", "ip"]));
        let namespace = self.get(&format!("namespace/{NAMESPACE}")).await?;
        assert_eq!(namespace["metadata"]["labels"]["elbv2.k8s.aws/pod-readiness-gate-inject"], "enabled");

        // Simulate an uninstalled Helm release whose retained history has the address of a deleted load balancer. The
        // replacement load balancer already exists, and is internal.
        let kubeconfig = format!("--kubeconfig={}", self.plane.kubeconfig().display());
        helm(&[
            "uninstall",
            "sealane-federation",
            "--keep-history",
            "--no-hooks",
            "-n",
            NAMESPACE,
            &kubeconfig,
        ])?;
        let service = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": "sealane-federation-0", "namespace": NAMESPACE},
            "spec": {"type": "LoadBalancer", "ports": [{"name": "grpc", "port": 7443}]},
        });
        self.plane.apply(&service.to_string()).await?;
        self.install_servers("second.invalid").await?;
        assert_eq!(self.load_balancer("sealane-federation-0").await?, json!([null, null]));
        Ok(())
    }

    /// Runs `federation install`, and gives the server's Service a host name as the AWS Load Balancer Controller does.
    async fn install_servers(&self, host: &str) -> Result<()> {
        let mut install = self.launcher.start(host, &INSTALL)?;
        wait_for_step(&mut install, "determine the servers' external addresses").await?;
        let status =
            format!("--patch={}", json!({"status": {"loadBalancer": {"ingress": [{"hostname": host}]}}}));
        let patch =
            ["patch", "service/sealane-federation-0", "-n", NAMESPACE, "--subresource=status", &status];
        until_true("the Service exists", COMMAND_TIMEOUT, async || {
            self.plane.kubectl(&patch).await.map(|_| true)
        })
        .await?;
        wait_for_step(&mut install, "start the servers").await?;
        let servers = self.get("statefulset/sealane-federation").await?.to_string();
        ensure!(servers.contains(&format!("{host}:7443")), "{servers}");
        Ok(())
    }

    async fn adds_and_upgrades_the_cluster(&self, lab: &LocalLab) -> Result<()> {
        let federation = LocalFederation::create(lab, &[]).await?;
        let context = federation.context.display().to_string();
        let args = ["--context", &context, "cluster", "add", "eks", "--kube-context", "eks"];
        let add =
            async |log: &str| wait_for_step(&mut self.launcher.start(log, &args)?, "start the agent").await;
        add("add").await?;
        assert_eq!(self.load_balancer("sealane-gateway").await?, json!(["internet-facing", "ip"]));
        ensure!(self.get("deployment/sealane-gateway").await?.to_string().contains("--linger=150s"));
        let clusters: Value = serde_json::from_str(&federation.sealane(&["-o", "json", "clusters"]).await?)?;
        let added = &clusters["added"][0];
        assert_eq!(json!([added["issuer"], added["fetched"]]), json!([ISSUER, true]));

        // A user makes the load balancer internal, and the admissions enforcer of AKS extends the webhook's selector.
        let internal = format!("{ANNOTATION}scheme=internal");
        let annotate = ["annotate", "service/sealane-gateway", "-n", NAMESPACE, "--overwrite", &internal];
        self.plane.kubectl(&annotate).await?;
        let expression = json!({"key": "control-plane", "operator": "NotIn", "values": ["true"]});
        let path = "/webhooks/0/namespaceSelector/matchExpressions/-";
        let patch = format!("--patch={}", json!([{"op": "add", "path": path, "value": expression}]));
        self.plane
            .kubectl(&["patch", WEBHOOK, "--type=json", "--field-manager=admissionsenforcer", &patch])
            .await?;
        add("upgrade").await?;
        assert_eq!(self.load_balancer("sealane-gateway").await?, json!(["internal", "ip"]));
        Ok(())
    }
}

/// Waits until a command starts a step. Fails if the command exits first.
async fn wait_for_step(command: &mut ChildProcess, step: &str) -> Result<()> {
    let begun = |command: &ChildProcess| command.log_text().lines().any(|line| line == step);
    let waited =
        until_true(step, COMMAND_TIMEOUT, async || Ok(begun(command) || command.exit_status().is_some()))
            .await;
    waited.with_context(|| command.log_text())?;
    ensure!(begun(command), "the command ended before the step {step:?}: {}", command.log_text());
    Ok(())
}
