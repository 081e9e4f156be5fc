//! Clusters that wait for a valid join token, and clusters that rejoin after their certificates expired.

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use data_encoding::BASE64URL_NOPAD;
use sealane_client::rest::is_synced;
use sealane_demo::harness::process::ProcessLauncher;
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, http, inspect, wait,
};
use sealane_lab::directory::copy_directory;
use sealane_lab::faults::shim::in_lab_with;
use sealane_lab::fixtures::federation_root::revoke_root;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use sealane_runtime::file::{self, FileAccess};
use sealane_trust::clock;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const DAY_S: u64 = 24 * 3600;

/// A manually started agent, with the file from which it reads a join token.
struct ManualAgent {
    home: PathBuf,
    token: PathBuf,
    listen: SocketAddr,
    admin: SocketAddr,
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl ManualAgent {
    fn of(lab: &LocalLab, name: &str) -> Result<Self> {
        let home = lab.directory(name)?;
        for directory in ["manifests", "out"] {
            lab.directory(&format!("{name}/{directory}"))?;
        }
        let [listen, admin] = [15_000, 15_100].map(|port| lab.socket(1, 1, port));
        Ok(ManualAgent { token: home.join("new.token"), home, listen, admin })
    }

    fn start(&self, launcher: &ProcessLauncher, join_args: &[&str]) -> Result<ChildProcess> {
        let (state, out) = (text(&self.home.join("agent")), text(&self.home.join("out")));
        let manifests = text(&self.home.join("manifests"));
        let (listen, admin) = (self.listen.to_string(), self.admin.to_string());
        let arguments = ["agent", "run", "--dir", &state, "--manifests", &manifests, "--out", &out];
        let arguments =
            [&arguments[..], &["--listen", &listen, "--admin-listen", &admin], join_args].concat();
        launcher.start("by-hand-agent", &arguments)
    }

    /// Waits until the agent is live but not ready, with this reason.
    async fn waits_for(&self, reason: &str) -> Result<()> {
        wait::until_true(&format!("it is not ready: {reason}"), WAIT_TIMEOUT, async || {
            let ready = http::get(self.admin, "/readyz").await?;
            let body = String::from_utf8_lossy(&ready.body).into_owned();
            ensure!(ready.status == 503 && body.contains(reason), "{}: {body}", ready.status);
            ensure!(http::get(self.admin, "/livez").await?.status == 200);
            let status = inspect::agent(self.admin).await?;
            ensure!(status["not_ready"].as_str().is_some_and(|why| why.contains(reason)), "{status}");
            Ok(true)
        })
        .await?;
        Ok(())
    }
}

#[test]
fn an_agent_that_waits_to_join_answers_and_says_what_it_waits_for() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::create(lab, &[]).await?;
        let agent = ManualAgent::of(lab, "east")?;
        let token = text(&agent.token);
        let mut process = agent.start(lab.launcher(), &["--join-token-file", &token])?;
        agent.waits_for("waiting for the join token").await?;
        // Try three bad token files in turn: garbage, a token for a federation server, and an expired token. The agent must
        // keep waiting after each, so that the file can be replaced.
        file::write(&agent.token, b"nonsense", FileAccess::Private)?;
        agent.waits_for("cannot use --join-token-file").await?;
        std::fs::remove_file(&agent.token)?;
        federation.sealane(&["token", "create", "--server", "--out", &token]).await?;
        agent.waits_for("the join token is for a federation server").await?;
        let late = text(&lab.path().join("late"));
        federation.sealane(&["token", "create", "--cluster", "east", "--ttl", "1s", "--out", &late]).await?;
        tokio::time::sleep(std::time::Duration::from_millis(1_200)).await;
        std::fs::rename(&late, &agent.token)?;
        agent.waits_for("the join token expired").await?;
        // A valid token while the servers are down: the agent keeps waiting, and joins when they are back.
        let good = text(&lab.path().join("good"));
        federation.sealane(&["token", "create", "--cluster", "east", "--out", &good]).await?;
        federation.kill_all();
        std::fs::rename(&good, &agent.token)?;
        agent.waits_for("cannot join yet").await?;
        federation.start(0).await?;
        process.ready().await?;
        wait::until_ok("the agent reports that it is ready", WAIT_TIMEOUT, async || {
            ensure!(http::get(agent.admin, "/readyz").await?.status == 200);
            let status = inspect::agent(agent.admin).await?;
            ensure!(status["cluster"] == "east" && status["not_ready"].is_null(), "{status}");
            Ok(())
        })
        .await?;
        Ok(())
    });
}

