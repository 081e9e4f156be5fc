//! Charts that are rendered and applied, as by Argo CD, Flux and `kubectl apply`. The installation works with CoreDNS's
//! standard role. After its objects are deleted, one command removes the leftovers. `installed` declares the tests.

use crate::clusters::{POD_START_TIMEOUT, answers, exec};
use crate::first_call::INSTALL_TIMEOUT;
use crate::snapshot::ClusterSnapshot;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::{NAMESPACE, render};
use sealane_tests::clusters::command;
use sealane_tests::clusters::{Environment, ObjectKind, Product, export};
use sealane_tests::{WAIT_TIMEOUT, binary};
use serde_json::{Value, json};
use std::time::Duration;

/// The time allowed for names to resolve. CoreDNS discovers new kinds only periodically.
const DNS_TIMEOUT: Duration = Duration::from_secs(90);
/// The ClusterRole of CoreDNS.
const COREDNS_ROLE: &str = "clusterrole/system:coredns";
/// Objects that `sealane uninstall` keeps, because users created them.
const KEPT: [&str; 1] = ["Secret sealane-system sealane-join-token"];

pub(crate) async fn install_and_remove(environment: &Environment) -> Result<()> {
    // Unlike Helm's hook, `sealane uninstall` refuses to run while a pod of another namespace has an agent's labels.
    let unlabel = ["label", "--namespace=shop", "pod/client", "app.kubernetes.io/component-"];
    environment.kubectl("east", &unlabel).await?;
    environment.install_federation("east", &Product::of_this_build().await?).await?;
    crds(environment).await?;
    environment.apply("east", &export("echo").to_string()).await?;
    let before = ClusterSnapshot::when_stable(environment, "east").await?;

    environment.provision_join_token("east", "east").await?;
    let values = ["cluster.network=flat", "rbac.coreDNS.create=true", "agent.lingerSeconds=0"];
    let rendered = render("sealane-cluster", None, &values)?;
    environment.apply("east", &rendered).await?;
    environment.rolled_out("east", "statefulset/sealane-agent").await?;
    let ready = ["wait", "--namespace=shop", "--for=condition=Ready", "serviceimport/echo", "--timeout=10s"];
    until_true("east imports", WAIT_TIMEOUT, async || {
        environment.kubectl("east", &ready).await.map(|_| true)
    })
    .await?;
    until_true("CoreDNS answers for the clusterset", DNS_TIMEOUT, async || {
        let output = exec(environment, "east", &["nslookup", "echo.shop.svc.clusterset.local"]).await?;
        Ok(output.contains("Name:"))
    })
    .await?;
    answers(environment, "east", "echo.shop.svc.clusterset.local", "east").await?;
    // Applying the rendered charts again changes nothing.
    environment.apply("east", &rendered).await?;
    environment.kubectl("east", &ready).await?;

    delete(environment, &rendered).await?;
    let left = environment.kubectl("east", &["get", "serviceimports", "--all-namespaces"]).await?;
    ensure!(left.contains("echo"), "nothing is left to be removed: {left}");
    run(environment, &["uninstall", "--yes"]).await?;
    before.wait_until_restored_except(environment, "east", &KEPT).await
}

/// Checks that CoreDNS, started with the standard RBAC permissions of Kubernetes installers, still resolves the cluster's
/// own names.
pub(crate) async fn standard_dns(environment: &Environment) -> Result<()> {
    let role: Value =
        serde_json::from_str(&environment.kubectl("east", &["get", COREDNS_ROLE, "--output=json"]).await?)?;
    let rules = role["rules"].as_array().context("no rules")?;
    let standard: Vec<&Value> =
        rules.iter().filter(|r| r["apiGroups"] != json!(["multicluster.x-k8s.io"])).collect();
    ensure!(standard.len() + 1 == rules.len(), "{rules:?}");
    let patch = format!("--patch={}", json!({"rules": standard}));
    environment.kubectl("east", &["patch", COREDNS_ROLE, "--type=merge", &patch]).await?;
    let can_list = [
        "auth",
        "can-i",
        "list",
        "serviceimports",
        "--all-namespaces",
        "--as=system:serviceaccount:kube-system:coredns",
    ];
    until_true("no other role lets CoreDNS read imports", WAIT_TIMEOUT, async || {
        Ok(environment
            .kubectl("east", &can_list)
            .await
            .is_err_and(|error| error.to_string().ends_with(": no")))
    })
    .await?;
    restart_dns(environment).await?;
    answers(environment, "east", "echo.shop.svc.cluster.local", "east").await
}

/// Restarts CoreDNS, and waits until only a pod with the current configuration and permissions runs.
pub(crate) async fn restart_dns(environment: &Environment) -> Result<()> {
    let at = ["--namespace=kube-system", "deployment/coredns"];
    environment.kubectl("east", &[&["rollout", "restart"], &at[..]].concat()).await?;
    environment.kubectl("east", &[&["rollout", "status", "--timeout=55s"], &at[..]].concat()).await?;
    // Wait until the old CoreDNS pod is gone: a rollout counts as complete while that pod is still terminating, and it may
    // still answer.
    let system = environment.namespace("east", "kube-system");
    until_true("the old CoreDNS is gone", POD_START_TIMEOUT, async || {
        Ok(system.fields(ObjectKind::Pod, "", "/metadata/deletionTimestamp").await?.is_empty())
    })
    .await
    .map(drop)
}

/// Checks that the CRD Job succeeds, and that deleting it keeps the CRDs.
async fn crds(environment: &Environment) -> Result<()> {
    let rendered = render("sealane-crds", None, &[])?;
    environment.apply("east", &rendered).await?;
    let label = "--selector=app.kubernetes.io/name=sealane-crds";
    let done = ["wait", "job", "--namespace", NAMESPACE, label, "--for=condition=Complete", "--timeout=10s"];
    until_true("the Job is done", POD_START_TIMEOUT, async || {
        environment.kubectl("east", &done).await.map(|_| true)
    })
    .await?;
    delete(environment, &rendered).await?;
    let there = environment.kubectl("east", &["get", "crd", "--output=name"]).await?;
    ensure!(there.lines().count() == 9, "{there}");
    Ok(())
}

/// Deletes the rendered objects without any hooks, as GitOps tools do.
async fn delete(environment: &Environment, rendered: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), rendered)?;
    let filename = format!("--filename={}", file.path().display());
    environment.kubectl("east", &["delete", "--ignore-not-found", &filename]).await.map(drop)
}

/// Runs the CLI as users do on their own machine (docs/operate/uninstall.md and dns.md), and returns its output.
pub(crate) async fn run(environment: &Environment, arguments: &[&str]) -> Result<String> {
    let program = tokio::task::spawn_blocking(binary::path).await??;
    let mut command = environment.command(&program.display().to_string())?;
    command.args(arguments).args(["--kube-context=east", "--kubeconfig"]).arg(environment.kubeconfig());
    command::run(&mut command.into(), INSTALL_TIMEOUT).await
}
