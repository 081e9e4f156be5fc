//! Writes and reads fixtures of the data directories that released versions left in a small federation.
//!
//! `tests/released/COMMIT` holds each component's directory as that version left it, `written` with the time in seconds, and
//! `answers.json` with the version's CLI output. The certificates expire, so tests set the clock back.

mod issuer;

use crate::WAIT_TIMEOUT;
use anyhow::{Context, Result, ensure};
use sealane_client::admin;
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPod, LocalPodSpec,
    LoopbackBlock, wait,
};
use sealane_proto::federation::v1::AddClusterRequest;
use sealane_proto::federation::v1::add_cluster_request::{GivenKeys, Issuer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The loopback address block of the fixtures' federation. It is fixed, because the saved files contain its addresses.
const ADDRESS_BLOCK: (u8, u8) = (255, 0);
/// The file with the Unix time at which the fixture was written.
const TIMESTAMP_FILE: &str = "written";
/// The file with the released version's output for the CLI queries.
const ANSWERS_FILE: &str = "answers.json";
/// The file that lists the recorded CLI outputs that later versions corrected, with the reasons.
const CORRECTIONS_FILE: &str = "corrected.json";
/// The file name of the backup, for versions that have the `backup` command.
const BACKUP_FILE: &str = "federation.backup";
/// The output of `sealane history`, for versions that have the command.
const HISTORY_FILE: &str = "history.json";
/// The credentials of an operator, for versions that have this role.
pub const OPERATOR_DIR: &str = "operator";
/// Files that the fixture omits: used tokens, locks, output that agents regenerate, and the log's spare segment.
const EXCLUDED_FILES: [&str; 4] = ["join.token", "lock", "out", "spare.tmp"];
/// Write-ahead log files in a fixture are truncated after their last non-zero byte, rounded up to a multiple of this size.
const PAGE: usize = 4096;
/// A dummy public key: the generator point of P-256.
pub(crate) const JWKS: &str = r#"{"keys": [{"kty": "EC", "use": "sig", "alg": "ES256", "crv": "P-256", "kid": "nobody",
    "x": "axfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpY", "y": "T-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU"}]}"#;

/// The CLI queries whose answers are compared between versions.
const QUERY_COMMANDS: [&str; 18] = [
    "clusters",
    "clusters east",
    "clusters west",
    "clusters idle",
    "services",
    "services shop/cart",
    "services shop/db",
    "services shop/echo",
    "services shop/mail",
    "explain shop/cart --from east",
    "explain shop/cart --from west",
    "explain shop/db --from west",
    "explain shop/echo --from east",
    "explain shop/echo --from idle",
    "endpoints shop/cart --from east",
    "endpoints shop/cart --from west",
    "endpoints shop/db --from west",
    "endpoints shop/echo --from east",
];

/// The folder of all release fixtures.
#[must_use]
pub fn folder() -> PathBuf {
    crate::repository::root().join("tests/released")
}

/// The fixture of one released version.
#[derive(Debug, Clone)]
pub struct ReleaseFixture {
    /// The fixture's folder, named after the release's commit.
    pub folder: PathBuf,
    /// The Unix time at which the fixture was written, in seconds.
    pub written_at: i64,
}

impl ReleaseFixture {
    /// All fixtures.
    ///
    /// # Errors
    /// Fails if a fixture is incomplete.
    pub fn all() -> Result<Vec<Self>> {
        let entries = std::fs::read_dir(folder())?.collect::<Result<Vec<_>, _>>()?;
        let mut folders: Vec<PathBuf> = entries.iter().map(std::fs::DirEntry::path).collect();
        folders.retain(|path| path.is_dir());
        folders.sort();
        folders.into_iter().map(Self::of).collect()
    }

    fn of(folder: PathBuf) -> Result<Self> {
        let path = folder.join(TIMESTAMP_FILE);
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let written_at = text.trim().parse().with_context(|| path.display().to_string())?;
        Ok(ReleaseFixture { folder, written_at })
    }

    /// Copies the fixture into a lab with owner-only permissions.
    ///
    /// # Errors
    /// Fails if the copy fails.
    pub fn copy_into(&self, lab: &LocalLab) -> Result<()> {
        copy(&self.folder, lab.path(), 0o700, 0o600)
    }

