//! Compatibility with released versions: their stored data opens completely with the same meaning, and all their interfaces
//! still exist.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{Federation, Lab, Site, SiteSpec, wait};
use sealane_tests::interfaces::{self, Interfaces};
use sealane_tests::released::{self, Released};
use sealane_tests::{PATIENCE, binary, call, charts, in_lab, shim::in_lab_with};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// JSON keys whose values change over time.
const PASSING: [&str; 11] = [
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

/// The JSON paths that a restore changes: the server's ID, and whether an agent has confirmed its view to the server.
const NOT_IN_BACKUPS: [&str; 2] = [".leader", ".held.current"];

/// The JSON output of each query.
type Said = BTreeMap<String, Value>;

#[test]
fn what_released_versions_stored_is_whole_and_means_the_same() {
    in_lab_with("clock", "what_released_versions_stored", async |_, library| {
        let all = Released::all()?;
        ensure!(!all.is_empty(), "there is nothing in {}", released::folder().display());
        for released in all {
            opens(&released, library).await.with_context(|| released.folder.display().to_string())?;
        }
        Ok(())
    });
}

#[test]
fn no_released_interface_is_gone() {
    in_lab(async |lab| {
        let mut released = Interfaces::new();
        for version in Released::all()? {
            released.extend(interfaces::read(&version.folder)?);
        }
        let missing = Vec::from_iter(interfaces::missing(&released, lab, &charts::root()).await?);
        ensure!(missing.is_empty(), "these released interfaces are gone:\n{}", missing.join("\n"));
        Ok(())
    });
}

/// Opens one version's directories, with the clock set to when they were written.
async fn opens(released: &Released, library: &Path) -> Result<()> {
    let library = library.to_string_lossy().into_owned();
    let clock = [("LD_PRELOAD", library), ("SEALANE_CLOCK_SHIFT", released.shift()?.to_string())];
    let clock = clock.map(|(name, value)| (name.to_owned(), value));
    let block = released::block().await?;
    let lab = Lab::at(block, binary::path()?, &std::env::temp_dir(), "info", &clock)?;
    released.lay_out(&lab)?;
    let opened = every_part(released, &lab).await;
    if opened.is_err() {
        sealane_demo::show_logs(&lab);
    }
    opened
}

async fn every_part(released: &Released, lab: &Lab) -> Result<()> {
    let (mut east, mut west) = (Site::at_rest(lab, released::east()), Site::at_rest(lab, released::west()));
    // Proxies start from their saved state alone.
    east.resume_gateway().await?;
    west.resume_gateway().await?;
    west.resume_pod(released::echo(lab)).await?;
    east.resume_pod(released::client(lab)).await?;
    answered(&east).await?;
    // So do agents, which restore their imports without the servers.
    let (then, corrected) = (released.answers()?, released.corrected()?);
    for site in [&mut east, &mut west] {
        lab.directory(&format!("{}/out", site.name()))?;
        site.start_agent().await?;
    }
    let all_written = || anyhow::Ok(released::written(&east)?.into_iter().chain(released::written(&west)?));
    let imports: Said = then.clone().into_iter().filter(|(what, _)| is_of_imports(what)).collect();
    ensure!(imports.len() > 6, "{imports:?}");
    wait::until_true("agents write what they wrote", PATIENCE, async || {
        same(&imports, &all_written()?.collect(), &corrected, &[])
    })
    .await?;
    let mut federation = Federation::at_rest(lab, 1);
    federation.start(0).await?;
    let as_then = async |federation: &Federation, ignored: &[&str]| {
        wait::until_true("all is said that was said", PATIENCE, async || {
            let now = released::ask(federation).await?.into_iter().chain(all_written()?).collect();
            same(&then, &now, &corrected, ignored)
        })
        .await
    };
    as_then(&federation, &[]).await?;
    history_is_whole(released, &federation).await?;
    // Raising the version, and rewriting the data in this version's format, changes no answer.
    federation.sealane(&["server", "raise-version"]).await?;
    federation.servers[0].process.take().context("it runs")?.terminate().await?;
    federation.start(0).await?;
    as_then(&federation, &[]).await?;
    answered(&east).await?;
    a_token_still_admits(lab).await?;
    if let Some(backup) = released.backup() {
        restore(lab, &mut federation, &backup).await?;
        as_then(&federation, &NOT_IN_BACKUPS).await.context("after a restore of its backup")?;
        answered(&east).await?;
    }
    Ok(())
}

async fn history_is_whole(released: &Released, federation: &Federation) -> Result<()> {
    let now = released::history(federation).await?;
    for entry in released.history()? {
        let is_same =
            |other: &Value| ["revision", "by", "code", "subject"].iter().all(|key| other[key] == entry[key]);
        ensure!(now.iter().any(is_same), "the history lacks {entry}");
    }
    Ok(())
}

/// Replaces the server with one that has only the backup and the root key.
async fn restore(lab: &Lab, federation: &mut Federation, backup: &Path) -> Result<()> {
    federation.kill_all();
    let (server, root_key) = (&federation.servers[0], lab.path().join("root.key"));
    std::fs::rename(server.directory.join("pki/root.key"), &root_key)?;
    std::fs::remove_dir_all(&server.directory)?;
    crate::backup::restore(lab, server, backup, &root_key).await?;
    federation.start(0).await
}

async fn answered(east: &Site) -> Result<()> {
    let what = "east's call is answered";
    wait::until_true(what, PATIENCE, async || Ok(call(east, "echo").await?.name == "west/echo-1")).await?;
    Ok(())
}

/// Checks that an unused join token of that version still works.
async fn a_token_still_admits(lab: &Lab) -> Result<()> {
    for folder in ["manifests", "out"] {
        lab.directory(&format!("late/{folder}"))?;
    }
    std::fs::rename(lab.path().join("late.token"), lab.path().join("late/join.token"))?;
    Site::at_rest(lab, SiteSpec::new("late", 5)).start_agent().await
}

fn is_of_imports(what: &str) -> bool {
    what.contains(" serviceimports ") || what.contains(" endpointslices ")
}

/// Whether the current answers contain all recorded ones, except the corrected ones. Additional fields are allowed.
fn same(then: &Said, now: &Said, corrected: &BTreeMap<String, String>, ignored: &[&str]) -> Result<bool> {
    let mut lost = Vec::new();
    for (what, then) in then {
        compare(what, then, now.get(what).unwrap_or(&Value::Null), &mut lost);
    }
    lost.retain(|(at, _)| !corrected.keys().any(|wrong| at.starts_with(wrong.as_str())));
    lost.retain(|(at, _)| !ignored.iter().any(|key| at.ends_with(key)));
    let lost: Vec<String> = lost.into_iter().map(|(at, how)| format!("{at} {how}")).collect();
    ensure!(lost.is_empty(), "{}", lost.join("\n"));
    Ok(true)
}

fn compare(at: &str, then: &Value, now: &Value, lost: &mut Vec<(String, String)>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (key, then) in then.iter().filter(|(key, _)| !PASSING.contains(&key.as_str())) {
                compare(&format!("{at}.{key}"), then, now.get(key).unwrap_or(&Value::Null), lost);
            }
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            for (place, (then, now)) in then.iter().zip(now).enumerate() {
                compare(&format!("{at}[{place}]"), then, now, lost);
            }
        }
        // Messages may be reworded.
        (Value::String(then), Value::String(now)) if then.contains(' ') && now.contains(' ') => {}
        _ if then == now => {}
        _ => lost.push((at.to_owned(), format!("was {then} and is {now}"))),
    }
}
