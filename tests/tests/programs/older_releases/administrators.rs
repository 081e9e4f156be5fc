//! Tests the administrators and readers that the second release created, and how released programs treat an operator.

use anyhow::{Context, Result};
use sealane_demo::harness::{LocalFederation, LocalLab};
use sealane_lab::directory::copy_directory;
use sealane_lab::fixtures::users::{credentials, expect, recover};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{in_lab, skip};

/// A copy of the server's directory from before the upgrade.
const OLD_SERVER_DIR: &str = "before-upgrade";

#[test]
fn released_certificates_keep_working_and_are_revoked_after_the_version_is_raised() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::Second) {
        return skip(
            "released_certificates_keep_working_and_are_revoked_after_the_version_is_raised",
            &reason,
        );
    }
    in_lab(async |lab| {
        let release = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Second)).await??;
        let released = &lab.with_binary(&release.binary);
        let mut federation = LocalFederation::create(released, &[]).await?;
        let (root, zoe) = (&credentials(&federation), "--credentials=LAB/zoe");
        let old_root = root.replace("--credentials", "--context");
        expect(released, &format!("{old_root} reader create ann --out=LAB/ann"), 0, "wrote ").await?;
        expect(lab, &format!("{root} admin list"), 4, "the server is too old").await?;

        federation.servers[0].process.take().context("no server runs")?.terminate().await?;
        copy_directory(&federation.servers[0].directory, &lab.path().join(OLD_SERVER_DIR))?;
        federation = LocalFederation::stopped(lab, 1);
        federation.start(0).await?;
        federation.leader().await?;
        for line in
            ["admin create ada --out=LAB/ada", "operator create olga --out=LAB/olga", "reader revoke ann"]
        {
            expect(lab, &format!("{root} {line}"), 4, "run `sealane server raise-version`").await?;
        }
        expect(lab, &format!("{root} reader create bea --out=LAB/bea"), 0, "did not record").await?;
        expect(lab, &recover(&federation, 0, "zoe"), 0, "did not record").await?;
        expect(lab, &format!("{zoe} server raise-version"), 0, "command version").await?;

        expect(lab, "--credentials=LAB/ann clusters", 0, "").await?;
        expect(lab, &format!("{root} reader revoke ann"), 3, "add --unlisted").await?;
        expect(released, &format!("{old_root} reader create cy --out=LAB/cy"), 0, "wrote ").await?;
        expect(released, "--context=LAB/cy clusters", 0, "").await?;
        expect(lab, &format!("{zoe} reader revoke ann --unlisted"), 0, "revoked reader ann").await?;
        expect(lab, &format!("{zoe} admin revoke root"), 0, "revoked administrator root").await?;
        expect(released, "--context=LAB/ann clusters", 4, "reader ann was revoked by zoe").await?;
        expect(released, &format!("{old_root} clusters"), 4, "administrator root was revoked by zoe").await?;
        check_operator(lab, federation).await
    });
}

/// The CLI of 0.3 works in a federation with operators, and a server of 0.3 gives an operator no access.
async fn check_operator(lab: &LocalLab, mut federation: LocalFederation) -> Result<()> {
    let release = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Third)).await??;
    let released = &lab.with_binary(&release.binary);
    expect(lab, "--credentials=LAB/zoe operator create olga --out=LAB/olga", 0, "wrote ").await?;
    expect(released, "--credentials=LAB/zoe admin list", 0, "zoe").await?;
    expect(released, "--credentials=LAB/olga clusters", 0, "").await?;

    let server = &mut federation.servers[0];
    server.process.take().context("no server runs")?.terminate().await?;
    std::fs::remove_dir_all(&server.directory)?;
    std::fs::rename(lab.path().join(OLD_SERVER_DIR), &server.directory)?;
    let mut downgraded = LocalFederation::stopped(released, 1);
    downgraded.start(0).await?;
    downgraded.leader().await?;
    for line in ["clusters", "token create --cluster=east"] {
        expect(lab, &format!("--credentials=LAB/olga {line}"), 5, "does not accept its identity").await?;
    }
    Ok(())
}
