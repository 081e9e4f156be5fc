//! Founding a federation on Kubernetes: `sealane kubernetes enter` against a real API server with the chart's RBAC, and real
//! servers on its output.

use anyhow::{Context, Result, ensure};
use sealane_client::credentials::Context as AdminContext;
use sealane_client::rest::StatusClient;
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{ChildProcess, LocalLab};
use sealane_tests::charts::{NAMESPACE, helm, path, render};
use sealane_tests::control_plane::{PooledControlPlane, Shape};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip, tools};
use std::collections::BTreeSet;
use std::path::PathBuf;

const COUNT: usize = 3;
/// The number of the test lab's subnet for the servers' addresses.
const NETWORK: u8 = 14;

/// Simulates three server pods.
struct ServerPods<'a> {
    lab: &'a LocalLab,
    kubeconfig: String,
}

impl ServerPods<'_> {
    fn dir(&self, at: usize) -> PathBuf {
        self.lab.path().join(format!("pod-{at}/server"))
    }

    fn admin(&self, at: usize) -> PathBuf {
        self.lab.path().join(format!("pod-{at}/admin"))
    }

    async fn enter(&self, at: usize) -> Result<()> {
        self.lab.launcher().run(&self.enter_command(at)).await.map(drop)
    }

    /// The `sealane kubernetes enter` command line of a pod.
    fn enter_command(&self, at: usize) -> Vec<String> {
        let server = |i: usize| {
            let host = u8::try_from(i + 1).unwrap_or(u8::MAX);
            let socket = |port| self.lab.socket(NETWORK, host, port);
            format!("--server=sealane-federation-{i}={},{}", socket(7443), socket(7444))
        };
        let mut args = vec!["kubernetes".to_owned(), "enter".to_owned()];
        args.extend((0..COUNT).map(server));
        args.extend([
            format!("--dir={}", self.dir(at).display()),
            format!("--admin-out={}", self.admin(at).display()),
            format!("--pod=sealane-federation-{at}"),
            format!("--kubeconfig={}", self.kubeconfig),
            format!("--namespace={NAMESPACE}"),
            "--secret=sealane-federation".to_owned(),
        ]);
        args
    }

    fn run(&self, at: usize) -> Result<ChildProcess> {
        let dir = self.dir(at).display().to_string();
        self.lab.launcher().start(&format!("pod-{at}"), &["federation", "run", "--dir", &dir])
    }

    /// The ids of the voters, as one server reports them.
    async fn voters(&self, at: usize) -> Result<BTreeSet<u64>> {
        let client = StatusClient::new(AdminContext::load(&self.admin(at))?).consistent(true);
        let servers = client.servers().await?.servers;
        Ok(servers.iter().filter(|s| s.voter).map(|s| s.id).collect())
    }

    async fn wait_for_voters(&self, at: usize, expected: &[u64]) -> Result<()> {
        let expected = expected.iter().copied().collect();
        let what = format!("the voters are {expected:?}");
        until_true(&what, WAIT_TIMEOUT, async || Ok(self.voters(at).await.is_ok_and(|v| v == expected)))
            .await?;
        Ok(())
    }
}

/// Starts an API server with the federation chart's objects. Returns it with a kubeconfig that has the server pods' RBAC
/// permissions.
pub(crate) async fn hub(lab: &LocalLab) -> Result<(PooledControlPlane, String)> {
    let plane = PooledControlPlane::acquire(lab, Shape::new("home", 5)).await?;
    plane.kubectl(&["create", "namespace", NAMESPACE]).await?;
    plane.apply(&render("sealane-federation", None, &[])?).await?;
    let account = format!("system:serviceaccount:{NAMESPACE}:sealane-federation");
    let kubeconfig = plane.kubeconfig_of(&account, "")?.display().to_string();
    Ok((plane, kubeconfig))
}

/// Starts the API server that hosts the federation, and returns it with its simulated server pods.
async fn home(lab: &LocalLab) -> Result<(PooledControlPlane, ServerPods<'_>)> {
    let (plane, kubeconfig) = hub(lab).await?;
    Ok((plane, ServerPods { lab, kubeconfig }))
}

