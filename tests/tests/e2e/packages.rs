//! Tests the Debian packages of `./release`: their units have valid command lines, and the packages are reproducible.
//! Also tests the third-party notices that the packages and the image carry.

use anyhow::{Context, Result, ensure};
use clap::Parser;
use sealane::args::Args;
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::root;
use sealane_tests::oci::product::{LICENSE_DIRECTORY, LICENSE_FILES};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Reads the value of a key from a file in `packaging`, even if the line is commented out.
fn setting(file: &str, key: &str) -> Result<String> {
    let text =
        std::fs::read_to_string(root().join("packaging").join(file)).with_context(|| file.to_owned())?;
    let found = text.lines().find_map(|line| line.trim_start_matches('#').strip_prefix(key));
    Ok(found.with_context(|| format!("{file} has no {key}"))?.to_owned())
}

#[test]
fn every_unit_starts_what_the_program_understands() -> Result<()> {
    let units = [
        ("systemd/sealane-server.service", "etc/server.env"),
        ("systemd/sealane-agent.service", "etc/agent.env"),
        ("systemd/sealane-proxy@.service", "etc/proxy-gateway.env"),
    ];
    for (unit, options) in units {
        let start = setting(unit, "ExecStart=")?.replace("%i", "gateway");
        let line = start.replace("$SEALANE_OPTIONS", &setting(options, "SEALANE_OPTIONS=")?);
        Args::try_parse_from(line.split_whitespace()).with_context(|| format!("{unit}: {line}"))?;
    }
    Ok(())
}

#[test]
fn every_role_has_its_own_user() -> Result<()> {
    let user = |unit: &str| setting(&format!("systemd/sealane-{unit}.service"), "User=");
    assert_eq!(
        [user("server")?, user("agent")?, user("proxy@")?],
        ["sealane", "sealane-agent", "sealane-proxy"]
    );
    Ok(())
}

