//! Compatibility with released versions: their stored data opens completely with the same meaning, and all their interfaces
//! still exist.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, wait};
use sealane_lab::faults::shim::{dynamic_binary, in_lab_with};
use sealane_lab::fixtures::users;
use sealane_lab::interfaces::{self, Interfaces};
use sealane_lab::released::{self, ReleaseFixture};
use sealane_lab::{WAIT_TIMEOUT, call, in_lab, repository};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// JSON keys whose values change over time.
const VOLATILE_KEYS: [&str; 11] = [
    "age_ms",
    "certificate_not_after",
    "changed",
    "lastTransitionTime",
    "last_heard_ms",
    "revision",
    "rtt_us",
    "session",
    "since",
    "since_ms",
    "view",
];

/// The JSON output of each CLI query.
type AnswersByQuery = BTreeMap<String, Value>;

#[test]
fn data_of_released_versions_opens_with_the_same_meaning() {
    in_lab_with(
        "clock",
        "released_storage_loads_identically_from_image_and_snapshots",
        async |_, library| {
            let all = ReleaseFixture::all()?;
            ensure!(!all.is_empty(), "there is nothing in {}", released::folder().display());
            for released in all {
                check_release(&released, library)
                    .await
                    .with_context(|| released.folder.display().to_string())?;
            }
            Ok(())
        },
    );
}

#[test]
fn no_released_interface_is_gone() {
    in_lab(async |lab| {
        let mut released = Interfaces::new();
        for version in ReleaseFixture::all()? {
            released.extend(interfaces::read(&version.folder)?);
        }
        let missing = Vec::from_iter(interfaces::missing(&released, lab, &repository::root()).await?);
        ensure!(missing.is_empty(), "these released interfaces are gone:\n{}", missing.join("\n"));
        Ok(())
    });
}

/// Opens one version's directories, with the clock set to when they were written.
async fn check_release(released: &ReleaseFixture, library: &Path) -> Result<()> {
    let library = library.to_string_lossy().into_owned();
    let clock = [("LD_PRELOAD", library), ("SEALANE_CLOCK_SHIFT", released.clock_offset()?.to_string())];
    let clock = clock.map(|(name, value)| (name.to_owned(), value));
    let block = released::block().await?;
    let lab = LocalLab::at(block, dynamic_binary()?, &std::env::temp_dir(), "info", &clock)?;
    released.copy_into(&lab)?;
    let opened = every_part(released, &lab).await;
    if opened.is_err() {
        sealane_demo::show_logs(&lab);
    }
    opened
}

async fn every_part(released: &ReleaseFixture, lab: &LocalLab) -> Result<()> {
    let (mut east, mut west) =
        (LabCluster::stopped(lab, released::east()), LabCluster::stopped(lab, released::west()));
    // Start the proxies without their agents: they must work from their saved state alone.
    east.resume_gateway().await?;
    west.resume_gateway().await?;
    west.resume_pod(released::echo(lab)).await?;
    east.resume_pod(released::client(lab)).await?;
    answered(&east).await?;
    // Agents also start from their saved state alone, and restore their imports without the servers.
    let (mut then, corrected) = (released.answers()?, released.corrected()?);
    // Servers do not store which view an agent holds, and the agent of `idle` never starts again to tell them.
    let idle = then.get_mut("explain shop/echo --from idle");
    if let Some(current) = idle.and_then(|answer| answer.pointer_mut("/held/current")) {
        *current = Value::Null;
    }
    for site in [&mut east, &mut west] {
        lab.directory(&format!("{}/out", site.name()))?;
        site.start_agent().await?;
    }
    let all_written =
        || anyhow::Ok(released::agent_output(&east)?.into_iter().chain(released::agent_output(&west)?));
    let imports: AnswersByQuery = then.clone().into_iter().filter(|(what, _)| is_of_imports(what)).collect();
    ensure!(imports.len() > 6, "{imports:?}");
    wait::until_true("agents write what they wrote", WAIT_TIMEOUT, async || {
        contains_recorded_answers(&imports, &all_written()?.collect(), &corrected)
    })
    .await?;
    [&east, &west].into_iter().try_for_each(check_no_state_file_was_discarded)?;
    let mut federation = LocalFederation::stopped(lab, 1);
    federation.start(0).await?;
    let as_then = async |federation: &LocalFederation, then: &AnswersByQuery| {
        wait::until_true("all is said that was said", WAIT_TIMEOUT, async || {
            let now = released::run_queries(federation).await?.into_iter().chain(all_written()?).collect();
            contains_recorded_answers(then, &now, &corrected)
        })
        .await
    };
    as_then(&federation, &then).await?;
    history_is_whole(released, &federation).await?;
    // Raising the federation's command version, and rewriting the data in the current format, changes no query's output.
    federation.sealane(&["server", "raise-version"]).await?;
    federation.servers[0].process.take().context("it runs")?.terminate().await?;
    federation.start(0).await?;
    as_then(&federation, &then).await?;
    answered(&east).await?;
    a_token_still_admits(lab).await?;
    if released.folder.join(released::OPERATOR_DIR).exists() {
        users::expect(lab, &format!("--credentials=LAB/{} clusters", released::OPERATOR_DIR), 0, "west")
            .await?;
    }
    if let Some(backup) = released.backup() {
        restore(lab, &mut federation, &backup).await?;
        remove_what_a_restore_changes(&mut then);
        as_then(&federation, &then).await.context("after a restore of its backup")?;
        answered(&east).await?;
    }
    Ok(())
}

