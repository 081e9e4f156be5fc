//! Runs procedures of the manual in pods: change a server's address, replace the federation's root, revoke an administrator,
//! remove servers, and bring a cluster back with a join token.

use crate::first_call::CliUser;
use crate::lost_volume::status;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_lab::faults::shim;
use sealane_tests::charts::{self, NAMESPACE};
use sealane_tests::clusters::command::run;
use sealane_tests::clusters::{Environment, Product, export, in_clusters, two_flat_clusters};
use serde_json::{Value, json};
use std::time::Duration;

/// Longer than the kubelet takes to deliver a changed Secret.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);
const SERVERS: &str = "statefulset/sealane-federation";
/// Longer than a certificate of 7 days can be renewed.
const ABSENCE_S: u64 = 40 * 24 * 3600;

#[test]
fn procedures_of_the_manual_work_in_pods() {
    in_clusters("procedures_of_the_manual_work_in_pods", async |env_dir| {
        let product = Product { servers: 3, ..Product::of_this_build().await? };
        let environment = Environment::up_with(env_dir, &two_flat_clusters()[..1], &product).await?;
        change_address(&environment).await.context("change a server's address")?;
        check_export(&environment, 1).await?;
        let user = CliUser::new(&environment, &product);
        rotate_root(&environment, &user).await.context("rotate the root")?;
        check_export(&environment, 2).await?;
        revoke_root(&environment, &user).await.context("replace a stolen root")?;
        check_export(&environment, 3).await?;
        revoke_administrator(&user).await.context("revoke an administrator")?;
        let three_servers = server_values(&environment).await?;
        remove_servers(&environment).await.context("remove servers")?;
        let values = upgrade_servers(&environment, |values| *values = three_servers).await?;
        wait_for_servers(&environment, &values).await.context("add them again")?;
        // The last procedure moves the clock, which works only with one server.
        remove_servers(&environment).await.context("remove them again")?;
        check_export(&environment, 4).await?;
        bring_cluster_back(&environment).await.context("bring a cluster back")?;
        check_export(&environment, 5).await
    });
}

async fn kubectl(environment: &Environment, args: &[&str]) -> Result<String> {
    environment.kubectl("east", &[&["--namespace", NAMESPACE], args].concat()).await
}

async fn server_values(environment: &Environment) -> Result<Value> {
    let values = environment.helm("east", &["get", "values", "sealane-federation", "--output=json"]).await?;
    Ok(serde_json::from_str(&values)?)
}

/// Runs `helm upgrade` with changed values, and returns them.
async fn upgrade_servers(environment: &Environment, change: impl FnOnce(&mut Value)) -> Result<Value> {
    let mut values = server_values(environment).await?;
    change(&mut values);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, values.to_string())?;
    let (chart, path) = (charts::path("sealane-federation"), file.path().to_string_lossy());
    environment
        .helm("east", &["upgrade", "sealane-federation", &chart.to_string_lossy(), "--values", &path])
        .await?;
    Ok(values)
}

/// Waits until the servers are rolled out, and the voters have exactly the addresses in the values.
async fn wait_for_servers(environment: &Environment, values: &Value) -> Result<()> {
    environment.rolled_out("east", SERVERS).await?;
    let expected = values["servers"]["addresses"].as_array().context("no addresses")?;
    let expected: Vec<Value> = expected.iter().map(|server| json!([server["grpc"], true])).collect();
    until_true("the servers have the addresses of the values", STEP_TIMEOUT, async || {
        let status = status(environment).await?;
        let servers = status["servers"].as_array().context("no servers")?;
        let found: Vec<Value> =
            servers.iter().map(|server| json!([server["address"], server["voter"]])).collect();
        ensure!(
            found.len() == expected.len() && expected.iter().all(|server| found.contains(server)),
            "{found:?}"
        );
        Ok(true)
    })
    .await
    .map(drop)
}

