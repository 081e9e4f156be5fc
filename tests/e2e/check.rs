//! Tests of `sealane check` and `sealane diagnose`.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabClusterSpec, LocalLab};
use sealane_lab::{ClusterPair, in_lab};
use serde_json::Value;

/// Checks a call to `shop/echo` from east. Returns whether the command succeeded, and its output.
async fn check(lab: &LocalLab, pair: &ClusterPair, more: &[&str]) -> Result<(bool, Value)> {
    let context = pair.federation.context.to_string_lossy().into_owned();
    let args = ["--context", &context, "-o", "json", "check", "shop/echo", "--from", "east"];
    let output = lab.launcher().output(&[&args[..], more].concat()).await?;
    let report = serde_json::from_slice(&output.stdout);
    let report = report.with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    Ok((output.status.success(), report))
}

/// The last hop in a `sealane check` report, and whether it failed.
fn last(report: &Value) -> Option<(&str, bool)> {
    let hop = report["hops"].as_array()?.last()?;
    Some((hop["name"].as_str()?, hop["failed"].is_string()))
}

#[test]
fn check_reports_each_hop_and_diagnose_collects_all_logs() {
    in_lab(async |lab| {
        let mut pair =
            ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1), LabClusterSpec::new("west", 3)).await?;
        let (ok, report) = check(lab, &pair, &[]).await?;
        ensure!(ok && last(&report) == Some(("application", false)), "{report:#}");
        let (ok, report) = check(lab, &pair, &["--to", "west", "--http", "/?token=s3cret"]).await?;
        ensure!(ok && last(&report) == Some(("answer", false)), "{report:#}");
        let (ok, report) = check(lab, &pair, &["--to", "east"]).await?;
        ensure!(!ok && last(&report) == Some(("view", true)), "{report:#}");
        pair.west.pod_mut("echo-1")?.kill_app()?;
        let (ok, report) = check(lab, &pair, &[]).await?;
        ensure!(!ok && last(&report) == Some(("application", true)), "{report:#}");

        let file = lab.path().join("diagnosis.json");
        let path = file.to_string_lossy().into_owned();
        pair.federation.sealane(&["diagnose", &path]).await?;
        let diagnosis: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
        let whole = diagnosis.to_string();
        ensure!(!whole.contains("s3cret") && whole.contains("/?(removed)"), "the query was not redacted");
        for log in std::fs::read_dir(lab.launcher().logs())? {
            let log = log?.path();
            ensure!(!std::fs::read_to_string(&log)?.contains("s3cret"), "{} has the query", log.display());
        }
        let logs = diagnosis["logs"].as_object().context("no logs")?;
        for program in ["server ", "east/agent", "west/agent", "west/shop/echo-1"] {
            let found = logs.iter().find(|(name, _)| name.starts_with(program));
            let lines = found.and_then(|(_, lines)| lines.as_array()).map_or(0, Vec::len);
            let names: Vec<&String> = logs.keys().collect();
            ensure!(lines > 0, "no line of {program}, but of {names:?}: {}", diagnosis["silent"]);
        }
        Ok(())
    });
}
