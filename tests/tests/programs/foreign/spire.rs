//! A real SPIRE server and agent, set up by the script of `sealane mesh show`.

use super::fixture::{DOMAIN, ForeignLab, LEDGER, eventually, with_go};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{ChildProcess, LocalLab, ProcessLauncher};
use sealane_tests::third_party::server;
use sealane_tests::third_party::spiffe_peer::SpiffePeer;
use sealane_tests::tools::{self, GoTool, SPIRE_AGENT, SPIRE_SERVER};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

static PROGRAMS: [&GoTool; 2] = [&SPIRE_SERVER, &SPIRE_AGENT];
const SVID_TTL: Duration = Duration::from_secs(30);
const NODE: &str = "spiffe://legacy.example/node";

struct SpireServer {
    lab: LocalLab,
    folder: PathBuf,
    shell: ProcessLauncher,
    _process: ChildProcess,
}

impl SpireServer {
    async fn start(lab: &LocalLab) -> Result<Self> {
        let (folder, address) = (lab.directory("spire")?, lab.address(7, 1));
        let endpoint =
            json!({"address": address, "port": 8443, "refresh_hint": "1m", "profile": {"https_spiffe": {}}});
        let database = json!({"database_type": "sqlite3", "connection_string": folder.join("store.sqlite3")});
        let config = json!({
            "server": {
                "bind_address": address, "bind_port": 8081, "socket_path": folder.join("server.sock"), "data_dir": folder,
                "trust_domain": DOMAIN, "default_x509_svid_ttl": format!("{}s", SVID_TTL.as_secs()), "agent_ttl": "1h",
                "federation": {"bundle_endpoint": endpoint},
            },
            "plugins": {
                "DataStore": [{"sql": {"plugin_data": database}}],
                "KeyManager": [{"memory": {"plugin_data": {}}}],
                "NodeAttestor": [{"join_token": {"plugin_data": {}}}],
            },
        });
        let file = folder.join("server.conf").display().to_string();
        std::fs::write(&file, config.to_string())?;
        let program = SPIRE_SERVER.path()?.into();
        let _process =
            server::start(lab, &program, "spire-server", &["run", "-config", &file], (address, 8443).into())
                .await?;
        Ok(SpireServer { lab: lab.clone(), folder, shell: lab.launcher().of("/bin/sh".as_ref()), _process })
    }

    /// Runs a shell script in which `spire-server` talks to this server.
    async fn run(&self, script: &str) -> Result<String> {
        let (program, socket) = (SPIRE_SERVER.path()?, self.folder.join("server.sock"));
        let function =
            format!("spire() {{ '{}' \"$@\" -socketPath '{}'; }}", program.display(), socket.display());
        self.shell.run(&["-ec", &format!("{function}\n{}", script.replace("spire-server ", "spire "))]).await
    }

    async fn json(&self, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("spire-server {command} -output json")).await?)?)
    }

    /// Starts an agent, and a workload with the ID [`LEDGER`] that federates with `east`.
    async fn start_workload(&self) -> Result<(ChildProcess, SpiffePeer)> {
        let uid = rustix::process::getuid().as_raw();
        let entry = format!(
            "-parentID {NODE} -spiffeID {LEDGER} -selector unix:uid:{uid} -federatesWith spiffe://east.sealane.local"
        );
        self.run(&format!("spire-server entry create {entry}")).await?;
        let token = self.json(&format!("token generate -spiffeID {NODE}")).await?;
        let (socket, health) = (self.folder.join("agent.sock"), self.lab.socket(7, 2, 8080));
        let config = json!({
            "agent": {
                "server_address": self.lab.address(7, 1), "server_port": 8081, "socket_path": socket, "trust_domain": DOMAIN,
                "data_dir": self.folder.join("agent"), "insecure_bootstrap": true, "join_token": token["value"],
            },
            "health_checks": {"listener_enabled": true, "bind_address": health.ip(), "bind_port": health.port().to_string()},
            "plugins": {"KeyManager": [{"memory": {"plugin_data": {}}}], "NodeAttestor": [{"join_token": {"plugin_data": {}}}],
                "WorkloadAttestor": [{"unix": {"plugin_data": {}}}]},
        });
        let file = self.folder.join("agent.conf").display().to_string();
        std::fs::write(&file, config.to_string())?;
        let agent = server::start(
            &self.lab,
            &SPIRE_AGENT.path()?.into(),
            "spire-agent",
            &["run", "-config", &file],
            health,
        )
        .await?;
        Ok((agent, SpiffePeer::with_workload_api(&self.lab, self.lab.address(7, 3), &socket).await?))
    }

    async fn authority(&self, state: &str) -> Result<String> {
        let all = self.json("localauthority x509 show").await?;
        all[state]["authority_id"]
            .as_str()
            .map(str::to_owned)
            .with_context(|| format!("no {state} authority in {all}"))
    }
}

#[test]
fn spire_calls_and_is_called_while_both_sides_change_roots() {
    with_go("spire_calls_and_is_called_while_both_sides_change_roots", async |lab| {
        tools::ready(&PROGRAMS).await?;
        let (east, spire) = tokio::try_join!(ForeignLab::start(lab, &[]), SpireServer::start(lab))?;
        let roots =
            eventually("SPIRE has a root", async || spire.run("spire-server bundle show").await).await?;
        let (url, gateway) = (
            format!("--url=https://{}", lab.socket(7, 1, 8443)),
            format!("--gateway={}", lab.socket(7, 3, 9001)),
        );
        east.add_mesh_with_roots(
            &roots,
            &[&url, &gateway, "--endpoint-id=spiffe://legacy.example/spire/server"],
        )
        .await?;
        let options = ["--for", "spire", "--bundle-url", &east.bundle_url];
        east.show(&options).await?;
        let script = east.federation.sealane(&[&["mesh", "show", "legacy"], &options[..]].concat()).await?;
        spire.run(&script).await?;
        spire.run(&script).await.context("the second run")?;
        let (_agent, foreign) = spire.start_workload().await?;
        let own = east.start_workload_api_client(lab).await?;
        let calls = east.calls(&foreign, &own);
        eventually("calls work", async || calls.once().await).await?;

        let changes = async {
            east.rotate_root().await?;
            // The test's certificates expire before SPIRE's next poll.
            eventually("SPIRE fetches the new root", async || {
                spire.run("spire-server federation refresh -id spiffe://east.sealane.local").await?;
                let roots = spire.run("spire-server bundle list -id spiffe://east.sealane.local").await?;
                ensure!(roots.matches("BEGIN CERTIFICATE").count() == 2, "{roots}");
                Ok(())
            })
            .await?;
            let former = spire.authority("active").await?;
            spire.run("spire-server localauthority x509 prepare").await?;
            east.wait_for_roots(&own, 2).await?;
            let next = spire.authority("prepared").await?;
            spire.run(&format!("spire-server localauthority x509 activate -authorityID {next}")).await?;
            spire.run(&format!("spire-server localauthority x509 taint -authorityID {former}")).await?;
            tokio::time::sleep(SVID_TTL).await;
            spire.run(&format!("spire-server localauthority x509 revoke -authorityID {former}")).await?;
            east.wait_for_roots(&own, 1).await?;
            east.wait_for_former_root_to_end().await
        };
        calls.succeed_during(changes).await
    });
}