#[test]
fn an_upgrade_isolates_the_roles_and_a_downgrade_restores_their_state() -> Result<()> {
    let isolated = || {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation=private"]);
        command
    };
    if !isolated().args(["dpkg-deb", "--version"]).output().is_ok_and(|output| output.status.success()) {
        sealane_tests::skip(
            "an_upgrade_isolates_the_roles_and_a_downgrade_restores_their_state",
            "needs root, unshare and dpkg-deb",
        );
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    package(folder.path(), "022")?;
    let script = root().join("tests/packages/upgrade.sh");
    let output = isolated().arg(script).arg(folder.path().join("sealane.deb")).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Detects a non-dumpable process by its files in /proc/PID, which belong to root:root.
#[test]
fn a_process_that_holds_keys_is_not_dumpable() {
    sealane_tests::in_lab(async |lab| {
        let directory = lab.directory("proxy")?;
        let mut command = Command::new(lab.launcher().binary());
        command
            .args(["proxy", "--role=gateway", "--wait-for-token", "--token-file"])
            .arg(directory.join("token"));
        command.arg("--dir").arg(&directory);
        command.arg(format!("--inbound={}", lab.socket(1, 1, 15443)));
        command.arg(format!("--admin={}", lab.socket(1, 1, 15100)));
        if rustix::process::getegid().is_root() {
            command.gid(65_534);
        }
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let mut proxy = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
        let status = format!("/proc/{}/status", proxy.id().context("the proxy has ended")?);
        until_true("the proxy is not dumpable", sealane_tests::WAIT_TIMEOUT, async || {
            let runs = std::fs::read_to_string(&status)?.contains("VmRSS:");
            Ok(runs && std::fs::metadata(&status)?.gid() == 0 && proxy.try_wait()?.is_none())
        })
        .await?;
        Ok(())
    });
}

/// Builds a package of a dummy program under an unusual umask.
fn package(folder: &Path, mask: &str) -> Result<Vec<u8>> {
    let (binary, package) = (folder.join("sealane"), folder.join("sealane.deb"));
    std::fs::write(&binary, "not a program")?;
    let made = Command::new("sh")
        .args(["-c", r#"umask "$1" && exec "$2" 1.2.3-rc.1 arm64 "$3" "$4""#, "sh", mask])
        .args([&root().join("packaging/deb"), &binary, &package])
        .env("SOURCE_DATE_EPOCH", "1700000000")
        .status()?;
    ensure!(made.success(), "packaging/deb failed");
    Ok(std::fs::read(package)?)
}

#[test]
fn a_debian_package_is_the_same_every_time_and_debian_reads_it() -> Result<()> {
    let (first, second) = (tempfile::tempdir()?, tempfile::tempdir()?);
    ensure!(package(first.path(), "022")? == package(second.path(), "077")?, "the two packages differ");
    let output = Command::new("dpkg-deb").arg("--show").arg(first.path().join("sealane.deb")).output();
    let Ok(output) = output else {
        sealane_tests::skip(
            "a_debian_package_is_the_same_every_time_and_debian_reads_it",
            "there is no dpkg-deb here",
        );
        return Ok(());
    };
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8(output.stdout)?, "sealane\t1.2.3~rc.1\n");
    let files = first.path().join("files");
    let extracted = Command::new("dpkg-deb")
        .arg("--extract")
        .arg(first.path().join("sealane.deb"))
        .arg(&files)
        .status()?;
    ensure!(extracted.success(), "dpkg-deb cannot extract the package");
    for (name, (_, text)) in ["copyright", "THIRD-PARTY-NOTICES"].into_iter().zip(LICENSE_FILES) {
        let packed = std::fs::read_to_string(files.join(LICENSE_DIRECTORY).join(name)).context(name)?;
        ensure!(packed == text, "{name} differs");
    }
    Ok(())
}

#[test]
fn the_dockerfile_copies_the_licence_files() -> Result<()> {
    let copy = format!("COPY {} /{LICENSE_DIRECTORY}/", LICENSE_FILES.map(|(name, _)| name).join(" "));
    let dockerfile = std::fs::read_to_string(root().join("Dockerfile"))?;
    let last_stage = dockerfile.rsplit("\nFROM ").next().context("no stage")?;
    ensure!(last_stage.lines().any(|line| line == copy), "the last stage lacks `{copy}`");
    Ok(())
}

#[test]
fn third_party_notices_are_current_and_hold_the_licence_texts() -> Result<()> {
    if Command::new("python3").arg("--version").output().is_err() {
        sealane_tests::skip("third_party_notices_are_current_and_hold_the_licence_texts", "needs python3");
        return Ok(());
    }
    let output = Command::new(root().join("packaging/notices")).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let notices = std::fs::read_to_string(root().join("THIRD-PARTY-NOTICES"))?;
    ensure!(output.stdout == notices.as_bytes(), "outdated: run `packaging/notices > THIRD-PARTY-NOTICES`");
    for (component, passage) in [
        ("tokio ", "Copyright (c) Tokio Contributors"),
        ("imbl ", "Mozilla Public License"),
        ("ring ", "fiat-crypto"),
        ("object_store ", "The Apache Software Foundation"),
        // These two crates are published without a licence file.
        ("tonic-prost ", "Permission is hereby granted"),
        ("kube ", "TERMS AND CONDITIONS FOR USE"),
        ("webpki-root-certs ", "Community Data License Agreement"),
        ("musl, ", "Rich Felker"),
    ] {
        let entry = notices.split("\n\n").find(|entry| entry.starts_with(component)).context(component)?;
        let (_, numbers) = entry.split_once("texts: ").context(component)?;
        let has_passage = |number: &str| {
            let mut texts = notices.split("\n======== Text ");
            texts.any(|text| text.starts_with(&format!("{number} =")) && text.contains(passage))
        };
        ensure!(numbers.split(", ").any(has_passage), "no text of {component}has {passage:?}");
    }
    Ok(())
}
