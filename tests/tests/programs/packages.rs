//! Tests the Debian packages of `./release`: they are reproducible, and can be upgraded.
//! Also tests the third-party notices that the packages and the image carry.

use anyhow::{Context, Result, ensure};
use sealane_tests::charts::root;
use sealane_tests::oci::product::{LICENSE_DIRECTORY, LICENSE_FILES};
use std::path::Path;
use std::process::Command;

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
    ensure!(!notices.contains("\nring 0."), "ring is listed, but no feature enables it");
    for (component, passage) in [
        ("tokio ", "Copyright (c) Tokio Contributors"),
        ("imbl ", "Mozilla Public License"),
        ("aws-lc-sys ", "fiat-crypto"),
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