/// A federation and one of its clusters, some days after the cluster was shut down.
struct ExpiredClusterFixture {
    federation: LocalFederation,
    agent: ManualAgent,
    launcher: ProcessLauncher,
    /// The cluster's record from before it was switched off.
    before: Value,
    now_s: u64,
}

impl ExpiredClusterFixture {
    async fn start(lab: &LocalLab, library: &Path, days: u64) -> Result<Self> {
        let mut federation = LocalFederation::create(lab, &[]).await?;
        let mut west =
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 1).without_gateway()).await?;
        west.serve("shop", "echo", 80)?;
        west.export("shop", "echo")?;
        wait::until_true("west exports", WAIT_TIMEOUT, async || {
            let clusters = federation.client()?.clusters().await?.clusters;
            Ok(clusters.iter().any(|c| is_synced(c) && c.exports == 1))
        })
        .await?;
        let before = federation.sealane(&["-o", "json", "clusters", "west"]).await?;
        west.kill_agent();
        federation.kill_all();
        let variables = [("LD_PRELOAD", text(library)), ("SEALANE_CLOCK_SHIFT", (days * DAY_S).to_string())];
        let variables = variables.map(|(name, value)| (name.to_owned(), value));
        federation.environment = variables.to_vec();
        federation.start(0).await?;
        let (launcher, agent) = (lab.launcher().with(&variables), ManualAgent::of(lab, "west")?);
        let now_s = clock::now().0 / 1000 + days * DAY_S;
        let before = serde_json::from_str(&before)?;
        let later = ExpiredClusterFixture { federation, agent, launcher, before, now_s };
        wait::until_true("the servers have a leader", WAIT_TIMEOUT, async || {
            Ok(later.sealane(&["status"]).await.is_ok_and(|output| !output.contains("there is no leader")))
        })
        .await?;
        Ok(later)
    }

    /// Runs a command as the administrator.
    async fn sealane(&self, arguments: &[&str]) -> Result<String> {
        let context = text(&self.federation.context);
        self.launcher.run(&[&["--context", &context][..], arguments].concat()).await
    }

    /// Waits until the cluster has rejoined as the same member.
    async fn wait_until_rejoined(&self, process: &ChildProcess) -> Result<()> {
        wait::until_true("west is back", WAIT_TIMEOUT, async || {
            let clusters = self.sealane(&["-o", "json", "clusters"]).await?;
            let clusters: Value = serde_json::from_str(&clusters)?;
            let (west, before) = (&clusters["clusters"][0], &self.before["cluster"]);
            ensure!(
                west["lease"]["state"] == "live" && west["session"]["synced"] == true,
                "{}",
                process.log_text()
            );
            for same in ["name", "id", "trust_domain", "joined", "exports"] {
                ensure!(west[same] == before[same], "{same}: {west}, and before: {before}");
            }
            ensure!(west["certificate_expired"] == false, "{west}");
            let ready = http::get(self.agent.admin, "/readyz").await?;
            ensure!(ready.status == 200, "{}", String::from_utf8_lossy(&ready.body));
            Ok(true)
        })
        .await?;
        Ok(())
    }
}

