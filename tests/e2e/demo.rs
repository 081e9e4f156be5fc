//! Runs `sealane demo` as a user does, and checks that it leaves nothing behind however it ends.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::{ChildProcess, ProcessLauncher, wait};
use sealane_lab::{WAIT_TIMEOUT, benchmark, beside_others, binary};
use std::path::Path;
use std::time::{Duration, Instant};

const DEMO_TIMEOUT: Duration = Duration::from_secs(600);

/// The processes whose command line or environment mentions a directory.
fn processes_of(directory: &Path) -> Vec<String> {
    let needle = directory.to_string_lossy().into_owned();
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    let lines = entries.flatten().filter_map(|entry| {
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        let of_us = line.contains(&needle) && !line.contains(" demo ");
        of_us.then_some(line)
    });
    lines.collect()
}

fn left_in(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap().flatten();
    entries.map(|e| e.file_name().to_string_lossy().into_owned()).collect()
}

fn start(logs: &Path, dir: &Path, options: &[&str]) -> Result<ChildProcess> {
    let launcher = ProcessLauncher::new(binary::path()?, logs.to_owned(), "warn");
    launcher.start("demo", &[&["demo", "--dir", &dir.to_string_lossy()], options].concat())
}

async fn enrolled(demo: &ChildProcess) -> Result<()> {
    wait::until_true("the demo has enrolled its clusters", WAIT_TIMEOUT, async || {
        Ok(demo.log_text().contains("each with an agent"))
    })
    .await?;
    Ok(())
}

#[test]
fn the_demo_proves_what_it_claims_and_leaves_nothing() {
    beside_others(async || {
        let (logs, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let mut demo = start(logs.path(), dir.path(), &[])?;
        let start = Instant::now();
        let status = loop {
            if let Some(status) = demo.exit_status() {
                break status;
            }
            assert!(start.elapsed() < DEMO_TIMEOUT, "the demo does not end:\n{}", demo.log_text());
            tokio::time::sleep(wait::POLL_INTERVAL).await;
        };
        let log = demo.log_text();
        assert!(status.success(), "{status}:\n{log}");
        assert!(log.contains("Everything above was checked on the running processes."), "{log}");
        assert_eq!(left_in(dir.path()), Vec::<String>::new());
        assert_eq!(processes_of(dir.path()), Vec::<String>::new());
        assert!(!(benchmark::is_enabled() && log.contains("this step was slow")), "{log}");
        println!("{log}");
        Ok(())
    });
}

#[test]
fn a_kept_demo_has_traffic_and_its_commands_work() {
    beside_others(async || {
        let (logs, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let demo = start(logs.path(), dir.path(), &["--keep"])?;
        let has_commands = async || Ok(demo.log_text().contains("(the logs are in"));
        wait::until_true("the demo prints its commands", DEMO_TIMEOUT, has_commands)
            .await
            .with_context(|| demo.log_text())?;
        let log = demo.log_text();
        let (_, commands) = log.split_once("in another terminal:").context("no commands")?;
        let commands =
            commands.lines().filter(|line| line.starts_with("  ") && !line.ends_with("sealane ui"));
        let script = commands.collect::<Vec<_>>().join("\n");
        let output = tokio::process::Command::new("sh").args(["-ec", &script]).output().await?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        println!("{printed}");
        ensure!(output.status.success() && printed.contains("shop/search-v2"), "{script}");
        demo.terminate().await.map(drop)
    });
}

#[test]
fn a_demo_that_is_interrupted_leaves_nothing() {
    beside_others(async || {
        let (logs, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let demo = start(logs.path(), dir.path(), &[])?;
        enrolled(&demo).await?;
        assert!(processes_of(dir.path()).len() >= 9, "{:?}", processes_of(dir.path()));
        demo.signal(Signal::INT)?;
        let status = demo.terminate().await?;
        assert_eq!(status.code(), Some(130));
        assert_eq!(left_in(dir.path()), Vec::<String>::new());
        assert_eq!(processes_of(dir.path()), Vec::<String>::new());
        Ok(())
    });
}

#[test]
fn a_demo_that_is_killed_leaves_nothing() {
    beside_others(async || {
        let (logs, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let demo = start(logs.path(), dir.path(), &[])?;
        enrolled(&demo).await?;
        demo.kill();
        gone(dir.path()).await
    });
}

async fn gone(dir: &Path) -> Result<()> {
    wait::until_true("no process or file is left", WAIT_TIMEOUT, async || {
        let left = [processes_of(dir), left_in(dir)].concat();
        ensure!(left.is_empty(), "{left:?}");
        Ok(true)
    })
    .await
    .context("after SIGKILL")?;
    Ok(())
}