/// Removes the server that has this address, by the id that `sealane status` shows.
async fn remove_server(environment: &Environment, address: &Value) -> Result<()> {
    let status = status(environment).await?;
    let mut servers = status["servers"].as_array().into_iter().flatten();
    let id = &servers
        .find(|server| server["address"] == *address)
        .with_context(|| format!("no {address} in {status}"))?["id"];
    environment.sealane("east", &["server", "remove", &id.to_string()]).await.map(drop)
}

async fn change_address(environment: &Environment) -> Result<()> {
    let mut old = Value::Null;
    let values = upgrade_servers(environment, |values| {
        old = values["servers"]["addresses"][2]["grpc"].clone();
        let (node, _) = old.as_str().and_then(|address| address.rsplit_once(':')).unwrap();
        values["servers"]["addresses"][2] =
            json!({"grpc": format!("{node}:30543"), "status": format!("{node}:30544")});
        values["external"]["nodePorts"][2] = json!({"grpc": 30_543, "status": 30_544});
    })
    .await?;
    remove_server(environment, &old).await?;
    kubectl(environment, &["delete", "pvc", "state-sealane-federation-2", "--wait=false"]).await?;
    kubectl(environment, &["delete", "pod", "sealane-federation-2"]).await?;
    wait_for_servers(environment, &values).await
}

const ROTATE_ROOT: [&str; 4] =
    ["federation-root", "rotate", "--secret=sealane-federation", "--kube-context=east"];

async fn rotate_root(environment: &Environment, user: &CliUser<'_>) -> Result<()> {
    user.json(&ROTATE_ROOT).await?;
    kubectl(environment, &["rollout", "restart", SERVERS]).await?;
    wait_for_servers(environment, &server_values(environment).await?).await
}

async fn revoke_root(environment: &Environment, user: &CliUser<'_>) -> Result<()> {
    user.json(&[&ROTATE_ROOT[..], &["--now"]].concat()).await?;
    let pods = ["sealane-federation-0", "sealane-federation-1", "sealane-federation-2"];
    kubectl(environment, &[&["delete", "pod"], &pods[..]].concat()).await?;
    wait_for_servers(environment, &server_values(environment).await?).await?;
    until_true("the agent is locked out", STEP_TIMEOUT, async || {
        Ok(environment.member("east", "east").await?["standing"] != "live")
    })
    .await?;
    let token = tempfile::NamedTempFile::new()?;
    std::fs::write(&token, environment.sealane("east", &["token", "create", "--cluster", "east"]).await?)?;
    let mut rejoin = environment.command("kubectl")?;
    rejoin.args([
        "--context=east",
        "--namespace",
        NAMESPACE,
        "exec",
        "-i",
        "sealane-agent-0",
        "--",
        "/sealane",
    ]);
    rejoin.args(["federation-root", "rejoin", "--dir", "/var/lib/sealane", "--token-file", "-"]);
    rejoin.stdin(token.reopen()?);
    run(&mut rejoin.into(), STEP_TIMEOUT).await?;
    let agents = "app.kubernetes.io/name=sealane,app.kubernetes.io/component=agent";
    kubectl(environment, &["delete", "pvc,pod", "-l", agents]).await?;
    environment.rolled_out("east", "statefulset/sealane-agent").await
}

async fn revoke_administrator(user: &CliUser<'_>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let ada = folder.path().join("ada").display().to_string();
    user.json(&["admin", "create", "ada", "--out", &ada, "--federation-context=east"]).await?;
    let as_ada = ["--credentials", &ada, "admin", "list"];
    user.json(&as_ada).await?;
    user.json(&["admin", "revoke", "ada", "--federation-context=east"]).await?;
    until_true("ada is refused", STEP_TIMEOUT, async || {
        let refusal = user.refused(&as_ada).await?;
        ensure!(refusal.contains("revoked"), "{refusal}");
        Ok(true)
    })
    .await
    .map(drop)
}