#[test]
fn a_cluster_that_was_off_for_forty_days_comes_back_by_a_new_token_in_its_directory() {
    in_lab_with("clock", "a_cluster_that_was_off_for_forty_days_comes_back", async |lab, library| {
        let later = ExpiredClusterFixture::start(lab, library, 40).await?;
        let token = text(&later.agent.token);
        let process = later.agent.start(&later.launcher, &["--join-token-file", &token])?;
        later.agent.waits_for("the certificate of cluster west's agent expired on ").await?;
        later.agent.waits_for("`sealane token create --cluster west`, and write it to ").await?;
        let status = later.sealane(&["status"]).await?;
        for expected in
            ["the certificate of cluster west's agent expired on ", "`sealane token create --cluster west`"]
        {
            ensure!(
                status.contains(expected) && process.log_text().contains(expected),
                "{status}\n{}",
                process.log_text()
            );
        }
        ensure!(!process.log_text().contains("canceled"), "{}", process.log_text());
        // A join token for another cluster does not change this cluster's identity, and is not consumed.
        later.sealane(&["token", "create", "--cluster", "east", "--out", &token]).await?;
        later.agent.waits_for("is not for a cluster that is a member already").await?;
        std::fs::remove_file(&later.agent.token)?;
        // A join token for this cluster lets the waiting agent rejoin without a restart.
        later.sealane(&["token", "create", "--cluster", "west", "--out", &token]).await?;
        later.wait_until_rejoined(&process).await
    });
}

#[test]
fn a_cluster_that_was_off_for_forty_days_comes_back_by_its_issuers_token() {
    in_lab_with("clock", "a_cluster_that_was_off_comes_back_by_its_issuer", async |lab, library| {
        let later = ExpiredClusterFixture::start(lab, library, 40).await?;
        let signer = FakeTokenIssuer::new()?;
        let jwks = lab.path().join("jwks.json");
        file::write(&jwks, signer.jwks().to_string().as_bytes(), FileAccess::Public)?;
        let added = later.sealane(&["-o", "json", "cluster", "add", "west", "--jwks", &text(&jwks)]).await?;
        let added: Value = serde_json::from_str(&added)?;
        let field = |name: &str| added[name].as_str().map(str::to_owned).context("not said");
        let (federation, root) = (field("federation")?, field("root")?);
        let server = added["servers"][0].as_str().context("no server")?;
        let projected = lab.path().join("projected");
        let issue = |at: u64| {
            let claims = json!({"iss": "west", "sub": "system:serviceaccount:sealane-system:sealane-agent",
                "aud": [federation], "iat": at, "nbf": at, "exp": at + 3600});
            anyhow::Ok(file::write(&projected, signer.sign(&claims)?.as_bytes(), FileAccess::Private)?)
        };
        // Start with the expired ServiceAccount token that the cluster had when it was switched off.
        issue(later.now_s - 40 * DAY_S - 7200)?;
        let path = text(&projected);
        let join_args = ["--join-token-projected", &path, "--join-cluster", "west", "--join-root", &root];
        let join_args =
            [&join_args[..], &["--join-federation", &federation, "--join-server", server]].concat();
        let process = later.agent.start(&later.launcher, &join_args)?;
        later.agent.waits_for("the token expired 40 days ago").await?;
        issue(later.now_s)?;
        later.wait_until_rejoined(&process).await
    });
}