    /// The clock offset in seconds (usually negative) that sets the time to one minute after the fixture was written. By
    /// then the servers accept a new session from each agent without delay.
    ///
    /// # Errors
    /// Fails if this machine's clock is before 1970.
    pub fn clock_offset(&self) -> Result<i64> {
        Ok(self.written_at + 60 - now()?)
    }

    /// The released version's recorded CLI and agent output, by query.
    ///
    /// # Errors
    /// Fails if the file is missing.
    pub fn answers(&self) -> Result<BTreeMap<String, Value>> {
        Ok(serde_json::from_slice(&std::fs::read(self.folder.join(ANSWERS_FILE))?)?)
    }

    /// The path of the fixture's backup, if the version could write one.
    #[must_use]
    pub fn backup(&self) -> Option<PathBuf> {
        Some(self.folder.join(BACKUP_FILE)).filter(|path| path.exists())
    }

    /// The entries of `sealane history` that the fixture recorded. Empty if the version kept no history.
    ///
    /// # Errors
    /// Fails if the file is malformed.
    pub fn history(&self) -> Result<Vec<Value>> {
        let path = self.folder.join(HISTORY_FILE);
        Ok(if path.exists() { serde_json::from_slice(&std::fs::read(path)?)? } else { Vec::new() })
    }

    /// The fixture's recorded CLI outputs that later versions corrected, each with the reason.
    ///
    /// # Errors
    /// Fails if the file is malformed.
    pub fn corrected(&self) -> Result<BTreeMap<String, String>> {
        let path = self.folder.join(CORRECTIONS_FILE);
        if !path.exists() {
            return Ok(BTreeMap::new());
        }
        Ok(serde_json::from_slice(&std::fs::read(path)?)?)
    }
}

fn now() -> Result<i64> {
    Ok(i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())?)
}

/// Reserves the address block that all fixtures use, waiting while another run holds it.
///
/// # Errors
/// Fails on timeout.
pub async fn block() -> Result<LoopbackBlock> {
    let free = wait::until("nobody else opens these directories", 5 * WAIT_TIMEOUT, async || {
        Ok(LoopbackBlock::hold(ADDRESS_BLOCK.0, ADDRESS_BLOCK.1))
    });
    Ok(free.await?.0)
}

/// The spec of the calling cluster.
#[must_use]
pub fn east() -> LabClusterSpec {
    LabClusterSpec::new("east", 1)
}

/// The spec of `west`, the cluster that serves the calls. It may export from the namespace `shop`, but not from `bank`.
#[must_use]
pub fn west() -> LabClusterSpec {
    let split_args = |text: &str| text.split(' ').map(str::to_owned).collect();
    LabClusterSpec {
        grants: split_args("--exports shop"),
        agent: split_args("--region r1 --zone r1-c --jwks-allowed-ranges 127.0.0.0/8"),
        ..LabClusterSpec::new("west", 3)
    }
}

/// The client pod in `east`, which calls `shop/echo`.
#[must_use]
pub fn client(lab: &LocalLab) -> LocalPodSpec {
    LocalPodSpec::client("client", "client", lab.address(8, 10), 15_008).calling("echo", 80, 18_001)
}

/// The pod in `west` that serves `shop/echo`.
#[must_use]
pub fn echo(lab: &LocalLab) -> LocalPodSpec {
    LocalPodSpec::server("echo-1", "echo", lab.address(9, 10), 8080, 15_008).of("echo")
}

/// Runs all query commands as administrator.
///
/// # Errors
/// Fails if a command fails.
pub async fn run_queries(federation: &LocalFederation) -> Result<BTreeMap<String, Value>> {
    let mut answers = BTreeMap::new();
    for question in QUERY_COMMANDS {
        let args: Vec<&str> = question.split(' ').chain(["--output", "json"]).collect();
        let answer = federation.sealane(&args).await?;
        answers.insert(question.to_owned(), serde_json::from_str(&answer).context(question)?);
    }
    Ok(answers)
}