async fn remove_servers(environment: &Environment) -> Result<()> {
    let values = server_values(environment).await?;
    for pod in [2, 1] {
        remove_server(environment, &values["servers"]["addresses"][pod]["grpc"]).await?;
    }
    let fewer = upgrade_servers(environment, |values| {
        values["servers"]["replicas"] = json!(1);
        values["servers"]["addresses"] = json!([values["servers"]["addresses"][0]]);
        values["external"]["nodePorts"] = json!([values["external"]["nodePorts"][0]]);
    })
    .await?;
    wait_for_servers(environment, &fewer).await?;
    kubectl(environment, &["delete", "pvc", "state-sealane-federation-2", "state-sealane-federation-1"])
        .await
        .map(drop)
}

async fn bring_cluster_back(environment: &Environment) -> Result<()> {
    let before = environment.member("east", "east").await?;
    let agents = "statefulset/sealane-agent";
    kubectl(environment, &["scale", agents, "--replicas=0"]).await?;
    kubectl(environment, &["wait", "pod/sealane-agent-0", "--for=delete", "--timeout=55s"]).await?;
    let folder = tempfile::tempdir()?;
    let library = format!(
        "--from-file=clock.so={}",
        shim::build(folder.path(), "clock")?.context(shim::NO_COMPILER)?.display()
    );
    kubectl(environment, &["create", "configmap", "clock", &library]).await?;
    shift_clock(environment, SERVERS).await?;
    environment.rolled_out("east", SERVERS).await?;
    shift_clock(environment, agents).await?;
    kubectl(environment, &["scale", agents, "--replicas=1"]).await?;
    until_true("the agent asks for a token", STEP_TIMEOUT, async || {
        Ok(kubectl(environment, &["logs", "sealane-agent-0"])
            .await?
            .contains("sealane token create --cluster east"))
    })
    .await?;
    kubectl(environment, &["delete", "secret", "sealane-join-token", "--ignore-not-found"]).await?;
    environment.provision_join_token("east", "east").await?;
    until_true("east is back", STEP_TIMEOUT, async || {
        let now = environment.member("east", "east").await?;
        ensure!(now["standing"] == "live" && now["certificate_expired"] == false, "{now}");
        for same in ["id", "trust_domain", "joined", "exports"] {
            ensure!(now[same] == before[same], "{same}: {now}, and before: {before}");
        }
        Ok(true)
    })
    .await?;
    environment.rolled_out("east", agents).await
}

/// Sets the clocks of a workload's containers ahead.
async fn shift_clock(environment: &Environment, workload: &str) -> Result<()> {
    let object: Value =
        serde_json::from_str(&kubectl(environment, &["get", workload, "--output=json"]).await?)?;
    let env = json!([{"name": "LD_PRELOAD", "value": "/clock/clock.so"}, {"name": "SEALANE_CLOCK_SHIFT", "value": ABSENCE_S.to_string()}]);
    let mounts = json!([{"name": "clock", "mountPath": "/clock"}]);
    let mut spec = json!({"volumes": [{"name": "clock", "configMap": {"name": "clock"}}]});
    for list in ["initContainers", "containers"] {
        let containers = object["spec"]["template"]["spec"][list].as_array().into_iter().flatten();
        spec[list] =
            containers.map(|old| json!({"name": old["name"], "env": env, "volumeMounts": mounts})).collect();
    }
    let patch = json!({"spec": {"template": {"spec": spec}}});
    kubectl(environment, &["patch", workload, "--patch", &patch.to_string()]).await.map(drop)
}

/// Creates another ServiceExport, and waits until the servers have `count`.
async fn check_export(environment: &Environment, count: u64) -> Result<()> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    environment.apply("east", &namespace.to_string()).await?;
    environment.apply("east", &export(&format!("service-{count}")).to_string()).await?;
    until_true("the servers have the export", STEP_TIMEOUT, async || {
        Ok(environment.member("east", "east").await?["exports"] == count)
    })
    .await
    .map(drop)
}
