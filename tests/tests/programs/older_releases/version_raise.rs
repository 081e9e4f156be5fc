//! Raising the federation's command version (the format of its raft commands) ends the option to roll back. A server of the
//! previous version exits with an explanation, whatever is on its disk, and the newer version continues with that disk.

use anyhow::{Context, Result, ensure};
use sealane_core::command::COMMAND_VERSION;
use sealane_demo::harness::{LocalFederation, ProcessLauncher};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{in_lab, skip};
use std::ffi::OsString;

#[test]
fn previous_server_version_refuses_to_start_after_version_raise() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::First) {
        return skip("previous_server_version_refuses_to_start_after_version_raise", &reason);
    }
    in_lab(async |lab| {
        let previous = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::First)).await??;
        let mut federation = LocalFederation::create(lab, &[]).await?;
        federation.sealane(&["server", "raise-version"]).await?;
        let server = federation.servers[0].process.take().context("no server")?;
        ensure!(server.terminate().await?.success(), "it ended badly");

        let launcher =
            ProcessLauncher::new(previous.binary.clone(), lab.launcher().logs().to_owned(), "info");
        check_refuses_to_start(
            &launcher,
            &federation,
            &format!(
                "the restart image needs version {COMMAND_VERSION} of the command set, and this build has 3"
            ),
        )
        .await?;
        // Delete the restart image (the on-disk copy of the applied state), which is derived data and may be lost. With only
        // the Raft log, the old server must still refuse to start.
        let image = federation.servers[0].directory.join("store/state");
        std::fs::rename(&image, image.with_extension("away"))?;
        check_refuses_to_start(
            &launcher,
            &federation,
            &format!("needs version {COMMAND_VERSION}, and this process understands up to 3"),
        )
        .await?;

        federation.start(0).await?;
        federation.leader().await?;
        Ok(())
    });
}

/// Checks that a server of these binaries exits on the first server's data directory, with this reason.
async fn check_refuses_to_start(
    launcher: &ProcessLauncher,
    federation: &LocalFederation,
    why: &str,
) -> Result<()> {
    let server = &federation.servers[0];
    let mut args: Vec<OsString> = ["federation", "run", "--dir"].map(OsString::from).into();
    args.push(server.directory.clone().into());
    args.extend([OsString::from("--metrics-listen"), server.metrics.to_string().into()]);
    let ended = launcher.output(&args).await?;
    let stderr = String::from_utf8_lossy(&ended.stderr);
    ensure!(!ended.status.success() && stderr.contains(why), "{}: {stderr}", ended.status);
    Ok(())
}