/// Runs `cluster add west`, and writes a new ServiceAccount token. Returns the agent's join arguments.
async fn add_west(lab: &LocalLab, federation: &LocalFederation) -> Result<Vec<String>> {
    let signer = FakeTokenIssuer::new()?;
    let (jwks, projected) = (lab.path().join("jwks.json"), lab.path().join("projected"));
    file::write(&jwks, signer.jwks().to_string().as_bytes(), FileAccess::Public)?;
    let added = federation.sealane(&["-o", "json", "cluster", "add", "west", "--jwks", &text(&jwks)]).await?;
    let added: Value = serde_json::from_str(&added)?;
    let now_s = clock::now().0 / 1000;
    // The unique `jti` makes tokens of the same second differ.
    let claims = json!({"iss": "west", "sub": "system:serviceaccount:sealane-system:sealane-agent",
        "aud": [added["federation"]], "iat": now_s, "nbf": now_s, "exp": now_s + 3600, "jti": added["root"]});
    file::write(&projected, signer.sign(&claims)?.as_bytes(), FileAccess::Private)?;
    Ok(vec![
        format!("--join-token-projected={}", text(&projected)),
        "--join-cluster=west".to_owned(),
        format!("--join-federation={}", added["federation"].as_str().context("no federation")?),
        format!("--join-root={}", added["root"].as_str().context("no root")?),
        format!("--join-server={}", added["servers"][0].as_str().context("no server")?),
    ])
}

#[test]
fn an_added_cluster_follows_a_newer_join_root_and_ignores_an_older_one() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::create(lab, &[]).await?;
        let agent = ManualAgent::of(lab, "west")?;
        let start = |join_args: &[String]| {
            agent.start(lab.launcher(), &join_args.iter().map(String::as_str).collect::<Vec<_>>())
        };
        let read = |name: &str| std::fs::read_to_string(agent.home.join("agent").join(name));
        let old_args = add_west(lab, &federation).await?;
        let mut process = start(&old_args)?;
        process.ready().await?;
        process.kill();
        let (old_roots, ca) = (read("federation.pem")?, read("ca/root.pem")?);
        let id = federation.client()?.clusters().await?.clusters[0].id;
        let old_server = lab.path().join("old-server");
        federation.kill_all();
        copy_directory(&federation.servers[0].directory, &old_server)?;

        revoke_root(lab, &mut federation).await?;
        let mut process = start(&add_west(lab, &federation).await?)?;
        process.ready().await?;
        wait::until_true("west is back with its id", WAIT_TIMEOUT, async || {
            let clusters = federation.client()?.clusters().await?.clusters;
            Ok(clusters.iter().any(|cluster| cluster.id == id && is_synced(cluster)))
        })
        .await?;
        ensure!(!process.log_text().contains("serving the cached view"), "{}", process.log_text());
        process.kill();
        let new_roots = read("federation.pem")?;
        ensure!(new_roots != old_roots && read("ca/root.pem")? == ca);

        // Only a server of the revoked root runs, and the agent has the old pin again.
        federation.kill_all();
        federation.servers[0].directory = old_server;
        federation.start(0).await?;
        let process = start(&old_args)?;
        wait::until_true("west refuses the old root", WAIT_TIMEOUT, async || {
            Ok(process.log_text().contains("keeping the stored roots"))
        })
        .await?;
        ensure!(read("federation.pem")? == new_roots);
        Ok(())
    });
}

/// A test issuer of a cluster's ServiceAccount tokens.
struct FakeTokenIssuer(EcdsaKeyPair);

impl FakeTokenIssuer {
    fn new() -> Result<Self> {
        let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).ok().context("no key")?;
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref());
        Ok(FakeTokenIssuer(pair.ok().context("no key")?))
    }

    fn jwks(&self) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let (x, y) = (BASE64URL_NOPAD.encode(x), BASE64URL_NOPAD.encode(y));
        json!({"keys": [{"kty": "EC", "use": "sig", "alg": "ES256", "crv": "P-256", "kid": "k", "x": x, "y": y}]})
    }

    fn sign(&self, claims: &Value) -> Result<String> {
        let part = |value: &Value| BASE64URL_NOPAD.encode(value.to_string().as_bytes());
        let signed = format!("{}.{}", part(&json!({"alg": "ES256", "kid": "k"})), part(claims));
        let signature = self.0.sign(&SystemRandom::new(), signed.as_bytes()).ok().context("not signed")?;
        Ok(format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref())))
    }
}