/// Removes the server's ID, and from the answers of `explain` what agents reported on their view streams. A restored server refuses
/// these streams while it waits for the exports of `idle`.
fn remove_what_a_restore_changes(answers: &mut AnswersByQuery) {
    for (query, answer) in answers {
        let Some(answer) = answer.as_object_mut() else { continue };
        answer.remove("leader");
        if !query.starts_with("explain ") {
            continue;
        }
        if let Some(held) = answer.get_mut("held").and_then(Value::as_object_mut) {
            held.remove("current");
        }
        answer.remove("routing");
        answer.retain(|key, value| key != "access" || value.as_array().is_some_and(Vec::is_empty));
        let decisions = answer.get_mut("decisions").and_then(Value::as_array_mut).into_iter().flatten();
        for decision in decisions.filter_map(Value::as_object_mut) {
            decision.remove("pod");
            decision.remove("usage");
        }
    }
}

/// An agent starts without a file that it cannot read, such as its journal, and logs the file's path with the error.
fn check_no_state_file_was_discarded(site: &LabCluster) -> Result<()> {
    let log = site.agent.as_ref().context("no agent runs")?.log_text();
    let state = site.state().display().to_string();
    let errors = Vec::from_iter(log.lines().filter(|line| line.contains(&state) && line.contains("error")));
    ensure!(errors.is_empty(), "{errors:#?}");
    Ok(())
}

async fn history_is_whole(released: &ReleaseFixture, federation: &LocalFederation) -> Result<()> {
    let now = released::history(federation).await?;
    for entry in released.history()? {
        let is_same =
            |other: &Value| ["revision", "by", "code", "subject"].iter().all(|key| other[key] == entry[key]);
        ensure!(now.iter().any(is_same), "the history lacks {entry}");
    }
    Ok(())
}

/// Replaces the server with one that has only the backup and the root key.
async fn restore(lab: &LocalLab, federation: &mut LocalFederation, backup: &Path) -> Result<()> {
    federation.kill_all();
    let (server, root_key) = (&federation.servers[0], lab.path().join("root.key"));
    std::fs::rename(server.directory.join("pki/root.key"), &root_key)?;
    std::fs::remove_dir_all(&server.directory)?;
    crate::backup::restore(lab, server, backup, &root_key).await?;
    federation.start(0).await
}

async fn answered(east: &LabCluster) -> Result<()> {
    let what = "east's call is answered";
    wait::until_true(what, WAIT_TIMEOUT, async || Ok(call(east, "echo").await?.name == "west/echo-1"))
        .await?;
    Ok(())
}

/// Checks that an unused join token that the released version created still works.
async fn a_token_still_admits(lab: &LocalLab) -> Result<()> {
    for folder in ["manifests", "out"] {
        lab.directory(&format!("late/{folder}"))?;
    }
    std::fs::rename(lab.path().join("late.token"), lab.path().join("late/join.token"))?;
    LabCluster::stopped(lab, LabClusterSpec::new("late", 5)).start_agent().await
}

fn is_of_imports(what: &str) -> bool {
    what.contains(" serviceimports ") || what.contains(" endpointslices ")
}

/// Whether the current CLI outputs contain everything that the released version printed, except the outputs listed as
/// corrected. Additional fields are allowed.
fn contains_recorded_answers(
    then: &AnswersByQuery,
    now: &AnswersByQuery,
    corrected: &BTreeMap<String, String>,
) -> Result<bool> {
    let mut lost = Vec::new();
    for (what, then) in then {
        compare(what, then, now.get(what).unwrap_or(&Value::Null), &mut lost);
    }
    lost.retain(|(at, _)| !corrected.keys().any(|wrong| at.starts_with(wrong.as_str())));
    let lost: Vec<String> = lost.into_iter().map(|(at, how)| format!("{at} {how}")).collect();
    ensure!(lost.is_empty(), "{}", lost.join("\n"));
    Ok(true)
}

fn compare(at: &str, then: &Value, now: &Value, lost: &mut Vec<(String, String)>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (key, then) in then.iter().filter(|(key, _)| !VOLATILE_KEYS.contains(&key.as_str())) {
                compare(&format!("{at}.{key}"), then, now.get(key).unwrap_or(&Value::Null), lost);
            }
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            for (index, (then, now)) in then.iter().zip(now).enumerate() {
                compare(&format!("{at}[{index}]"), then, now, lost);
            }
        }
        // Do not compare messages (strings with spaces), because they may be reworded between versions.
        (Value::String(then), Value::String(now)) if then.contains(' ') && now.contains(' ') => {}
        _ if then == now => {}
        _ => lost.push((at.to_owned(), format!("was {then} and is {now}"))),
    }
}