/// The entries that `sealane history` prints, oldest first.
///
/// # Errors
/// Fails if the servers do not respond.
pub async fn history(federation: &LocalFederation) -> Result<Vec<Value>> {
    let answer: Value = serde_json::from_str(&federation.sealane(&["history", "--output=json"]).await?)?;
    answer["entries"].as_array().cloned().context("the history has no entries")
}

/// The output files of a cluster's agent, parsed.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn agent_output(site: &LabCluster) -> Result<BTreeMap<String, Value>> {
    let mut found = BTreeMap::new();
    for kind in ["serviceimports", "endpointslices", "serviceexports"] {
        let Ok(entries) = std::fs::read_dir(site.out().join(kind)) else { continue };
        for entry in entries {
            let path = entry?.path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let value = serde_saphyr::from_str(&std::fs::read_to_string(&path)?)?;
            found.insert(format!("{} {kind} {name}", site.name()), value);
        }
    }
    Ok(found)
}

/// Runs a small federation with another version's binary, and saves its data in `folder`.
///
/// # Errors
/// Fails if any step fails.
pub async fn write(program: PathBuf, folder: &Path) -> Result<()> {
    let lab = &LocalLab::at(block().await?, program, &std::env::temp_dir(), "info", &[])?;
    let written = run(lab, folder).await;
    if written.is_err() {
        sealane_demo::show_logs(lab);
    }
    written
}

async fn run(lab: &LocalLab, folder: &Path) -> Result<()> {
    // Use small segments, and snapshot often so that the log continues from a snapshot.
    let options = ["--snapshot-entries", "20", "--segment-bytes", "32768"];
    let mut federation = LocalFederation::with_options(lab, 1, &options).await?;
    let mut gone = LabCluster::enrol(&federation, lab, LabClusterSpec::new("gone", 5)).await?;
    federation.sealane(&["cluster", "remove", "gone"]).await?;
    gone.kill_all();
    let mut idle = LabCluster::enrol(&federation, lab, LabClusterSpec::new("idle", 5)).await?;
    let mut east = LabCluster::enrol(&federation, lab, east()).await?;
    let mut west = LabCluster::enrol(&federation, lab, west()).await?;
    east.start_pod(client(lab)).await?;
    west.apply("more", &std::fs::read_to_string(self::folder().join("west.yaml"))?)?;
    west.serve("shop", "echo", 80)?;
    west.start_pod(echo(lab)).await?;
    west.export("shop", "echo")?;
    // Wait for west's export of `shop/cart`, so that east's export, which has a conflicting port, is the later one.
    wait::until_true("west exports shop/cart", WAIT_TIMEOUT, async || {
        Ok(federation.sealane(&["services", "shop/cart"]).await?.contains("west"))
    })
    .await?;
    east.serve("shop", "cart", 81)?;
    east.export("shop", "cart")?;
    let jwks = lab.path().join("nobody.jwks");
    std::fs::write(&jwks, JWKS)?;
    federation.sealane(&["cluster", "add", "added", "--jwks", &jwks.to_string_lossy()]).await?;
    std::fs::remove_file(&jwks)?;
    declare_cluster(&federation).await?;
    let token = lab.path().join("late.token");
    federation.sealane(&["token", "create", "--cluster", "late", "--out", &token.to_string_lossy()]).await?;
    wait::until_true("shop/echo is answered", WAIT_TIMEOUT, async || {
        Ok(crate::call(&east, "echo").await?.name == "west/echo-1")
    })
    .await?;
    issuer::serve_keys_once(lab, &west).await?;
    add_operator_and_observed_call(lab, &federation).await?;
    idle.kill_all();
    wait::until_true("idle fell silent, and both exports of shop/cart are known", WAIT_TIMEOUT, async || {
        let idle = federation.sealane(&["clusters", "idle"]).await?;
        let cart = federation.sealane(&["services", "shop/cart"]).await?;
        Ok((idle.contains("suspect") || idle.contains("withdrawn")) && cart.contains("PortConflict"))
    })
    .await?;
    let mut answers = run_queries(&federation).await?;
    answers.extend(agent_output(&east)?.into_iter().chain(agent_output(&west)?));
    federation.sealane(&["backup", &lab.path().join(BACKUP_FILE).to_string_lossy()]).await?;
    let entries = serde_json::to_string_pretty(&history(&federation).await?)?;
    std::fs::write(lab.path().join(HISTORY_FILE), entries + "\n")?;
    stop(&mut federation, [&mut east, &mut west]).await?;
    for used in [east.root(), west.root()] {
        std::fs::remove_dir_all(used.join("tokens"))?;
    }
    if folder.exists() {
        std::fs::remove_dir_all(folder)?;
    }
    for part in ["admin", OPERATOR_DIR, "server-1", "east", "west", "late.token", BACKUP_FILE, HISTORY_FILE] {
        copy(&lab.path().join(part), &folder.join(part), 0o755, 0o644)?;
    }
    std::fs::write(folder.join(ANSWERS_FILE), serde_json::to_string_pretty(&answers)? + "\n")?;
    Ok(std::fs::write(folder.join(TIMESTAMP_FILE), format!("{}\n", now()?))?)
}