#[test]
fn a_federation_is_founded_once_and_a_first_server_that_lost_its_disk_joins_it() {
    let needed = [&tools::ETCD, &tools::API_SERVER, &tools::KUBECTL, &tools::HELM];
    if let Some(reason) = tools::missing(&needed) {
        return skip("a_federation_is_founded_once_and_a_first_server_that_lost_its_disk_joins_it", &reason);
    }
    in_lab(async |lab| {
        let (plane, pods) = home(lab).await?;
        let recorded = async || {
            let id = "--output=jsonpath={.data.federation}";
            plane.kubectl(&["--namespace", NAMESPACE, "get", "secret/sealane-federation", id]).await
        };

        // The second server starts before the federation exists, and waits for it.
        let founding = async {
            pods.enter(0).await?;
            pods.run(0)
        };
        let (first, ()) = tokio::try_join!(founding, pods.enter(1))?;
        let _second = pods.run(1)?;
        pods.enter(2).await?;
        let _third = pods.run(2)?;
        pods.wait_for_voters(1, &[1, 2, 3]).await?;
        let federation = recorded().await?;
        ensure!(!federation.is_empty());

        let mark = "--output=jsonpath={.metadata.annotations}";
        let mark =
            plane.kubectl(&["--namespace", NAMESPACE, "get", "secret/sealane-federation", mark]).await?;
        ensure!(mark.contains("sealane.dev/federation"), "{mark}");

        // Simulate a recreated server pod. Its disk stays unchanged, and so does the federation's Secret, although the
        // rendered chart is applied again.
        plane.apply(&render("sealane-federation", None, &[])?).await?;
        let version = "--output=jsonpath={.metadata.resourceVersion}";
        let version = ["--namespace", NAMESPACE, "get", "secret/sealane-federation", version];
        let (before, written) =
            (std::fs::read(pods.dir(1).join("server.json"))?, plane.kubectl(&version).await?);
        pods.enter(1).await?;
        ensure!(std::fs::read(pods.dir(1).join("server.json"))? == before);
        ensure!(plane.kubectl(&version).await? == written, "the Secret was written again");

        // The server that created the federation loses its volume, and rejoins as a new server.
        drop(first);
        std::fs::remove_dir_all(pods.dir(0))?;
        pods.enter(0).await?;
        let _first = pods.run(0)?;
        pods.wait_for_voters(1, &[2, 3, 4]).await?;
        ensure!(recorded().await? == federation, "another federation is recorded");

        // Another server loses its volume. The server that rejoined earlier can admit it, because that server has the root
        // key.
        drop(_second);
        std::fs::remove_dir_all(pods.dir(1))?;
        pods.enter(1).await?;
        let _second = pods.run(1)?;
        pods.wait_for_voters(0, &[3, 4, 5]).await?;

        // If the federation's Secret is emptied and the first server's disk is lost, no new federation is created. A server
        // that still has its disk writes the federation's record to the Secret again.
        let emptied = ["patch", "secret/sealane-federation", "--type=merge", r#"--patch={"data":null}"#];
        plane.kubectl(&[&["--namespace", NAMESPACE][..], &emptied].concat()).await?;
        drop(_first);
        std::fs::remove_dir_all(pods.dir(0))?;
        let refused = pods.enter(0).await.err().context("a second federation was founded")?;
        ensure!(format!("{refused:#}").contains("No new federation is created"), "{refused:#}");
        ensure!(recorded().await?.is_empty() && !pods.dir(0).exists());
        pods.enter(2).await?;
        ensure!(recorded().await? == federation, "it was not recorded again");
        pods.enter(0).await?;
        let _first = pods.run(0)?;
        pods.wait_for_voters(1, &[3, 5, 6]).await.context("the one that came back")?;

        // A server refuses to start if the Secret records another federation's ID.
        let other = r#"--patch={"stringData":{"federation":"00000000000000000000000000000000"}}"#;
        plane.kubectl(&["--namespace", NAMESPACE, "patch", "secret/sealane-federation", other]).await?;
        let refused = pods.enter(2).await.err().context("a foreign record was taken")?;
        ensure!(format!("{refused:#}").contains("one of them was changed"), "{refused:#}");
        let marked = "sealane.dev/federation=00000000000000000000000000000000";
        let mark = ["annotate", "--overwrite", "secret/sealane-federation", marked];
        plane.kubectl(&[&["--namespace", NAMESPACE][..], &mark].concat()).await?;
        let refused = pods.enter(2).await.err().context("a foreign record was taken")?;
        ensure!(format!("{refused:#}").contains("belongs to the federation"), "{refused:#}");
        Ok(())
    });
}

/// The first server restores the backup when all servers are lost and only the Secret and a backup remain.
#[test]
fn a_first_server_restores_the_backup_where_no_server_is_left() {
    let needed = [&tools::ETCD, &tools::API_SERVER, &tools::KUBECTL, &tools::HELM];
    if let Some(reason) = tools::missing(&needed) {
        return skip("a_first_server_restores_the_backup_where_no_server_is_left", &reason);
    }
    in_lab(async |lab| {
        let (plane, pods) = home(lab).await?;
        pods.enter(0).await?;
        let server = pods.run(0)?;
        pods.wait_for_voters(0, &[1]).await?;
        let backup = lab.path().join("federation.backup").display().to_string();
        let context = format!("--context={}", pods.admin(0).display());
        lab.launcher().run(&[context, "backup".to_owned(), backup.clone()]).await?;
        drop(server);
        std::fs::remove_dir_all(pods.dir(0))?;

        let mut args = pods.enter_command(0);
        args.push(format!("--restore={backup}"));
        let mut entering = lab.launcher().start("restoring", &args)?;
        until_true("the backup is restored", WAIT_TIMEOUT, async || {
            let ended = entering.exit_status();
            ensure!(ended.is_none_or(|status| status.success()), "{}", entering.log_text());
            Ok(ended.is_some())
        })
        .await?;
        let _server = pods.run(0)?;
        until_true("a server with a new id votes alone", WAIT_TIMEOUT, async || {
            Ok(pods.voters(0).await.is_ok_and(|voters| voters.len() == 1 && !voters.contains(&1)))
        })
        .await?;
        let restored = r"--output=jsonpath={.metadata.annotations.sealane\.dev/restored}";
        let restored =
            plane.kubectl(&["--namespace", NAMESPACE, "get", "secret/sealane-federation", restored]).await?;
        ensure!(restored == backup, "the Secret does not say what was restored: {restored}");
        Ok(())
    });
}

/// A federation may be founded only with the Secret that `helm install` creates, whatever happens to the Helm release later.
#[test]
fn chart_marks_only_an_installs_secret_as_new() {
    let name = "chart_marks_only_an_installs_secret_as_new";
    if let Some(reason) = tools::missing(&[&tools::ETCD, &tools::API_SERVER, &tools::KUBECTL, &tools::HELM]) {
        return skip(name, &reason);
    }
    in_lab(async |lab| {
        let plane = PooledControlPlane::acquire(lab, Shape::new("home", 7)).await?;
        plane.kubectl(&["create", "namespace", NAMESPACE]).await?;
        let chart = path("sealane-federation").display().to_string();
        let kubeconfig = plane.kubeconfig().display().to_string();
        let release = |verb: &str, chart: &[&str]| {
            let more = ["--namespace", NAMESPACE, "--kubeconfig", &kubeconfig];
            helm(&[&[verb, "sealane-federation"], chart, &more].concat()).map(drop)
        };
        let upgrade = || release("upgrade", &[&chart]);
        let secret = async |args: &[&str]| plane.kubectl(&[&["--namespace", NAMESPACE], args].concat()).await;
        let new = async || {
            let query = r#"--output=jsonpath={.metadata.annotations.sealane\.dev/unused}"#;
            Ok::<_, anyhow::Error>(secret(&["get", "secret/sealane-federation", query]).await? == "true")
        };
        release("install", &[&chart])?;
        ensure!(new().await?, "after the install");
        upgrade()?;
        ensure!(new().await?, "after an upgrade before the founding");
        secret(&["annotate", "secret/sealane-federation", "sealane.dev/unused-"]).await?;
        secret(&["annotate", "secret/sealane-federation", "sealane.dev/federation=07"]).await?;
        upgrade()?;
        ensure!(!new().await?, "after an upgrade");
        release("rollback", &[])?;
        let recorded = r#"--output=jsonpath={.metadata.annotations.sealane\.dev/federation}"#;
        let recorded = secret(&["get", "secret/sealane-federation", recorded]).await?;
        ensure!(recorded == "07", "a rollback took away that it was used: {recorded}");
        release("uninstall", &[])?;
        release("install", &[&chart])?;
        ensure!(!new().await?, "after an install that found it");
        secret(&["delete", "secret/sealane-federation"]).await?;
        upgrade()?;
        ensure!(!new().await?, "after an upgrade made it anew");
        Ok(())
    });
}

#[test]
fn pods_install_the_root_that_was_replaced_in_the_secret() {
    let needed = [&tools::ETCD, &tools::API_SERVER, &tools::KUBECTL, &tools::HELM];
    if let Some(reason) = tools::missing(&needed) {
        return skip("pods_install_the_root_that_was_replaced_in_the_secret", &reason);
    }
    in_lab(async |lab| {
        let (_plane, pods) = home(lab).await?;
        let update = async |step: &[&str]| {
            let secret = ["--secret", "sealane-federation", "--kubeconfig", &pods.kubeconfig];
            lab.launcher().run(&[&["federation-root"], step, &secret].concat()).await
        };
        let roots = |at| Ok::<_, anyhow::Error>(AdminContext::load(&pods.admin(at))?.roots().to_vec());
        let lineage = |at| std::fs::read_to_string(pods.dir(at).join("pki/root.pem"));
        let restart = async |at, server: ChildProcess| {
            server.terminate().await?;
            pods.enter(at).await?;
            pods.run(at)
        };
        pods.enter(0).await?;
        let (first, old) = (pods.run(0)?, roots(0)?);

        // The second pod joins a server that does not have the new root yet.
        update(&["rotate"]).await?;
        pods.enter(1).await?;
        let second = pods.run(1)?;
        pods.wait_for_voters(1, &[1, 2]).await?;
        ensure!(roots(1)?[1..] == old && lineage(0)? != lineage(1)?);
        let first = restart(0, first).await?;
        pods.wait_for_voters(0, &[1, 2]).await?;
        ensure!(lineage(0)? == lineage(1)?);

        // After a revocation, a new pod joins with a token that the servers store under the new salt.
        update(&["rotate", "--now"]).await?;
        let _servers = (restart(0, first).await?, restart(1, second).await?);
        pods.enter(2).await?;
        let _third = pods.run(2)?;
        pods.wait_for_voters(2, &[1, 2, 3]).await?;
        ensure!(roots(2)?.len() == 1 && roots(2)? != old && lineage(0)?.contains("REVOKED ROOT"));
        ensure!(lineage(0)? == lineage(1)? && lineage(0)? == lineage(2)?);
        Ok(())
    });
}