/// Makes the server store an operator, and waits until west's agent has recorded the call from east.
async fn add_operator_and_observed_call(lab: &LocalLab, federation: &LocalFederation) -> Result<()> {
    let credentials = lab.path().join(OPERATOR_DIR);
    federation.sealane(&["operator", "create", "on-call", "--out", &credentials.to_string_lossy()]).await?;
    let is_observed = async || {
        let suggested = federation.sealane(&["access", "suggest", "shop", "--cluster=west"]).await?;
        ensure!(suggested.contains("client"), "{suggested}");
        Ok(true)
    };
    wait::until_true("west has observed the call", 2 * WAIT_TIMEOUT, is_observed).await.map(drop)
}

/// Declares a cluster through the admin API, as an Admission object does. That needs version 5 of the raft command format
/// and version 4 of the stored record format. No CLI command does this.
async fn declare_cluster(federation: &LocalFederation) -> Result<()> {
    let keys = GivenKeys { name: "https://issuer.example.org".to_owned(), jwks: JWKS.into() };
    let request = AddClusterRequest {
        key: admin::idempotency_key()?,
        name: "declared".to_owned(),
        subject: "system:serviceaccount:sealane-system:sealane-agent".to_owned(),
        issuer: Some(Issuer::Keys(keys)),
        declared: true,
        ..AddClusterRequest::default()
    };
    admin::connect(federation.client()?.context())?.add_cluster(request).await?;
    Ok(())
}

/// Stops the servers first, so that they do not record the other processes' shutdown.
async fn stop(federation: &mut LocalFederation, sites: [&mut LabCluster; 2]) -> Result<()> {
    let mut all: Vec<ChildProcess> = federation.servers.iter_mut().filter_map(|s| s.process.take()).collect();
    for site in sites {
        all.extend(site.gateway.take());
        all.extend(site.pods.values_mut().filter_map(|pod: &mut LocalPod| pod.sidecar.take()));
        all.extend(site.agent.take());
    }
    for process in all {
        let name = process.name().to_owned();
        let status = process.terminate().await?;
        ensure!(status.success(), "{name} ended with {status}");
    }
    Ok(())
}

/// Copies a file, or a directory recursively, except for [`EXCLUDED_FILES`].
fn copy(from: &Path, to: &Path, folders: u32, files: u32) -> Result<()> {
    let what = || format!("can not copy {} to {}", from.display(), to.display());
    if from.is_file() {
        std::fs::create_dir_all(to.parent().unwrap_or(to)).with_context(what)?;
        let mut bytes = std::fs::read(from).with_context(what)?;
        if from.extension().is_some_and(|extension| extension == "wal") {
            let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            bytes.truncate(end.next_multiple_of(PAGE));
        }
        std::fs::write(to, bytes).with_context(what)?;
        return std::fs::set_permissions(to, Permissions::from_mode(files)).with_context(what);
    }
    std::fs::create_dir_all(to).with_context(what)?;
    std::fs::set_permissions(to, Permissions::from_mode(folders)).with_context(what)?;
    for entry in std::fs::read_dir(from).with_context(what)? {
        let name = entry.with_context(what)?.file_name();
        if !EXCLUDED_FILES.iter().any(|left_out| name == *left_out) {
            copy(&from.join(&name), &to.join(&name), folders, files)?;
        }
    }
    Ok(())
}
